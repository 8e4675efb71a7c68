import { closeSync, openSync, readSync, statSync } from 'node:fs';
import { readFile, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import type { InspectedImage } from './engine-images.ts';
import { type Blob, digestOf, jsonBytes, readManifest } from './image-manifest.ts';
import type { StoredImage } from './stored-image.ts';

// Reads an image from containerd's content store, where the manifest, the configuration and each layer as pulled are files named
// by digest (github.com/containerd/containerd, docs/content-flow.md). Exporting them through the engine would take seconds.

const PIECE_BYTES = 1024 * 1024;
const MAX_JSON_BYTES = 4 * 1024 * 1024;
/** More than the number of platforms in any real index. */
const MAX_MANIFESTS = 128;

/**
 * `contentDir` is the directory of containerd's content store. Throws if the image cannot be read here.
 *
 * A pull skips the blob of a layer that is already unpacked (moby issue 49784), as it is after a peer has loaded the same layer
 * uncompressed. Such a layer is taken from one of `others`, under a manifest that names that image's blob.
 */
export async function imageInContainerd(
  { Id, RootFS }: InspectedImage,
  contentDir: string,
  others: AsyncIterable<InspectedImage> | readonly InspectedImage[] = [],
): Promise<StoredImage> {
  const store = join(contentDir, 'blobs');
  const diffIds = RootFS?.Layers ?? [];
  const { manifest, config } = await findManifest(contentDir, Id, diffIds);
  const isWhole = ({ digest, size }: Blob): boolean =>
    statSync(pathOf(store, digest), { throwIfNoEntry: false })?.size === size;
  const blobs = [...manifest.layers];
  const missing = new Set(blobs.flatMap((blob, i) => (isWhole(blob) ? [] : i)));
  const isChanged = missing.size > 0;
  for await (const other of isChanged ? others : []) {
    const theirs = other.RootFS?.Layers ?? [];
    const found = await findManifest(contentDir, other.Id, theirs).catch(() => undefined);
    for (const i of missing) {
      const blob = found?.manifest.layers[theirs.indexOf(diffIds[i] ?? '')];
      if (blob === undefined || !isWhole(blob)) continue;
      blobs[i] = blob;
      missing.delete(i);
    }
    if (missing.size === 0) break;
  }
  if (missing.size > 0)
    throw new TaskOrgError(
      'image_missing',
      `the engine has only unpacked ${missing.size} of the image's ${blobs.length} layers, so it can run the image but not export it`,
      { hint: 'pull or load the image on another machine' },
    );
  const layers = diffIds.map((diffId, i) => ({ diffId, sizeBytes: blobs[i]?.size ?? 0 }));
  return {
    outline: {
      config,
      layers,
      manifest: isChanged ? jsonBytes({ ...parse(manifest.bytes), layers: blobs }) : manifest.bytes,
    },
    read: (i, signal) => piecesOf(pathOf(store, blobs[i]?.digest ?? ''), signal),
  };
}

/** The parts of an image configuration (OCI image specification) that an inspection shows. */
interface ImageConfig {
  readonly architecture?: string;
  readonly os?: string;
  readonly variant?: string;
  readonly created?: string;
  readonly config?: object;
  readonly rootfs?: { readonly diff_ids?: readonly string[] };
}

const parse = <T extends object>(bytes: Uint8Array): T => JSON.parse(Buffer.from(bytes).toString('utf8'));

/** `id` names a manifest, or an index with one per platform. Returns those that are here, with their configurations. */
export async function platformsOf(contentDir: string, id: string) {
  const store = join(contentDir, 'blobs');
  const { manifests = [{ digest: id }] } = parse<{ manifests?: { digest?: unknown }[] }>(await readSmall(store, id));
  const reads = manifests.slice(0, MAX_MANIFESTS).map(async ({ digest }) => {
    const manifest = await readSmall(store, String(digest));
    const config = await readSmall(store, parse<{ config: Blob }>(manifest).config.digest);
    return { manifest, config, parsed: parse<ImageConfig>(config) };
  });
  return (await Promise.allSettled(reads)).flatMap((one) => (one.status === 'fulfilled' ? one.value : []));
}

/** The manifest whose layers are `diffIds`. */
async function findManifest(contentDir: string, id: string, diffIds: readonly string[]) {
  const found = (await platformsOf(contentDir, id)).find(
    ({ parsed }) => parsed.rootfs?.diff_ids?.join() === diffIds.join(),
  );
  const manifest = found && readManifest(found.manifest);
  if (found === undefined || manifest?.layers.length !== diffIds.length)
    throw new Error(`${id} names no image for this machine`);
  return { manifest, config: found.config };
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
    for (let got = 1; got > 0;) {
      signal.throwIfAborted();
      got = readSync(fd, piece);
      yield piece.subarray(0, got);
    }
  } finally {
    closeSync(fd);
  }
}
