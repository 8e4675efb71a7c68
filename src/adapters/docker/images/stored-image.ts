import { hash } from 'node:crypto';
import {
  closeSync,
  constants,
  createReadStream,
  fstatSync,
  openSync,
  readlinkSync,
  readSync,
  realpathSync,
} from 'node:fs';
import { readFile } from 'node:fs/promises';
import { join, posix } from 'node:path';
import { createGunzip } from 'node:zlib';
import type { ChunkId } from '#model/backups.ts';
import type { ImageLayer, ImageOutline, PackedImage } from '#ports/images.ts';
import type { InspectedImage } from './engine-images.ts';
import { digestOf, manifestOf } from './image-manifest.ts';
import { type BlockSink, layersOf, takeFile } from './saved-image.ts';

// Reads an image from an engine's overlay directories, which hold each layer's unpacked files and, separately, the rest of its
// tar (github.com/vbatts/tar-split). Together they give the exact tar. `docker save` does the same, but writes everything to disk
// before it sends a byte. Relying on the engine's private layout is safe, because a layer is used only if its digest matches.

const PIECE_BYTES = 1024 * 1024;
/** tar-split entry types: a file's content, or raw tar bytes. */
const FILE = 1;
const SEGMENT = 2;

interface Line {
  readonly type: number;
  readonly size?: number;
  readonly name?: string;
  /** Base64, for a name that is not UTF-8. */
  readonly name_raw?: string;
  readonly payload?: string | null;
}

/** An image that is read directly from the engine's files. */
export interface StoredImage {
  readonly outline: ImageOutline;
  /** A layer (0 is the lowest) in the form that is transferred. Each piece is valid until the next is requested. */
  readonly read: (layer: number, signal: AbortSignal) => AsyncIterable<Uint8Array>;
}

/** Throws if the image is unreadable or a digest does not match. The caller can then fall back to `docker save`. */
export async function packStored(
  { outline, read }: StoredImage,
  sink: BlockSink,
  signal: AbortSignal,
  onBlock?: (id: ChunkId) => void,
): Promise<PackedImage> {
  const wanted = manifestOf(outline).layers;
  const layers: ImageLayer[] = [];
  for (const [i, { diffId }] of outline.layers.entries()) {
    const { digest, sizeBytes, blocks } = await takeFile(read(i, signal), sink, onBlock);
    if (digest !== wanted[i]?.digest) throw new Error(`its layer ${diffId} has the digest ${digest}`);
    layers.push({ diffId, sizeBytes, blocks });
  }
  return { ...outline, layers };
}

/** Throws if the image is not in overlay directories that this process can read. */
export async function imageInOverlay({ Id, GraphDriver }: InspectedImage): Promise<StoredImage> {
  const { UpperDir, LowerDir } = GraphDriver?.Data ?? {};
  if (GraphDriver?.Name === undefined || UpperDir === undefined) throw new Error('the engine names no directories');
  // UpperDir is <data root>/<driver>/<layer>/diff.
  const root = join(UpperDir, '..', '..', '..', 'image', GraphDriver.Name);
  const config = await readFile(join(root, 'imagedb', 'content', ...Id.split(':')));
  if (digestOf(config) !== Id) throw new Error('its configuration does not match its id');
  const directories = [UpperDir, ...(LowerDir?.split(':') ?? [])].reverse();
  const diffIds = layersOf(JSON.parse(config.toString('utf8')));
  if (directories.length !== diffIds.length) throw new Error('its directories do not match its layers');
  let chainId = '';
  const tarSplitPaths = diffIds.map((diffId) => {
    chainId = chainId === '' ? diffId : `sha256:${hash('sha256', `${chainId} ${diffId}`, 'hex')}`;
    return join(root, 'layerdb', ...chainId.split(':'), 'tar-split.json.gz');
  });
  const sizes = await Promise.all(tarSplitPaths.map(sizeOfTar));
  const layers = diffIds.map((diffId, i) => ({ diffId, sizeBytes: sizes[i] as number }));
  return {
    outline: { config: Uint8Array.from(config), layers },
    read: (i, signal) => tarOf(directories[i] as string, tarSplitPaths[i] as string, signal),
  };
}

async function sizeOfTar(tarSplitPath: string): Promise<number> {
  let bytes = 0;
  for await (const { type, size, payload } of linesOf(tarSplitPath))
    bytes += type === FILE ? (size ?? 0) : type === SEGMENT && payload ? Buffer.byteLength(payload, 'base64') : 0;
  return bytes;
}

async function* tarOf(
  directory: string,
  tarSplitPath: string,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array, void, undefined> {
  const inside = `${Buffer.from(realpathSync(directory)).toString('latin1')}/`;
  const piece = Buffer.allocUnsafeSlow(PIECE_BYTES);
  let filled = 0;
  for await (const line of linesOf(tarSplitPath)) {
    const fd = line.type === FILE && (line.size ?? 0) > 0 ? openInside(inside, line) : undefined;
    const bytes = Buffer.from((line.type === SEGMENT && line.payload) || '', 'base64');
    const length = fd === undefined ? bytes.length : (line.size as number);
    try {
      for (let done = 0; done < length;) {
        if (filled === piece.length) {
          signal.throwIfAborted();
          yield piece;
          filled = 0;
        }
        const most = Math.min(piece.length - filled, length - done);
        const got =
          fd === undefined ? bytes.copy(piece, filled, done, done + most) : readSync(fd, piece, filled, most, done);
        if (got === 0) throw new Error('a file of the layer is shorter than it was');
        filled += got;
        done += got;
      }
    } finally {
      if (fd !== undefined) closeSync(fd);
    }
  }
  yield piece.subarray(0, filled);
}

async function* linesOf(path: string): AsyncGenerator<Line, void, undefined> {
  const packed = createReadStream(path);
  const plain = createGunzip();
  packed.on('error', (error) => plain.destroy(error));
  let begun = '';
  try {
    for await (const text of packed.pipe(plain).setEncoding('utf8')) {
      const lines = (begun + text).split('\n');
      begun = lines.pop() as string;
      for (const line of lines) yield JSON.parse(line);
    }
  } finally {
    packed.destroy();
  }
  if (begun !== '') throw new Error('the tar-split file of a layer is truncated');
}

/** Refuses a path that passes through a symbolic link, because a layer's links may point anywhere. */
function openInside(directory: string, { name = '', name_raw }: Line): number {
  const bytes = name_raw === undefined ? Buffer.from(name) : Buffer.from(name_raw, 'base64');
  const path = directory + posix.normalize(bytes.toString('latin1'));
  const fd = openSync(Buffer.from(path, 'latin1'), constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK);
  try {
    if (readlinkSync(`/proc/self/fd/${fd}`, 'latin1') === path && fstatSync(fd).isFile()) return fd;
  } catch (error) {
    closeSync(fd);
    throw error;
  }
  closeSync(fd);
  throw new Error('a file of the layer is behind a link or is not a regular file');
}
