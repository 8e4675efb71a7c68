import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import type { RenamedTree, TreeRenaming } from '#ports/data-trees.ts';
import { leavesOf, readRoot } from './index-reader.ts';
import { withInnerNodes } from './index-writer.ts';
import { decodeIndex, encodeIndex, ROW_KINDS, type Row } from './snapshot-format.ts';

/** Every name at the top has the prefix, so the order of the rows stays right. */
function renameRow(row: Row, { part, from, to }: TreeRenaming['folders']): Row {
  const prefix = Buffer.from(from);
  const rename = (path: Uint8Array): Uint8Array => {
    if (path.length === 0) return path;
    if (prefix.equals(path.subarray(0, prefix.length)))
      return new Uint8Array(Buffer.concat([Buffer.from(to), path.subarray(prefix.length)]));
    throw new TaskOrgError(
      'refused',
      `a backup has ${Buffer.from(path)} in ${part}, which does not begin with ${from}`,
    );
  };
  const [path, kind, mode, uid, gid, mtime, mtimeNs, bytes, pieces, digest, xattrs] = row;
  const extra = ROW_KINDS[kind] === 'same' ? xattrs.map(rename) : xattrs;
  return [rename(path), kind, mode, uid, gid, mtime, mtimeNs, bytes, pieces, digest, extra];
}

/** Implements `DataTrees.rename`. */
export function renameTrees(chunks: ChunkFiles, { roots, parts, folders }: TreeRenaming): Map<ChunkId, RenamedTree> {
  const leaves = new Map<ChunkId, ChunkId>();
  function renameLeaf(id: ChunkId): ChunkId {
    const known = leaves.get(id);
    if (known !== undefined) return known;
    const leaf = decodeIndex('leaf', chunks.load(id), id);
    const renamed = chunks.store(
      encodeIndex('leaf', { ...leaf, rows: leaf.rows.map((row) => renameRow(row, folders)) }),
    );
    leaves.set(id, renamed.id);
    return renamed.id;
  }
  function renameTree(id: ChunkId): RenamedTree {
    const added: ChunkId[] = [];
    const store = (bytes: Uint8Array): ChunkId => {
      added.push(chunks.store(bytes).id);
      return added.at(-1) as ChunkId;
    };
    const root = readRoot(chunks, id);
    const renamed = root.parts.map((part) => {
      if (part.name !== folders.part) return { ...part, name: parts.get(part.name) ?? part.name };
      const own = [...leavesOf(chunks, part)].map(renameLeaf);
      for (const leaf of own) added.push(leaf);
      return { ...part, ...withInnerNodes(own, store) };
    });
    if (new Set(renamed.map(({ name }) => name)).size < renamed.length)
      throw new TaskOrgError('refused', `two volumes of the backup ${id} would get the same name`);
    return { root: store(encodeIndex('root', { ...root, parts: renamed })), chunks: added };
  }
  const all = new Map(roots.map((id) => [id, renameTree(id)]));
  chunks.flush();
  return all;
}
