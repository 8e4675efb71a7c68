import type { MoveCause } from '#model/cause.ts';
import type { TaskRecord } from '#model/records.ts';
import { hostsOf } from '#model/task-mounts.ts';
import { refusesClients } from '../state/closed-stacks.ts';
import { isShuttingDown } from '../state/shutdown.ts';
import { taskNamed } from '../state/task-named.ts';
import type { ClusterState } from '../state/types.ts';

// Which starts do not wait behind the others, because a working replica was stopped for them.

/**
 * `immediate`: it takes no turn, since such stops come one task or stack at a time. `evacuated`: all tasks leave a live machine
 * together, so they wait for each other, but for no other start.
 */
export type Precedence = 'immediate' | 'evacuated';

/** A task that was down for longer is started like a new one. */
const LONGEST_INTERRUPTION_MS = 10 * 60_000;

const AFTER_MOVE: Partial<Record<MoveCause['kind'], Precedence>> = {
  operator: 'immediate',
  drain: 'immediate',
  fault: 'evacuated',
};

/** The precedence of the first start under the slot's present assignment. A failover has none. */
export function precedenceOf(state: ClusterState, task: TaskRecord, slot: number): Precedence | undefined {
  if (refusesClients(state, task.spec)) return 'immediate';
  const [host] = hostsOf(task.spec).flatMap((name) => taskNamed(state, name) ?? []);
  return ownPrecedence(state, task, slot) ?? (host && ownPrecedence(state, host, 0));
}

function ownPrecedence(state: ClusterState, { decisions }: TaskRecord, slot: number): Precedence | undefined {
  const [assigned, earlier] = decisions.filter((one) => one.slot === slot && one.what === 'assigned').reverse();
  if (assigned === undefined) return undefined;
  const { cause } = assigned;
  if (cause?.kind === 'drain' && earlier?.node && isShuttingDown(state, earlier.node)) return 'evacuated';
  if (cause !== undefined) return AFTER_MOVE[cause.kind];
  const end = decisions.findLast(
    ({ what, index }) => (what === 'stopped' || what === 'failed') && index < assigned.index,
  );
  if (end === undefined || end.index < (earlier?.index ?? 0)) return undefined;
  return assigned.at - end.at <= LONGEST_INTERRUPTION_MS ? 'immediate' : undefined;
}
