import { createHash } from 'node:crypto';
import { posix } from 'node:path';
import { Readable } from 'node:stream';
import { createGunzip, createZstdDecompress } from 'node:zlib';
import { extract } from 'tar-stream';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { PackedImage } from '#ports/images.ts';

// Reads the output of `docker save`: a directory per layer before engine 25, an OCI layout since. Both have a `manifest.json`
// that identifies the files, usually at the end. An engine that uses containerd may save compressed layers.

export interface BlockSink {
  /** The caller must not change the bytes until this resolves. */
  store(plain: Uint8Array): Promise<ChunkId>;
  load(id: ChunkId): Uint8Array;
}

export interface SavedFile {
  readonly digest: string;
  readonly sizeBytes: number;
  readonly blocks: readonly ChunkId[];
}

const MAX_JSON_BYTES = 4 * 1024 * 1024;
/** Generous: an engine allows 127. */
const MAX_LAYERS = 1024;
const MAX_FILES = 10_000;
/** One buffer is being filled while the others are being stored. */
const BLOCKS_AT_ONCE = 4;

/** Reads the archive's first image into blocks. Throws if a layer does not match the image's configuration. */
export async function readSavedImage(archive: Readable, sink: BlockSink): Promise<PackedImage> {
  const files = new Map<string, SavedFile>();
  /** A repeated layer is saved once and linked to. */
  const links = new Map<string, string>();
  const tar = extract();
  archive.on('error', (error) => tar.destroy(error));
  archive.pipe(tar);
  for await (const entry of tar) {
    const { name, type, linkname } = entry.header;
    const path = posix.normalize(name);
    if (files.size + links.size >= MAX_FILES) throw broken(`more than ${MAX_FILES} files`);
    if (type === 'file') files.set(path, await takeFile(plainOf(entry as AsyncIterable<Uint8Array>), sink));
    else if (type === 'symlink') links.set(path, posix.join(posix.dirname(path), linkname ?? ''));
    else if (type === 'link') links.set(path, posix.normalize(linkname ?? ''));
    else entry.resume();
  }
  const fileAt = (path: string): SavedFile => {
    const plain = posix.normalize(path);
    const file = files.get(plain) ?? files.get(links.get(plain) ?? '');
    if (file === undefined) throw broken(`${path} is missing`);
    return file;
  };
  const [manifest] = json(fileAt('manifest.json'), sink) as readonly { Config?: unknown; Layers?: unknown }[];
  const paths = manifest?.Layers;
  if (typeof manifest?.Config !== 'string' || !Array.isArray(paths) || paths.length > MAX_LAYERS)
    throw broken('its manifest.json cannot be read');
  const configFile = fileAt(manifest.Config);
  const diffIds = layersOf(json(configFile, sink));
  if (diffIds.length !== paths.length) throw broken(`${paths.length} layers instead of ${diffIds.length}`);
  const layers = diffIds.map((diffId, i) => {
    const { digest, sizeBytes, blocks } = fileAt(String(paths[i]));
    if (digest !== diffId) throw broken(`its layer ${diffId} has the digest ${digest}`);
    return { diffId, sizeBytes, blocks };
  });
  return { config: bytesOf(configFile, sink), layers };
}

/** The diffIDs of an image configuration. */
export function layersOf(config: unknown): readonly string[] {
  const ids = (config as { rootfs?: { diff_ids?: unknown } } | null)?.rootfs?.diff_ids;
  if (!Array.isArray(ids) || !ids.every((id) => typeof id === 'string' && /^sha256:[0-9a-f]{64}$/.test(id)))
    throw broken('its configuration names no layers');
  return ids as string[];
}

/** Cuts a stream into blocks, copying each piece before it requests the next. `onBlock` gets each stored block, in order. */
export async function takeFile(
  source: AsyncIterable<Uint8Array>,
  sink: BlockSink,
  onBlock: (id: ChunkId) => void = () => {},
): Promise<SavedFile> {
  const hash = createHash('sha256');
  const blocks: Promise<ChunkId>[] = [];
  const buffers = Array.from({ length: BLOCKS_AT_ONCE }, () => Buffer.allocUnsafeSlow(LIMITS.chunkBytes));
  let filled = 0;
  let sizeBytes = 0;
  let reported = Promise.resolve();
  const block = (): Buffer => buffers[blocks.length % buffers.length] as Buffer;
  const flush = async (): Promise<void> => {
    const bytes = block().subarray(0, filled);
    hash.update(bytes);
    const stored = sink.store(bytes);
    blocks.push(stored);
    reported = Promise.all([stored, reported]).then(([id]) => onBlock(id));
    reported.catch(() => {}); // rethrown by the await below
    sizeBytes += filled;
    filled = 0;
    // The next block reuses this block's buffer.
    await blocks[blocks.length - buffers.length];
  };
  for await (const piece of source)
    for (let at = 0; at < piece.length;) {
      const taken = Math.min(piece.length - at, LIMITS.chunkBytes - filled);
      block().set(piece.subarray(at, at + taken), filled);
      at += taken;
      filled += taken;
      if (filled === LIMITS.chunkBytes) await flush();
    }
  if (filled > 0) await flush();
  await reported;
  return { digest: `sha256:${hash.digest('hex')}`, sizeBytes, blocks: await Promise.all(blocks) };
}

/** Decompresses gzip or zstd, because a layer is identified by the digest of its plain tar. */
export async function* plainOf(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const pieces = source[Symbol.asyncIterator]();
  const first = await pieces.next();
  if (first.done) return;
  const rest = async function* (): AsyncGenerator<Uint8Array> {
    yield first.value;
    for (let next = await pieces.next(); !next.done; next = await pieces.next()) yield next.value;
  };
  const [a, b, c, d] = first.value;
  const unpack =
    a === 0x1f && b === 0x8b
      ? createGunzip()
      : a === 0x28 && b === 0xb5 && c === 0x2f && d === 0xfd
        ? createZstdDecompress()
        : undefined;
  if (unpack === undefined) return yield* rest();
  const packed = Readable.from(rest(), { objectMode: false });
  packed.on('error', (error) => unpack.destroy(error));
  yield* packed.pipe(unpack) as AsyncIterable<Uint8Array>;
}

function bytesOf({ blocks, sizeBytes }: SavedFile, sink: BlockSink): Uint8Array {
  if (sizeBytes > MAX_JSON_BYTES) throw broken(`a description of ${sizeBytes} bytes`);
  return Uint8Array.from(Buffer.concat(blocks.map((id) => sink.load(id))));
}

function json(file: SavedFile, sink: BlockSink): unknown {
  try {
    return JSON.parse(Buffer.from(bytesOf(file, sink)).toString('utf8'));
  } catch (cause) {
    throw broken('its description is no JSON', cause);
  }
}

const broken = (what: string, cause?: unknown): TaskOrgError =>
  new TaskOrgError('runtime_failed', `the image that the Docker Engine gave cannot be used: ${what}`, { cause });
