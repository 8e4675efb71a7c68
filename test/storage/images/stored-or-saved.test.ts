import { hash } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type Server } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { gzipSync, zstdCompressSync } from 'node:zlib';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { openImageStore } from '#storage/images/image-store.ts';
import type { ImageStore } from '#ports/images.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { buildLayeredImage, buildTar, type TarEntry } from '#chaos/scenario/hosts/image.ts';

// An engine of which only the answers about one image are there, and the directories in which it keeps that image.

const FILES: TarEntry[] = [{ kind: 'file', path: 'a', mode: 0o644, data: Buffer.from('some text') }];
const LAYER = buildTar(FILES);
const DIFF_ID = `sha256:${hash('sha256', LAYER)}`;
const CONFIG = JSON.stringify({ os: 'linux', rootfs: { diff_ids: [DIFF_ID] } });
const ID = hash('sha256', CONFIG);
const DriverStatus = [['driver-type', 'io.containerd.snapshotter.v1']];

describe('an image is taken out of its engine', () => {
  let dir: string;
  let engine: Server;
  let saved: number;
  let logged: unknown[];
  let image: object;
  let other: object | undefined;
  let imageStore: ImageStore | undefined;

  beforeEach(async () => {
    dir = mkdtempSync(join(tmpdir(), 'kept-'));
    [saved, logged, other] = [0, [], undefined];
    const GraphDriver = { Name: 'overlay2', Data: { UpperDir: join(dir, 'overlay2', 'l1', 'diff') } };
    image = { Id: `sha256:${ID}`, GraphDriver };
    engine = createServer(({ url }, answer) => {
      if (url?.includes('/get')) {
        saved++;
        answer.end(buildLayeredImage('app:1', [FILES], ['sh']));
      } else if (url?.includes('/images/json')) answer.end(JSON.stringify(other ? [{ Id: 'other' }] : []));
      else if (url?.includes('/other/')) answer.end(JSON.stringify(other));
      else answer.end(JSON.stringify(url?.includes('/info') ? { DockerRootDir: dir, DriverStatus } : image));
    });
    await once(engine.listen(join(dir, 'engine.sock')), 'listening');
  });
  afterEach(async () => {
    await imageStore?.close();
    engine.close();
    rmSync(dir, { recursive: true, force: true });
  });

  function keep(): void {
    const image = join(dir, 'image', 'overlay2');
    const layer = join(image, 'layerdb', ...DIFF_ID.split(':'));
    const configs = join(image, 'imagedb', 'content', 'sha256');
    for (const each of [layer, configs, join(dir, 'overlay2', 'l1', 'diff')]) mkdirSync(each, { recursive: true });
    writeFileSync(join(configs, ID), CONFIG);
    const line = JSON.stringify({ type: 2, payload: LAYER.toString('base64') });
    writeFileSync(join(layer, 'tar-split.json.gz'), gzipSync(`${line}\n`));
  }

  /** As containerd does: an index for two kinds of machines, of which one is here, with a compressed layer. */
  function keepInContainerd(kind = 'tar.gzip', damage = (_layer: Buffer): void => {}): Buffer {
    const blobs = join(dir, 'containerd', 'daemon', 'io.containerd.content.v1.content', 'blobs', 'sha256');
    mkdirSync(blobs, { recursive: true });
    const put = (content: Buffer | object) => {
      const bytes = Buffer.isBuffer(content) ? content : Buffer.from(JSON.stringify(content));
      const hex = hash('sha256', bytes);
      writeFileSync(join(blobs, hex), bytes);
      return { digest: `sha256:${hex}`, size: bytes.length };
    };
    // Two frames, as zstd:chunked writes many.
    const frames = () =>
      Buffer.concat([LAYER.subarray(0, 600), LAYER.subarray(600)].map((part) => zstdCompressSync(part)));
    const layer = kind === 'tar' ? LAYER : kind === 'tar.zstd' ? frames() : gzipSync(LAYER);
    const mediaType = `application/vnd.docker.image.rootfs.diff.${kind}`;
    const blob = put(layer);
    const manifest = put({ config: put(Buffer.from(CONFIG)), layers: [{ mediaType, ...blob }] });
    damage(layer);
    writeFileSync(join(blobs, blob.digest.slice('sha256:'.length)), layer);
    const elsewhere = { digest: `sha256:${'0'.repeat(64)}`, size: 7 };
    image = { Id: put({ manifests: [elsewhere, manifest] }).digest, RootFS: { Layers: [DIFF_ID] } };
    return layer;
  }

  function pack(quotaBytes: number | null = null, signal = new AbortController().signal) {
    const blocks = { dir: join(dir, 'blocks'), dataKeys: [new Uint8Array(32)], quotaBytes, ballastBytes: 0 };
    const log = { ...SILENT_LOG, info: (fields: unknown) => void logged.push(fields) };
    imageStore = openImageStore({ socketPath: join(dir, 'engine.sock'), blocks }, log);
    return imageStore.pack('app:1', signal);
  }

  it('by reading its overlay directories', async () => {
    keep();
    expect(await pack()).toMatchObject({ layers: [{ diffId: DIFF_ID }] });
    expect([saved, logged]).toEqual([0, []]);
  });

  it('by reading it just as containerd keeps it', async () => {
    const { length } = keepInContainerd();
    const { manifest, layers } = await pack();
    expect(JSON.parse(Buffer.from(manifest ?? []).toString()).layers).toMatchObject([{ size: length }]);
    expect(layers).toMatchObject([{ diffId: DIFF_ID, sizeBytes: length }]);
    expect([saved, logged]).toEqual([0, []]);
  });

  it('not at all when a layer is damaged that others were told of as containerd keeps it', async () => {
    keepInContainerd('tar.gzip', (layer) => layer.fill(0, layer.length - 4));
    await expect(pack()).rejects.toThrow(/its layer sha256:.* has the digest/);
    expect(saved).toBe(0);
  });

  function pullWithoutBlob(): void {
    const blobs = join(dir, 'containerd', 'daemon', 'io.containerd.content.v1.content', 'blobs', 'sha256');
    rmSync(join(blobs, hash('sha256', keepInContainerd())));
  }

  it("with another image's blob where a pull skipped a layer", async () => {
    keepInContainerd('tar');
    other = image;
    pullWithoutBlob();
    // As engine 28 describes such an image.
    image = { ...image, Architecture: '', RootFS: {} };
    const { manifest, layers } = await pack();
    expect(JSON.parse(Buffer.from(manifest ?? []).toString()).layers).toMatchObject([{ digest: DIFF_ID }]);
    expect([layers, saved]).toMatchObject([[{ diffId: DIFF_ID, sizeBytes: LAYER.length }], 0]);
  });

  it('not at all where no image has that blob, and the error says so', async () => {
    pullWithoutBlob();
    await expect(pack()).rejects.toMatchObject({ code: 'image_missing', message: expect.stringContaining('1 of the') });
    expect(saved).toBe(0);
  });

  it('with a plain tar where containerd has a zstd layer, which not every engine takes', async () => {
    keepInContainerd('tar.zstd');
    const { manifest, layers } = await pack();
    expect(JSON.parse(Buffer.from(manifest ?? []).toString()).layers).toEqual([
      { mediaType: 'application/vnd.oci.image.layer.v1.tar', digest: DIFF_ID, size: LAYER.length },
    ]);
    expect([layers, saved, logged]).toMatchObject([[{ diffId: DIFF_ID, sizeBytes: LAYER.length }], 0, []]);
  });

  it('by the engine where containerd has a layer of an unknown kind', async () => {
    keepInContainerd('tar.other');
    expect(await pack()).toMatchObject({ layers: [{ diffId: DIFF_ID, sizeBytes: LAYER.length }] });
    expect([saved, logged]).toEqual([1, [{ image: 'app:1', error: expect.stringContaining('tar.other') }]]);
  });

  it('by the engine where that fails, and the log says why', async () => {
    expect(await pack()).toMatchObject({ layers: [{ diffId: DIFF_ID }] });
    expect([saved, logged]).toEqual([1, [{ image: 'app:1', error: expect.stringContaining('ENOENT') }]]);
  });

  it('in no second way when the disk is full', async () => {
    keep();
    await expect(pack(1)).rejects.toMatchObject({ code: 'disk_full' });
    expect([saved, logged]).toEqual([0, []]);
  });

  it('in no second way when nobody waits for it any more', async () => {
    keep();
    const gone = new AbortController();
    process.once('worker', () => gone.abort());
    await expect(pack(null, gone.signal)).rejects.toMatchObject({ code: 'aborted' });
    expect([saved, logged]).toEqual([0, []]);
  });
});
