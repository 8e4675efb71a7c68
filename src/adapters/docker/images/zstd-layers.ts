import { type Blob, jsonBytes, manifestOf, PLAIN_LAYER, ZSTD_LAYERS } from './image-manifest.ts';
import { plainOf } from './saved-image.ts';
import type { StoredImage } from './stored-image.ts';

/** A decompressor keeps its input for longer than a piece of a stored layer is valid. */
async function* copiesOf(pieces: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  for await (const piece of pieces) yield Buffer.from(piece);
}

/**
 * The image with plain tars in place of its zstd layers, which engines before 23 reject. Each is decompressed here once, because
 * the outline has its size and a zstd stream need not state that.
 */
export async function withoutZstdLayers(image: StoredImage, signal: AbortSignal): Promise<StoredImage> {
  const manifest = manifestOf(image.outline);
  const isZstd = (i: number): boolean => ZSTD_LAYERS.has(manifest.layers[i]?.mediaType);
  if (!manifest.layers.some((_, i) => isZstd(i))) return image;
  const read: StoredImage['read'] = (i, reading) =>
    isZstd(i) ? plainOf(copiesOf(image.read(i, reading))) : image.read(i, reading);
  const blobs: Blob[] = [...manifest.layers];
  const layers = [...image.outline.layers];
  for (const [i, { diffId }] of layers.entries()) {
    if (!isZstd(i)) continue;
    let size = 0;
    for await (const piece of read(i, signal)) size += piece.length;
    blobs[i] = { mediaType: PLAIN_LAYER, digest: diffId, size };
    layers[i] = { diffId, sizeBytes: size };
  }
  const content: object = JSON.parse(Buffer.from(manifest.bytes).toString('utf8'));
  return { outline: { ...image.outline, layers, manifest: jsonBytes({ ...content, layers: blobs }) }, read };
}
