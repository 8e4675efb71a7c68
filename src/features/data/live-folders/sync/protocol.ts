import { type Static, Type } from 'typebox';
import { Attributes, Entry } from './entries.ts';
import type { SyncConfig, SyncStatus, VolumeSession } from './model.ts';
import type { Root } from './places.ts';

// The operations on a tree. The synchronizer uses the same ones for the host's tree, in its own process, and for the volume's, on
// the machine that has it. An operation with `expected` does nothing, and answers null, unless the path still has that stamp.

export const CHUNK_BYTES = 256 * 1024;
export const CHANGES_PER_ANSWER = 1000;

const path = Type.String({ maxLength: 4096 });
const count = Type.Integer({ minimum: 0 });
const Bytes = Type.Unsafe<Uint8Array>(Type.Refine(Type.Unknown(), (value) => value instanceof Uint8Array));
/** Null: nothing is at the path. */
const expected = Type.Union([Type.String(), Type.Null()]);
const Written = Type.Union([Entry, Type.Null()]);
/** What is at the path is renamed with this suffix, instead of being lost. */
const asideSuffix = Type.Optional(Type.String({ pattern: '^[\\w.-]+$' }));

export const OPERATIONS = {
  scan: {
    request: Type.Object({ isFull: Type.Boolean() }),
    answer: Type.Object({
      changes: Type.Array(Type.Tuple([path, Written])),
      hasMore: Type.Boolean(),
      /** The root is a database that is mounted as one file, and its journal has transactions. */
      hasJournal: Type.Boolean(),
    }),
  },
  /** Reads a file. `head` and `tail` are the digests of its parts before and after `splitAt`. Null: it is being written. */
  digest: {
    request: Type.Object({ path, splitAt: count, waitsForClose: Type.Boolean() }),
    answer: Type.Union([Type.Object({ entry: Entry, head: Type.String(), tail: Type.String() }), Type.Null()]),
  },
  read: {
    request: Type.Object({ path, offset: count, length: Type.Integer({ minimum: 0, maximum: CHUNK_BYTES }) }),
    answer: Type.Union([Bytes, Type.Null()]),
  },
  /** Collects the content for the next `put`. Offset 0 begins a new one. */
  stage: {
    request: Type.Object({ path, offset: count, data: Bytes }),
    answer: Type.Union([Type.Boolean(), Type.Null()]),
  },
  /** `rename` replaces the path at once. The other two ways keep the file's inode. */
  put: {
    request: Type.Object({
      path,
      expected,
      kind: Type.Enum(['file', 'directory', 'link']),
      content: Type.String(),
      attributes: Attributes,
      way: Type.Enum(['rename', 'overwrite', 'append']),
      asideSuffix,
      /** The new file gets the name with this suffix, and the path stays as it is. */
      ownSuffix: asideSuffix,
    }),
    answer: Written,
  },
  change: { request: Type.Object({ path, expected, attributes: Type.Partial(Attributes) }), answer: Written },
  remove: { request: Type.Object({ path, expected, asideSuffix }), answer: Type.Union([Type.Boolean(), Type.Null()]) },
  /** Makes all changes of names durable. */
  sync: { request: Type.Object({}), answer: Type.Null() },
} as const;

export type Operation = keyof typeof OPERATIONS;
export type RequestOf<O extends Operation> = Static<(typeof OPERATIONS)[O]['request']>;
export type AnswerOf<O extends Operation> = Static<(typeof OPERATIONS)[O]['answer']>;
/** Carries out one operation at a time. */
export type TreeAccess = <O extends Operation>(operation: O, request: RequestOf<O>) => Promise<AnswerOf<O>>;

/** An operation on its way to another process. */
export interface Envelope {
  readonly operation: Operation;
  readonly request: unknown;
}

/** What the sync process does for its agent. A folder is named by its directory, and a volume's tree by a number. */
export interface ProcessMethods {
  start(config: SyncConfig): void;
  stop(directory: string): Promise<void> | undefined;
  wake(directory: string): void;
  flush(request: { readonly directory: string; readonly fill: boolean }): Promise<void> | undefined;
  openTree(request: { readonly id: number; readonly root: Root }): void;
  operate(request: Envelope & { readonly id: number }): Promise<unknown>;
  closeTree(id: number): Promise<void> | undefined;
}

/** What an agent does for the synchronizers in its sync process. */
export interface HomeMethods {
  connect(directory: string): Promise<VolumeSession | 'gone'>;
  operate(request: Envelope & { readonly directory: string }): Promise<unknown>;
  release(directory: string): void;
  beforeDeletion(request: { readonly directory: string; readonly names: readonly string[] }): Promise<void>;
  promote(directory: string): Promise<void>;
  report(request: { readonly directory: string; readonly status: SyncStatus }): void;
}

export interface AgentMethods extends HomeMethods {
  treeChanged(id: number): void;
}
