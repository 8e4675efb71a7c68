import { closeSync, existsSync, openSync, readSync } from 'node:fs';
import { readFile, stat } from 'node:fs/promises';
import { join } from 'node:path';
import type { InspectedImage } from './engine-images.ts';
import { digestOf, type ImageManifest, readManifest } from './image-manifest.ts';
import type { StoredImage } from './stored-image.ts';
import { layersOf } from './saved-image.ts';

// Reads an image from containerd's content store, where the manifest, the configuration and each layer as pulled are files named
// by digest (github.com/containerd/containerd, docs/content-flow.md). Exporting them through the engine would take seconds.

const PIECE_BYTES = 1024 * 1024;
const MAX_JSON_BYTES = 4 * 1024 * 1024;
/** More than the number of platforms in any real index. */
const MAX_MANIFESTS = 128;

/** `engineDir` is the engine's data root. Throws if the image cannot be read here. */
export async function imageInContainerd({ Id, RootFS }: InspectedImage, engineDir: string): Promise<StoredImage> {
  // The engine's own containerd, then the system's.
  const stores = [join(engineDir, 'containerd', 'daemon'), '/var/lib/containerd'].map((root) =>
    join(root, 'io.containerd.content.v1.content', 'blobs'),
  );
  const store = stores.find((one) => existsSync(pathOf(one, Id)));
  if (store === undefined) throw new Error(`${Id} is neither in ${stores.join(' nor in ')}`);
  const diffIds = RootFS?.Layers ?? [];
  const { manifest, config } = await findManifest(store, Id, diffIds);
  const paths = manifest.layers.map(({ digest }) => pathOf(store, digest));
  for (const [i, path] of paths.entries())
    if ((await stat(path)).size !== manifest.layers[i]?.size) throw new Error(`${path} is not whole`);
  const layers = diffIds.map((diffId, i) => ({ diffId, sizeBytes: manifest.layers[i]?.size ?? 0 }));
  return {
    outline: { config, layers, manifest: manifest.bytes },
    read: (i, signal) => piecesOf(paths[i] as string, signal),
  };
}

/** `id` names a manifest, or an index with one per platform. From an index, picks the manifest whose layers are `diffIds`. */
async function findManifest(
  store: string,
  id: string,
  diffIds: readonly string[],
): Promise<{ readonly manifest: ImageManifest; readonly config: Uint8Array }> {
  const top = await readSmall(store, id);
  const { manifests } = JSON.parse(Buffer.from(top).toString('utf8')) as {
    manifests?: readonly { digest?: unknown }[];
  };
  const others = manifests?.slice(0, MAX_MANIFESTS).map(({ digest }) => readSmall(store, String(digest)));
  let failure: unknown;
  for (const one of await Promise.allSettled(others ?? [top]))
    try {
      if (one.status === 'rejected') continue;
      const manifest = readManifest(one.value);
      const config = await readSmall(store, manifest.config.digest);
      const named = layersOf(JSON.parse(Buffer.from(config).toString('utf8')));
      if (named.length === manifest.layers.length && named.join() === diffIds.join()) return { manifest, config };
    } catch (error) {
      failure = error;
    }
  throw failure ?? new Error(`${id} names no image for this machine`);
}

async function readSmall(store: string, digest: string): Promise<Uint8Array> {
  const path = pathOf(store, digest);
  const { size } = await stat(path);
  if (size > MAX_JSON_BYTES) throw new Error(`${path} has ${size} bytes`);
  const bytes = Uint8Array.from(await readFile(path));
  if (digestOf(bytes) !== digest) throw new Error(`${path} is damaged`);
  return bytes;
}

function pathOf(store: string, digest: string): string {
  const [, algorithm, hex] = /^(sha256):([0-9a-f]{64})$/.exec(digest) ?? [];
  if (algorithm === undefined || hex === undefined) throw new Error(`${digest} is not a digest that is known here`);
  return join(store, algorithm, hex);
}

async function* piecesOf(path: string, signal: AbortSignal): AsyncGenerator<Uint8Array, void, undefined> {
  const piece = Buffer.allocUnsafeSlow(PIECE_BYTES);
  const fd = openSync(path, 'r');
  try {
    for (let got = 1; got > 0; ) {
      signal.throwIfAborted();
      got = readSync(fd, piece);
      yield piece.subarray(0, got);
    }
  } finally {
    closeSync(fd);
  }
}
