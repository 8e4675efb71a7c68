import { hash } from 'node:crypto';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { gzipSync } from 'node:zlib';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { framed } from '#storage/chunks/unencrypted-format.ts';
import { EngineApi as AdapterApi } from '#adapters/docker/engine-api.ts';
import { imageInContainerd } from '#adapters/docker/images/content-store.ts';
import { imageDirectories } from '#adapters/docker/images/engine-directories.ts';
import { type InspectedImage, inspectImage, TEMPORARY_LABEL } from '#adapters/docker/images/engine-images.ts';
import { openImageStore } from '#storage/images/image-store.ts';
import { imageInOverlay, type StoredImage, packStored } from '#adapters/docker/images/stored-image.ts';
import { importLayer, removeLeftovers } from '#adapters/docker/images/lowest-layer.ts';
import { readSavedImage } from '#adapters/docker/images/saved-image.ts';
import type { ChunkId } from '#model/backups.ts';
import { chunkIdOf } from '#model/chunk-id.ts';
import { LIMITS } from '#model/limits.ts';
import { blocksOf, type ImageStore, type PackedImage } from '#ports/images.ts';
import { EngineApi } from '#test/fixtures/plain-engine-api.ts';
import { buildLayeredImage, buildTar, type TarEntry } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { Blocks } from '#test/fixtures/blocks.ts';
import { testEngine } from '#test/fixtures/docker-engine.ts';
import { skipWithoutEngine } from '#test/fixtures/prerequisites.ts';

// Images into and out of a real engine. One engine is enough: what is taken out is removed before it is given back.

const engine = await testEngine();
const SIGNAL = AbortSignal.timeout(110_000);
const file = (path: string, text: string): TarEntry => ({ kind: 'file', path, mode: 0o644, data: Buffer.from(text) });
const CALL = { signal: SIGNAL, timeoutMs: 60_000 };
async function* pieces(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  yield bytes;
}
const BASE = [file('base', 'x'.repeat(1.5 * LIMITS.chunkBytes))];
const name = (what: string): string => `taskorg-test/${what}:${process.pid}`;

