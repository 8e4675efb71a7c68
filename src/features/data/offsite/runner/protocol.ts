import { type Static, Type } from 'typebox';
import type { ChunkId } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { Bytes, ChunkIdSchema, Closed, DataSetIdSchema, Str, Whole } from '#model/record-schemas.ts';
import type { StoreConnection } from '#model/store-location.ts';
import { ExportedTask } from '#features/data/export/schemas.ts';
import type { Outcome } from '../core/commands.ts';
import { type Failure, OFFSITE_LIMITS, type RunRequest, type Snapshot, type TargetSettings } from '../model.ts';
import type { RunProgress } from '../schemas.ts';

// The messages between the agent and a runner, over Node's IPC channel. The job travels here because it contains secrets.

interface CommonJob {
  readonly connection: StoreConnection;
  readonly settings: TargetSettings;
  readonly clusterId: string;
  /** The machine's allow-list. */
  readonly allow: readonly string[];
}

export interface RunJob extends CommonJob, Omit<RunRequest, 'sealed'> {
  readonly recoveryKey: string;
  readonly dataDir: string;
  readonly mayDelete: boolean;
  readonly isDamaged: boolean;
  /** The times of the newest recorded snapshot, and of the newest complete one. */
  readonly newestAt: number | undefined;
  readonly completeAt: number | undefined;
}

export interface TestJob extends CommonJob {
  readonly kind: 'test';
  readonly recoveryKey: string | undefined;
  readonly dataKeys: readonly Uint8Array[];
  readonly adopt: boolean;
  /** `add` writes a header if there is none, `update` needs one, and `dry-run` does neither. */
  readonly purpose: 'add' | 'update' | 'dry-run';
}

/** Its runner answers questions until it is ended. */
export interface ReadJob extends CommonJob {
  readonly kind: 'read';
  readonly recoveryKey: string;
}

export const CHUNKS_PER_QUESTION = 8;
/** Asks for the snapshots of a data set, for chunks, or for a stack as of a time. */
export const Question = Type.Union([
  DataSetIdSchema,
  Type.Array(ChunkIdSchema, { maxItems: CHUNKS_PER_QUESTION }),
  Closed({ stack: Str(63), atMs: Whole() }),
]);
export type Question = Static<typeof Question>;
/** Only another cluster's snapshot has `dataKeys`. */
export const StoredSnapshot = Closed({ at: Whole(), root: ChunkIdSchema, dataKeys: Type.Optional(Type.Array(Bytes)) });
export type StoredSnapshot = Static<typeof StoredSnapshot>;

/** A stack's tasks in one snapshot, with the records of the secrets and configs that they use. */
export const StoredStack = Closed({
  ...Type.Omit(StoredSnapshot, ['root']).properties,
  tasks: Type.Array(ExportedTask),
  records: Type.Array(Closed({ key: Str(1024), value: Type.String() })),
});
export type StoredStack = Static<typeof StoredStack>;

export type Job = RunJob | TestJob | ReadJob;
export type Tested = { readonly kind: 'tested'; readonly isNew: boolean; readonly snapshots: number };

/** The agent answers a call only if the run is still this runner's. Otherwise it ends the runner. */
export type Call =
  | { readonly type: 'confirm' | 'prune' }
  | { readonly type: 'pin'; readonly part: number; readonly roots: readonly ChunkId[] }
  | { readonly type: 'snapshot'; readonly snapshot: Snapshot };

/** The agent, as a runner sees it. */
export interface Agent {
  /** Never settles if the run is no longer this runner's. */
  call(call: Call): Promise<void>;
  /** A runner that does not advance for long is ended. */
  advance(progress?: Partial<RunProgress>): void;
}

/** Answers the agent's questions, one at a time. Rejects with the first failure. */
export type Serve = (answer: (question: Question) => Promise<unknown>) => Promise<never>;

export type FromRunner =
  | { readonly progress: RunProgress }
  | { readonly call: Call; readonly id: number }
  | { readonly answer: unknown; readonly id: number }
  | { readonly outcome: Outcome | Tested };

export type ToRunner =
  { readonly job: Job } | { readonly answered: number } | { readonly question: Question; readonly id: number };

/** A cut may split a surrogate pair, which the log's encoding would not preserve. */
export const clip = (text: string, length: number = OFFSITE_LIMITS.textLength): string =>
  text.slice(0, length).toWellFormed();

export function failureOf(error: unknown): Failure {
  const { code, message, hint } = toTaskOrgError(error);
  return { code, message: clip(message, 800), ...(hint !== undefined && { hint: clip(hint) }) };
}

/** A runner is stopped by a kill, which every step must survive anyway. */
export const NEVER = new AbortController().signal;
