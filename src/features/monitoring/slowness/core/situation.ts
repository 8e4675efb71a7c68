import type { NodeId } from '#model/ids.ts';
import type { Decision } from '#model/records.ts';
import type { Finding, Readings } from '#model/slowness.ts';
import type { TaskSpec } from '#model/task-spec.ts';

export interface Machine {
  readonly id: NodeId;
  readonly name: string;
  readonly cpuPercent: number;
  readonly memoryPercent: number;
  /** It is up and active, and the task's data may be there. */
  readonly mayHoldCopy: boolean;
}

export type Limit = 'cpus' | 'memoryBytes';

/** What is known about one replica. The functions say which commands the cluster would accept. */
export interface Situation {
  readonly spec: Pick<TaskSpec, 'name' | Limit>;
  /** The task whose backup policy and volumes it uses: itself, or its group's owner. */
  readonly owner: { readonly name: string; readonly backupEveryMs: number | undefined; readonly isReplicated: boolean };
  readonly slot: number;
  readonly machine: Machine;
  readonly others: readonly Machine[];
  /** Undefined if its machine does not answer. */
  readonly readings: Readings | undefined;
  /** Of this replica, oldest first. */
  readonly history: readonly Pick<Decision, 'what' | 'at'>[];
  readonly now: number;
  mayMoveTo(node: NodeId): boolean;
  maySet(limit: Limit, value: number): boolean;
}

export type Advice = Pick<Finding, 'remedy' | 'next'>;
export type Cause = Omit<Finding, 'slot'>;

/** From this usage, a machine's CPUs or memory count as used up. */
export const BUSY_PERCENT = 85;
/** Each try is a placement of the whole machine's tasks. */
const MAX_TRIES = 4;

/** `0.3 ms`, `42 ms`, `1.5 s`, `48 s`, `5 min`. */
export function span(ms: number): string {
  const rounded = (value: number): number => Number(value.toFixed(value < 10 ? 1 : 0));
  if (ms < 1000) return `${rounded(ms)} ms`;
  return ms < 120_000 ? `${rounded(ms / 1000)} s` : `${rounded(ms / 60_000)} min`;
}

export const times = (count: number): string => (count === 1 ? 'once' : `${count} times`);

/** The command that moves the replica to the first of `candidates` that would take it. */
export function moveCommand({ spec, slot, mayMoveTo }: Situation, candidates: readonly Machine[]): string | undefined {
  const target = candidates.slice(0, MAX_TRIES).find(({ id }) => mayMoveTo(id));
  return target && `task-org migrate ${spec.name}${slot > 0 ? ` --slot ${slot}` : ''} --to ${target.name}`;
}
