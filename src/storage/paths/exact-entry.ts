import { type Extent, MAX_EXTENTS, type TreeEntry, type Xattr } from '#ports/data-trees.ts';
import type { FileRows } from '../snapshots/comparing.ts';
import { type Entry, firstPathOf, type Piece, piecesOf } from '../snapshots/index-reader.ts';
import { displayPath, treeEntry } from '../snapshots/reading.ts';
import { textOf } from '../snapshots/system-calls.ts';

const SECTOR_BYTES = 512;

export function xattrsOf(entry: Entry): Xattr[] {
  const xattrs: Xattr[] = [];
  for (let i = 0; i + 1 < entry.xattrs.length; i += 2)
    xattrs.push({ name: textOf(entry.xattrs[i] as Uint8Array), value: Uint8Array.from(entry.xattrs[i + 1] ?? []) });
  return xattrs;
}

/** An entry with its hard link, holes and extended attributes, followed by the pieces of its extents. */
export function* exactEntry(part: string, { entry, rows }: FileRows): Generator<TreeEntry | Piece, void, undefined> {
  if (entry.kind === 'same')
    return yield { ...treeEntry(part, entry), hardLinkTo: displayPath(part, firstPathOf(entry)) };
  const extents = extentsOf(rows, entry.size);
  const isSparse = entry.kind === 'file' && (extents[0]?.length ?? 0) < entry.size;
  yield { ...treeEntry(part, entry), xattrs: xattrsOf(entry), ...(isSparse && { extents }) };
  let next = 0;
  for (const [offset, piece] of placedPieces(rows)) {
    if (piece.chunk !== undefined) {
      yield piece;
      continue;
    }
    // Of a hole, only what lies within an extent.
    for (let position = offset; position < offset + piece.length;) {
      const extent = extents[next];
      if (extent === undefined) break;
      const end = Math.min(offset + piece.length, extent.offset + extent.length);
      const length = end - Math.max(position, extent.offset);
      if (length > 0) yield { ...piece, length };
      position = Math.max(position, end);
      if (end === extent.offset + extent.length) next++;
    }
  }
}

function* placedPieces(rows: readonly Entry[]): Generator<readonly [offset: number, piece: Piece], void, undefined> {
  let offset = 0;
  for (const row of rows)
    for (const piece of piecesOf(row)) {
      yield [offset, piece];
      offset += piece.length;
    }
}

/** The ranges that hold data, widened to whole sectors. */
function extentsOf(rows: readonly Entry[], sizeBytes: number): Extent[] {
  const extents: { offset: number; length: number }[] = [];
  for (const [offset, { chunk, length }] of placedPieces(rows)) {
    if (chunk === undefined) continue;
    const start = offset - (offset % SECTOR_BYTES);
    const end = Math.min(sizeBytes, Math.ceil((offset + length) / SECTOR_BYTES) * SECTOR_BYTES);
    const last = extents.at(-1);
    if (last && (start <= last.offset + last.length || extents.length === MAX_EXTENTS)) last.length = end - last.offset;
    else extents.push({ offset: start, length: end - start });
  }
  return extents;
}
