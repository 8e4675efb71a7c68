import { createHash, hash } from 'node:crypto';
import { createReadStream, type Stats } from 'node:fs';
import { lstat, readdir, readlink } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { type Static, Type } from 'typebox';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { bytesOfName, printableOf } from '#model/file-names.ts';
import { CHECKOUT_FILE } from '#model/compose-file-names.ts';

export const MAX_ENTRIES = 200_000;
export const DIRECTORY = 'directory';

export const Entry = Type.Object({
  content: Type.String({ description: 'directory, link:TARGET or file:SHA256' }),
  mode: Type.Integer(),
  sizeBytes: Type.Optional(Type.Number()),
  modifiedAt: Type.Optional(Type.Number({ description: 'in whole seconds, like the times of an upload' })),
  former: Type.Optional(Type.String({ description: "the project's version that the mount had before this one" })),
});
export type Entry = Static<typeof Entry>;
export const RelativePath = Type.Refine(
  // PATH_MAX, with every byte escaped.
  Type.String({ maxLength: 4 * 4096 }),
  (path) => !bytesOfName(path).toString().split('/').includes('..'),
);
export const Entries = Type.Array(Type.Tuple([RelativePath, Entry]), { maxItems: 2 * MAX_ENTRIES });

/** By relative path, parents first; '' is the root, which may be a file. */
export type Manifest = Map<string, Entry>;

export const bytesIn = (manifest: Manifest | undefined): number =>
  [...(manifest?.values() ?? [])].reduce((sum, { sizeBytes = 0 }) => sum + sizeBytes, 0);

/** Files on a disk or in a snapshot. */
export interface Tree {
  /** Undefined if nothing is there, or a socket, pipe or device. Without `hashed`, a file's content is just `file:`. */
  entry(path: string, hashed: boolean): Promise<Entry | undefined>;
  names(directory: string): Promise<readonly string[]>;
}

async function fileContent(chunks: AsyncIterable<Uint8Array>): Promise<string> {
  const sum = createHash('sha256');
  for await (const chunk of chunks) sum.update(chunk);
  return `file:${sum.digest('base64')}`;
}

/** Paths in a tree are printable (model/file-names.ts), since a name need not be UTF-8. */
export const fileAt = (root: string, ...names: string[]): Buffer => bytesOfName(join(printableOf(root), ...names));

/** `known` returns the content of a file that need not be read. */
export const directoryTree = (
  root: string,
  signal?: AbortSignal,
  known?: (path: string, stat: Stats) => string | undefined,
): Tree => ({
  names: async (path) => (await readdir(fileAt(root, path), 'buffer')).map(printableOf).sort(),
  entry: async (relative, hashed) => {
    signal?.throwIfAborted();
    const path = fileAt(root, relative);
    const stat = await lstat(path).catch(ignoreEnoent);
    if (stat === undefined) return undefined;
    const [mode, modifiedAt] = [stat.mode & 0o7777, Math.floor(stat.mtimeMs / 1000)];
    if (stat.isDirectory()) return { content: DIRECTORY, mode, modifiedAt };
    if (stat.isSymbolicLink()) return { content: `link:${printableOf(await readlink(path, 'buffer'))}`, mode: 0 };
    if (!stat.isFile()) return undefined;
    const content = hashed
      ? (known?.(relative, stat) ?? (await fileContent(createReadStream(path, { signal }))))
      : 'file:';
    return { content, mode, sizeBytes: stat.size, modifiedAt };
  },
});

/** Whether a file has the size and the time with which it was delivered. That time is a whole second, unlike that of a write. */
export const looksDelivered = (entry: Entry | undefined, sizeBytes: number, modifiedAtMs: number): entry is Entry =>
  entry?.sizeBytes === sizeBytes && entry.modifiedAt === modifiedAtMs / 1000 && entry.former === undefined;

/** The entry at `path` and those below it, parents first. Does not follow links. */
export async function* walk(tree: Tree, path: string, hashed: boolean): AsyncGenerator<[string, Entry]> {
  const entry = await tree.entry(path, hashed);
  if (entry !== undefined) yield [path, entry];
  if (entry?.content === DIRECTORY)
    for (const name of await tree.names(path)) yield* walk(tree, join(path, name), hashed);
}

/** Throws if the manifest gets too large. `name`: of the tree, for the error. */
export function addEntry(manifest: Manifest, path: string, entry: Entry, name: string): void {
  if (manifest.set(path, entry).size > MAX_ENTRIES)
    throw new TaskOrgError('invalid_input', `${name} has more than ${MAX_ENTRIES} files`, {
      hint: 'put them into the image or a named volume',
    });
}

export async function readManifest(tree: Tree, name: string): Promise<Manifest> {
  const manifest: Manifest = new Map();
  for await (const [path, entry] of walk(tree, '', true)) addEntry(manifest, path, entry, name);
  return manifest;
}

/** Names a bind's seed. Times and owners do not count. */
export function manifestDigest(manifest: Manifest): string {
  const named = [...manifest]
    .filter(([name]) => basename(name) !== CHECKOUT_FILE)
    .map(([name, { content, mode }]) => [name, { content, mode }]);
  return hash('sha256', JSON.stringify(named));
}
