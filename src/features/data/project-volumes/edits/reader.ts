import { createHash, type Hash } from 'node:crypto';
import { type BigIntStats, createWriteStream } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import { pipeline } from 'node:stream/promises';
import type { MessagePort } from 'node:worker_threads';
import { descriptorPath, openReal } from '#adapters/data-dir/sub-path.ts';
import { serve } from '#adapters/worker/serve.ts';
import { TaskOrgError } from '#model/errors.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { type Packable, packFiles, readFiles } from '#services/archive/pack.ts';
import { keptXattrsOf } from '#storage/snapshots/tree.ts';
import { addEntry, DIRECTORY, type Entry, type Manifest, manifestDigest } from '../manifest.ts';

// Reads a bind's folder on a worker thread. Its owner may be any user, so no symbolic link is followed, above the folder or in it.

/** A file can change again without a new change time, until the file system's clock has ticked. */
const CLOCK_TICK_MS = 2000;

/** By folder, and then by `versionOf`: the contents at the last reading. It ends with the idle thread. */
const checksums = new Map<string, Map<string, string>>();
const versionOf = ({ dev, ino, size, ctimeNs }: BigIntStats): string => `${dev} ${ino} ${size} ${ctimeNs}`;
const inFolder = (path: string): string => path.slice(SEED_CONTENT.length + 1);

function entryOf({ kind, mode, modifiedAt, sizeBytes, target }: Packable): Entry {
  const metadata = { mode: mode & 0o7777, modifiedAt: Math.floor(modifiedAt / 1000) };
  if (kind === 'directory') return { content: DIRECTORY, ...metadata };
  return kind === 'link' ? { content: `link:${target}`, mode: 0 } : { content: target, sizeBytes, ...metadata };
}

/** Yields the folder as a seed, and fills `manifest`. An unchanged file whose content `mayOmit` accepts becomes a placeholder. */
async function* readFolder(
  path: string,
  manifest: Manifest,
  mayOmit: (content: string) => boolean,
): AsyncGenerator<Packable | Uint8Array> {
  const known = checksums.get(path);
  const found = new Map<string, string>();
  let reading: { readonly name: string; readonly version: string | undefined; readonly sum: Hash } | undefined;
  let next: typeof reading;
  const placeholderFor = (file: Packable, stat: BigIntStats): Packable | undefined => {
    const version = Number(stat.ctimeMs) < Date.now() - CLOCK_TICK_MS ? versionOf(stat) : undefined;
    const content = version && known?.get(version);
    if (version && content && file.sizeBytes > 0 && mayOmit(content)) {
      found.set(version, content);
      return { ...file, target: content, extents: [] };
    }
    next = { name: inFolder(file.path), version, sum: createHash('sha256') };
    return undefined;
  };
  const endFile = (): void => {
    const entry = reading && manifest.get(reading.name);
    if (reading !== undefined && entry !== undefined) {
      entry.content = `file:${reading.sum.digest('base64')}`;
      if (reading.version !== undefined) found.set(reading.version, entry.content);
    }
    reading = next;
    next = undefined;
  };
  await using parent = await openReal(dirname(path));
  const options = { placeholderFor, xattrsOf: keptXattrsOf, isUntrusted: true };
  for await (const item of readFiles(join(descriptorPath(parent), basename(path)), SEED_CONTENT, options)) {
    if (item instanceof Uint8Array) reading?.sum.update(item);
    else {
      endFile();
      if (item.path === SEED_CONTENT && item.kind === 'link')
        throw new TaskOrgError('refused', 'it was replaced by a symbolic link');
      const linked = item.hardLinkTo === undefined ? undefined : manifest.get(inFolder(item.hardLinkTo));
      addEntry(manifest, inFolder(item.path), linked ?? entryOf(item), path);
    }
    yield item;
  }
  endFile();
  if (manifest.size === 0) throw new TaskOrgError('refused', 'it is neither a file nor a directory');
  checksums.set(path, found);
}

export interface Scan {
  readonly digest: string;
  readonly files: [string, Entry][];
}

const scanOf = (manifest: Manifest): Scan => ({ digest: manifestDigest(manifest), files: [...manifest] });

export const folderReader = {
  async scan(path: string, signal: AbortSignal): Promise<Scan> {
    const manifest: Manifest = new Map();
    for await (const _ of readFolder(path, manifest, () => true)) signal.throwIfAborted();
    return scanOf(manifest);
  },

  /** Writes the tar archive `to`, with placeholders for the contents `known`. The result describes exactly that archive. */
  async pack(request: { path: string; known: ReadonlySet<string>; to: string }, signal: AbortSignal): Promise<Scan> {
    const manifest: Manifest = new Map();
    const items = readFolder(request.path, manifest, (content) => request.known.has(content));
    const archive = packFiles(items, (name) => name);
    await pipeline(archive, createWriteStream(request.to, { mode: 0o600 }), { signal });
    return scanOf(manifest);
  },
};

export const serveFolderReader = (port: MessagePort): void => serve(port, folderReader, () => {}, true);
