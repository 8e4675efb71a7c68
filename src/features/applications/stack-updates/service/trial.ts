import type { TrialResult } from '#model/task-copy.ts';
import type { TaskSpec } from '#model/task-spec.ts';

/** Runs a stack's next version on a copy of its data. It removes the copy before it settles, also when `signal` aborts. */
export type TryUpdate = (trial: {
  readonly stack: string;
  /** The stack's whole set of specs after the update, with pins, as they would be stored. */
  readonly specs: readonly TaskSpec[];
  readonly waitTimeoutMs: number;
  onProgress(text: string): void;
  readonly signal: AbortSignal;
}) => Promise<TrialResult>;
