import type { ChunkId } from '#model/backups.ts';
import { printable } from '#model/file-names.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import { leavesOf, readRoot } from './index-reader.ts';
import { withInnerNodes } from './index-writer.ts';
import { decodeIndex, encodeIndex, PIECE, PIECE_SLOTS, ROW_KINDS, type Row } from './snapshot-format.ts';
import { textOf } from './system-calls.ts';

const withParents = (path: string): string[] => path.split('/').map((_, i, names) => names.slice(0, i + 1).join('/'));

/** Implements `DataTrees.select`. Whoever reads the result validates its rows. */
export function select(chunks: ChunkFiles, root: ChunkId, paths: readonly string[]): ChunkId {
  const [tops, above] = [new Set(paths), new Set(paths.flatMap(withParents))];
  const isInside = (path: string): boolean => withParents(path).some((one) => tops.has(one));
  const store = (bytes: Uint8Array): ChunkId => chunks.store(bytes).id;
  const size = { files: 0, sizeBytes: 0 };
  const linked: string[] = [];
  const parts = readRoot(chunks, root).parts.filter(({ name }) => above.has(name));
  const selected = parts.map((part) => {
    const nameOf = (path: Uint8Array): string => part.name + (path.length > 0 ? `/${printable(textOf(path))}` : '');
    const leaves = [...leavesOf(chunks, part)].flatMap((id) => {
      const leaf = decodeIndex('leaf', chunks.load(id), id);
      const rows = leaf.rows.filter(([path]) => [nameOf(path)].some((name) => above.has(name) || isInside(name)));
      // A fetch takes every chunk that a leaf lists, so the list keeps only those of its rows.
      const used: number[] = [];
      const renumber = (n: number, i: number): number =>
        i % PIECE_SLOTS !== PIECE.chunk || n === 0 ? n : used.indexOf(n) + 1 || used.push(n);
      const kept = rows.map((row): Row => {
        const [path, kind, mode, uid, gid, mtime, mtimeNs, bytes, pieces, digest, xattrs] = row;
        if (ROW_KINDS[kind] === 'same') linked.push(nameOf(xattrs[0] ?? path));
        if (ROW_KINDS[kind] !== 'directory' && ROW_KINDS[kind] !== 'more') size.files++;
        if (ROW_KINDS[kind] === 'file') size.sizeBytes += bytes;
        return [path, kind, mode, uid, gid, mtime, mtimeNs, bytes, pieces.map(renumber), digest, xattrs];
      });
      const listed = used.flatMap((n) => leaf.chunks.slice(n - 1, n));
      return kept.length === 0 ? [] : store(encodeIndex('leaf', { chunks: listed, rows: kept }));
    });
    return { ...part, ...withInnerNodes(leaves, store) };
  });
  const outside = linked.filter((path) => !isInside(path));
  if (outside.length > 0) return select(chunks, root, [...paths, ...outside]);
  const id = store(encodeIndex('root', { parts: selected, ...size }));
  chunks.flush();
  return id;
}
