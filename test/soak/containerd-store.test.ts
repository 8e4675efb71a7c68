import { spawn } from 'node:child_process';
import { hash } from 'node:crypto';
import { once } from 'node:events';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { engineDirectories } from '#adapters/docker/images/engine-directories.ts';
import { createImageCatalog } from '#adapters/docker/images/image-catalog.ts';
import { buildLayeredImage, buildTar, type TarEntry } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { blocksOf, type ImageStore } from '#ports/images.ts';
import { openImageStore } from '#storage/images/image-store.ts';
import { privateEngine, type TestEngine } from '#test/fixtures/docker-engine.ts';
import { NEWER_ENGINE_PATH } from '#test/fixtures/host-lab.ts';
import { EngineApi as PlainApi } from '#test/fixtures/plain-engine-api.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A newer engine with the containerd image store, whose containerd has a directory of its own, and a registry in this process.

const OCI = 'application/vnd.oci.image';
const SIGNAL = AbortSignal.timeout(280_000);
const file = (path: string): TarEntry[] => [{ kind: 'file', path, mode: 0o644, data: Buffer.from(path) }];
const digestOf = (bytes: Uint8Array): string => `sha256:${hash('sha256', bytes)}`;

const served = new Map<string, { mediaType: string; bytes: Buffer }>();
const registry = createServer(({ url = '' }, answer) => {
  const found = served.get(url.slice(url.lastIndexOf('/') + 1));
  if (found === undefined) return void answer.writeHead(url === '/v2/' ? 200 : 404).end();
  const { mediaType, bytes } = found;
  const headers = { 'content-type': mediaType, 'content-length': bytes.length };
  answer.writeHead(200, { ...headers, 'docker-content-digest': digestOf(bytes) }).end(bytes);
});

function serve(kind: string, content: Buffer | object, tag = '') {
  const mediaType = `${OCI}.${kind}`;
  const bytes = Buffer.isBuffer(content) ? content : Buffer.from(JSON.stringify({ mediaType, ...content }));
  for (const name of [digestOf(bytes), tag].filter(Boolean)) served.set(name, { mediaType, bytes });
  return { mediaType, digest: digestOf(bytes), size: bytes.length };
}

function serveImage(files: readonly string[], tag = '', variant?: string) {
  const tars = files.map((path) => buildTar(file(path)));
  const platform = { os: 'linux', architecture: 'amd64', variant };
  const config = serve('config.v1+json', { ...platform, rootfs: { type: 'layers', diff_ids: tars.map(digestOf) } });
  const layers = tars.map((tar) => serve('layer.v1.tar+gzip', gzipSync(tar)));
  return { ...serve('manifest.v1+json', { schemaVersion: 2, config, layers }, tag), platform };
}

describe.skipIf(lacks('lab', 'newer-engine'))("containerd's image store", { timeout: 120_000 }, () => {
  const dir = mkdtempSync(join(tmpdir(), 'tostore-'));
  const contentDir = join(dir, 'elsewhere', 'io.containerd.content.v1.content');
  const stops: (() => unknown)[] = [() => rmSync(dir, { recursive: true, force: true }), () => vi.unstubAllEnvs()];
  let engine: TestEngine;
  let api: PlainApi;
  let store: ImageStore;
  let repository: string;

  beforeAll(async () => {
    vi.stubEnv('PATH', NEWER_ENGINE_PATH);
    const [socket, toml, json] = [join(dir, 'containerd.sock'), join(dir, 'config.toml'), join(dir, 'daemon.json')];
    writeFileSync(toml, 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.nri.v1.nri"]\n');
    writeFileSync(json, '{"features":{"containerd-snapshotter":true}}');
    const paths = ['--root', join(dir, 'elsewhere'), '--state', join(dir, 'state'), '--address', socket];
    const containerd = spawn('containerd', ['--config', toml, ...paths], { stdio: 'ignore' });
    stops.push(() => containerd.kill() && once(containerd, 'exit'));
    await until('containerd listens', 60_000, async () => existsSync(socket));
    const noNetwork = ['--bridge', 'none', '--iptables=false', '--ip6tables=false', '--ip-forward=false'];
    engine = await privateEngine(['--config-file', json, '--containerd', socket, ...noNetwork]);
    api = new PlainApi(engine.socketPath);
    const blocks = { dir: join(dir, 'blocks'), dataKeys: [new Uint8Array(32)], quotaBytes: null, ballastBytes: 0 };
    store = openImageStore({ socketPath: engine.socketPath, blocks });
    await once(registry.listen(0, '127.0.0.1'), 'listening');
    repository = `127.0.0.1:${(registry.address() as AddressInfo).port}/app`;
    stops.push(engine.stop, store.close, () => [api.close(), registry.close()]);
  }, 120_000);
  afterAll(async () => {
    for (const stop of stops.reverse()) await stop();
  }, 60_000);

  it('is found where containerd has it', async () => {
    await api.load(buildLayeredImage('first:1', [file('first')], ['sh']));
    const [, ...others] = await engineDirectories(new EngineApi(engine.socketPath), SIGNAL);
    expect(others).toEqual([contentDir, join(dir, 'elsewhere', 'io.containerd.snapshotter.v1.overlayfs')]);
  });

  it('gives out a pulled image whose base was loaded uncompressed before', async () => {
    await api.load(buildLayeredImage('base:1', [file('base')], ['sh']));
    serveImage(['base', 'app'], 'shared');
    const pulled = `${repository}:shared`;
    await store.pull(pulled, SIGNAL);
    // Later engines fetch the blob.
    const blob = join(contentDir, 'blobs', ...digestOf(gzipSync(buildTar(file('base')))).split(':'));
    console.log(`the pull ${existsSync(blob) ? 'fetched' : 'skipped'} the blob of the shared layer`);
    rmSync(blob, { force: true });
    const catalog = createImageCatalog(engine.socketPath);
    const before = await catalog.identify(pulled, SIGNAL);
    expect(before?.platform).toBe('linux/amd64');
    const packed = await store.pack(pulled, SIGNAL);

    await api.call('DELETE', '/images/base:1');
    await expect(store.pack(pulled, SIGNAL)).rejects.toThrow(/1 of the image's 2 layers/);

    await api.call('DELETE', `/images/${pulled}`);
    await store.load('copy:1', packed, await store.prepare(packed, SIGNAL), [blocksOf(packed, 0)], SIGNAL);
    expect(await catalog.identify('copy:1', SIGNAL)).toMatchObject({ fingerprint: before?.fingerprint });
  });

  it('pulls the variant that is asked for, and names it', async () => {
    const manifests = ['v2', 'v3'].map((variant) => serveImage([variant], '', variant));
    const reference = `${repository}@${serve('index.v1+json', { schemaVersion: 2, manifests }).digest}`;
    await store.pull(reference, SIGNAL, undefined, 'linux/amd64/v2');
    const version = await createImageCatalog(engine.socketPath).identify(reference, SIGNAL);
    expect(version).toMatchObject({ platform: 'linux/amd64', variant: 'v2' });
  });
});
