import { type Static, Type } from 'typebox';
import type { ChunkId } from '#model/backups.ts';
import { decodeCbor, encodeCbor } from '#model/cbor.ts';
import { chunkDigest, chunkIdOf, DIGEST_BYTES } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { Bytes, Closed, checker, Str, Whole } from '#model/record-schemas.ts';

// A snapshot's index chunks are dag-cbor of [version, kind, value]. The root lists the parts; below each part are inner nodes, then
// leaves whose rows describe files. Leaf boundaries depend on the names, so snapshots share the leaves of unchanged files.
//
// Any holder of the data key could have written an index chunk. Every field is therefore validated on reading, and
// index-reader.ts and restore.ts check what the fields together could do to a disk.

const VERSION = 1;
/** A data set's parts are its volumes and its work directory. */
export const MAX_PARTS = 512;
/** Children of one index chunk. At 32 bytes each, they fit easily into a chunk. */
const MAX_BELOW = 8192;
/** With a hundred children per inner node, this allows more files than any disk holds. */
export const MAX_LEVELS = 8;
/** Limits on the rows of a leaf, the pieces of a row, and the chunks that a leaf refers to. */
export const MAX_ROWS = 4096;
export const MAX_PIECES = 4096;
const MAX_CHUNKS = 16_384;
const MAX_XATTRS = 256;

/** `more` continues the pieces of the preceding file. `same` is a hard link to an earlier file. */
export const ROW_KINDS = ['file', 'directory', 'link', 'fifo', 'same', 'more', 'whiteout'] as const;
export type RowKind = (typeof ROW_KINDS)[number];

/** A list of pieces is a flat array with PIECE_SLOTS numbers for each piece, at these offsets. */
export const PIECE = { chunk: 0, from: 1, length: 2 } as const;
export const PIECE_SLOTS = 3;

const Id = Type.Refine(
  Bytes,
  (v) => (v as Uint8Array).length === DIGEST_BYTES,
  () => 'must be the 32 bytes of a digest',
);
const Below = Type.Array(Id, { maxItems: MAX_BELOW });
const Seconds = Type.Integer({ minimum: -(2 ** 40), maximum: 2 ** 40 });

const Root = Closed({
  parts: Type.Array(Closed({ name: Str(512), level: Whole(0, MAX_LEVELS), below: Below, leftOut: Whole() }), {
    maxItems: MAX_PARTS,
  }),
  files: Whole(),
  sizeBytes: Whole(),
});
/** Its stored kind is `branch`. */
const InnerNode = Closed({ below: Below });
const Leaf = Closed({
  chunks: Type.Array(Id, { maxItems: MAX_CHUNKS }),
  rows: Type.Array(
    Type.Tuple([
      /** Path below the part; empty for the part itself. */
      Bytes,
      /** Index in ROW_KINDS. */
      Whole(0, ROW_KINDS.length - 1),
      /** Mode, uid, gid. */
      Whole(0, 0o7777),
      Whole(0, 0xffffffff),
      Whole(0, 0xffffffff),
      /** Modification time: seconds, nanoseconds. */
      Seconds,
      Whole(0, 999_999_999),
      /** File size. */
      Whole(),
      /** For each piece: 1 + its index in `chunks`, or 0 for a hole; its offset in the chunk; its length. */
      Type.Array(Whole(), { maxItems: PIECE_SLOTS * MAX_PIECES }),
      /** A file's content digest or a link's target; otherwise empty. */
      Bytes,
      /** Extended attributes: name, value, name, value. For a hard link: the file's first path. */
      Type.Array(Bytes, { maxItems: 2 * MAX_XATTRS }),
    ]),
    { maxItems: MAX_ROWS },
  ),
});
export type Root = Static<typeof Root>;
export type Part = Root['parts'][number];
type InnerNode = Static<typeof InnerNode>;
export type Leaf = Static<typeof Leaf>;
export type Row = Leaf['rows'][number];

const KINDS = { root: checker(Root), branch: checker(InnerNode), leaf: checker(Leaf) } as const;
interface Values {
  readonly root: Root;
  readonly branch: InnerNode;
  readonly leaf: Leaf;
}

export const encodeIndex = <K extends keyof Values>(kind: K, value: Values[K]): Uint8Array =>
  encodeCbor([VERSION, kind, value]);

/** Throws wrong_version for another format version, or `internal` with the invalid field. */
export function decodeIndex<K extends keyof Values>(kind: K, bytes: Uint8Array, id: ChunkId): Values[K] {
  const decoded = decodeCbor(bytes, LIMITS.chunkBytes);
  if (!decoded.ok) throw broken(id, decoded.error);
  const [version, found, value] = Array.isArray(decoded.value) ? decoded.value : [];
  if (version !== VERSION)
    throw new TaskOrgError(
      'wrong_version',
      `snapshot index ${id} has version ${String(version)}, known is ${VERSION}`,
      {
        hint: 'update task-org on this machine',
      },
    );
  if (found !== kind) throw broken(id, `it is no ${kind}`);
  const checked = (KINDS[kind] as (v: unknown) => { ok: boolean; value?: unknown; error?: string })(value);
  if (!checked.ok) throw broken(id, checked.error ?? '');
  return checked.value as Values[K];
}

/** Skips the validation, which takes most of the time of `decodeIndex`. Also true for bytes that are no leaf. */
export function hasHardLinks(leaf: Uint8Array): boolean {
  const decoded = decodeCbor(leaf, LIMITS.chunkBytes);
  const rows = decoded.ok ? (decoded.value as [number, string, Leaf?] | null)?.[2]?.rows : undefined;
  return !Array.isArray(rows) || rows.some((row) => ROW_KINDS[row?.[1]] === 'same');
}

export const broken = (id: ChunkId, why: string): TaskOrgError =>
  new TaskOrgError('internal', `snapshot index ${id} cannot be used: ${why}`, {
    hint: 'restore another backup of this data',
  });

export const idsOf = (digests: readonly Uint8Array[]): ChunkId[] => digests.map(chunkIdOf);
export const digestsOf = (ids: readonly ChunkId[]): Uint8Array[] => ids.map(chunkDigest);