if (engine === undefined) skipWithoutEngine('images of an engine');
else
  describe('images of an engine', () => {
    const dir = mkdtempSync(join(tmpdir(), 'toimages-'));
    const api = new EngineApi(engine.socketPath);
    const engineApi = new AdapterApi(engine.socketPath);
    const open = (which: string): ImageStore =>
      openImageStore({
        socketPath: engine.socketPath,
        blocks: { dir: join(dir, which), dataKeys: [new Uint8Array(32)], quotaBytes: null, ballastBytes: 0 },
      });
    const [from, to] = [open('from'), open('to')];
    const remove = (image: string): Promise<unknown> => api.call('DELETE', `/images/${image}?force=true`);

    beforeAll(async () => {
      await api.load(buildLayeredImage(name('base'), [BASE], ['sh']));
      await api.load(buildLayeredImage(name('app'), [BASE, [file('app', 'version 1')]], ['sh']));
      await api.load(buildLayeredImage(name('next'), [BASE, [file('app', 'version 2')]], ['sh']));
    });
    afterAll(async () => {
      await Promise.all([from.close(), to.close()]);
      for (const one of ['base', 'app', 'next']) await remove(name(one)).catch(() => {});
      api.close();
      await engine.stop();
      rmSync(dir, { recursive: true, force: true });
    });

    const info = async (): Promise<{ readonly Driver: string; readonly DockerRootDir: string }> =>
      (await api.call('GET', '/info')) as { Driver: string; DockerRootDir: string };
    /** As the engine keeps it, in one of the two ways. */
    async function packHere(image: InspectedImage, blocks: Blocks): Promise<PackedImage> {
      const storage = await info();
      const [contentDir = ''] = await imageDirectories(storage);
      const kept: StoredImage =
        storage.Driver === 'overlay2' ? await imageInOverlay(image) : await imageInContainerd(image, contentDir);
      return await packStored(kept, blocks, SIGNAL);
    }

    async function send(ids: readonly ChunkId[], discardReservation = false): Promise<void> {
      const stored = await from.raw(ids, Number.MAX_SAFE_INTEGER, SIGNAL);
      const blocks = ids.map((id, i) => ({ id, stored: Uint8Array.from(stored[i] ?? []) }));
      if (discardReservation) blocks[0]?.stored.fill(1, 60, 70);
      await to.accept(blocks, SIGNAL);
    }

    test('an image goes to an engine that lacks it, and what that engine has of it does not', async () => {
      const packed = await from.pack(name('app'), SIGNAL);
      const id = await to.find(name('app'), SIGNAL);
      await remove(name('app'));
      expect(await to.find(name('app'), SIGNAL)).toBeUndefined();
      const present = await to.prepare(packed, SIGNAL);
      expect(present).toBe(1);
      await send(blocksOf(packed, 1));
      await to.load(name('app'), packed, present, [blocksOf(packed, present)], SIGNAL);
      expect(await to.find(name('app'), SIGNAL)).toBe(id);
      const again = await to.pack(name('app'), SIGNAL);
      expect(again.layers).toEqual(packed.layers);
    });

    test('what is read where the engine keeps it is what the engine saves', async () => {
      const whole = name('whole');
      const layers: TarEntry[][] = [
        BASE,
        [
          { kind: 'directory', path: 'etc', mode: 0o755 },
          file('etc/empty', ''),
          file('./etc/größe', 'a name that is not ASCII'),
          { kind: 'symlink', path: 'link', target: '/etc' },
          file('etc/last', 'y'.repeat(3000)),
        ],
      ];
      await api.load(buildLayeredImage(whole, layers, ['sh']));
      const image = (await inspectImage(engineApi, whole, SIGNAL)) as InspectedImage;
      const call = { method: 'GET', path: `/images/${whole}/get`, signal: SIGNAL } as const;
      const { manifest: _, ...kept } = await packHere(image, new Blocks());
      expect(kept).toEqual(await readSavedImage(await engineApi.stream(call), new Blocks()));
      await remove(whole);
    });

    test('files that stand behind a link are left to the engine, and nothing outside the layer is read', async () => {
      writeFileSync(join(dir, 'secret'), 'of this machine');
      for (const [what, directory, target] of [
        ['linked', 'real', 'real'],
        ['hostile', dir.slice(1), dir],
      ] as const) {
        const layer: TarEntry[] = [
          { kind: 'directory', path: directory, mode: 0o755 },
          { kind: 'symlink', path: 'link', target },
          // An engine unpacks it through the link, inside the image.
          file('link/secret', 'of the image   '),
        ];
        await api.load(buildLayeredImage(name(what), [layer], ['sh']));
        const blocks = new Blocks();
        const image = (await inspectImage(engineApi, name(what), SIGNAL)) as InspectedImage;
        // containerd keeps the layer's tar as it came, without its files.
        if ((await info()).Driver === 'overlay2') await expect(packHere(image, blocks)).rejects.toThrow();
        else await packHere(image, blocks);
        for (const block of blocks.kept.values()) expect(Buffer.from(block).includes('machine')).toBe(false);
        if (what === 'linked') expect((await from.pack(name(what), SIGNAL)).layers).toHaveLength(1);
        await remove(name(what));
      }
    });

    test('an image that containerd kept compressed goes to every engine as it is', async () => {
      const tars = ['low', 'high'].map((path) => buildTar([file(path, 'compressed')]));
      const digest = (bytes: Uint8Array): string => `sha256:${hash('sha256', bytes)}`;
      const config = Buffer.from(
        JSON.stringify({
          architecture: { x64: 'amd64', arm64: 'arm64' }[process.arch as string],
          os: 'linux',
          rootfs: { type: 'layers', diff_ids: tars.map(digest) },
        }),
      );
      const packed = tars.map((tar) => gzipSync(tar));
      const type = 'application/vnd.docker';
      const manifest = Buffer.from(
        JSON.stringify({
          schemaVersion: 2,
          mediaType: `${type}.distribution.manifest.v2+json`,
          config: { mediaType: `${type}.container.image.v1+json`, digest: digest(config), size: config.length },
          layers: packed.map((layer) => ({
            mediaType: `${type}.image.rootfs.diff.tar.gzip`,
            digest: digest(layer),
            size: layer.length,
          })),
        }),
      );
      const stored = await Promise.all(packed.map((layer) => framed(layer)));
      const blocks = stored.map((bytes) => ({ id: chunkIdOf(hash('sha256', bytes, 'buffer')), stored: bytes }));
      const layers = packed.map((layer, i) => ({
        diffId: digest(tars[i] as Buffer),
        sizeBytes: layer.length,
        blocks: [blocks[i]?.id as ChunkId],
      }));
      const image = { config, manifest, layers };
      await to.accept(blocks, SIGNAL);
      expect(await to.prepare(image, SIGNAL)).toBe(0);
      await to.load(name('packed'), image, 0, [blocksOf(image, 0)], SIGNAL);
      const inOverlay = (await info()).Driver === 'overlay2';
      expect(await to.find(name('packed'), SIGNAL)).toBe(digest(inOverlay ? config : manifest));
      const again = await from.pack(name('packed'), SIGNAL);
      if (inOverlay) expect(again.layers.map(({ diffId }) => diffId)).toEqual(tars.map(digest));
      else expect(again).toEqual({ config: Uint8Array.from(config), manifest: Uint8Array.from(manifest), layers });
      await remove(name('packed'));
    });

    test('a block that was changed on its way is refused', async () => {
      const packed = await from.pack(name('app'), SIGNAL);
      await to.clear(SIGNAL);
      await expect(send(blocksOf(packed, 0), true)).rejects.toMatchObject({ code: 'invalid_input' });
    });

    test('a layer that is not what it is called leaves no image behind', async () => {
      const packed = await from.pack(name('app'), SIGNAL);
      const next = await from.pack(name('next'), SIGNAL);
      await to.clear(SIGNAL);
      await send([...new Set([...blocksOf(packed, 0), ...blocksOf(next, 1)])]);
      const [base, app] = packed.layers as [PackedImage['layers'][0], PackedImage['layers'][0]];
      await remove(name('app'));
      // One of another length is found out here, one of the same length by the engine.
      for (const [blocks, refusal] of [
        [base.blocks.slice(1), /did not arrive as it was sent/],
        [blocksOf(next, 1), /app/],
      ] as const) {
        const wrong = { ...packed, layers: [base, { ...app, blocks }] };
        await expect(to.load(name('app'), wrong, 0, [blocksOf(wrong, 0)], SIGNAL)).rejects.toThrow(refusal);
        expect(await to.find(name('app'), SIGNAL)).toBeUndefined();
      }
      await to.load(name('app'), packed, 0, [blocksOf(packed, 0)], SIGNAL);
      expect(await to.find(name('app'), SIGNAL)).toBeDefined();
    });

    test('the engine unpacks the lowest layer while the others are on their way, and keeps no image of it', async () => {
      const passing = async (): Promise<number> => {
        const filters = encodeURIComponent(JSON.stringify({ label: [TEMPORARY_LABEL] }));
        return ((await api.call('GET', `/images/json?filters=${filters}`)) as unknown[]).length;
      };
      const packed = await from.pack(name('app'), SIGNAL);
      for (const one of ['app', 'next', 'base']) await remove(name(one));
      expect(await to.prepare(packed, SIGNAL)).toBe(0);
      await send(blocksOf(packed, 0));
      const isEarly = (await info()).Driver === 'overlay2';
      let seen = 0;
      async function* coming(): AsyncGenerator<readonly ChunkId[]> {
        yield packed.layers[0]?.blocks ?? [];
        if (isEarly) seen = await until('the layer is there', 50_000, async () => (await passing()) || undefined);
        yield blocksOf(packed, 1);
      }
      await to.load(name('app'), packed, 0, coming(), SIGNAL);
      expect(seen).toBe(isEarly ? 1 : 0);
      expect(await passing()).toBe(0);
      expect((await from.pack(name('app'), SIGNAL)).layers).toEqual(packed.layers);
    });

    test('what an agent left that was ended while it imported is removed when it is old, and not before', async () => {
      const made = async (beforeMs: number): Promise<boolean> => {
        await removeLeftovers(engineApi, beforeMs);
        return (await inspectImage(engineApi, id, SIGNAL)) !== undefined;
      };
      const layer = buildTar([file('left', 'behind')]);
      const id = await importLayer(engineApi, `sha256:${hash('sha256', layer)}`, pieces(layer), () => {}, CALL);
      expect(await made(Date.now() - 3_600_000)).toBe(true);
      expect(await made(Date.now() + 3_600_000)).toBe(false);
      const other = importLayer(engineApi, `sha256:${'0'.repeat(64)}`, pieces(layer), () => {}, CALL);
      await expect(other).rejects.toThrow(/did not arrive as it was sent/);
      expect(await inspectImage(engineApi, id, SIGNAL)).toBeUndefined();
    });

    test('an image that is not there says so', async () => {
      await expect(from.pack(name('nothing'), SIGNAL)).rejects.toMatchObject({ code: 'image_missing' });
    });
  });
