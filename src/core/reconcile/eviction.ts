import { reserved } from '#model/reservations.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ReconcileState } from './reconcile-state.ts';
import { mayRun, type Replica } from './replica.ts';

// Delays starts on this machine until evicted replicas have stopped. The records reassign their resources at once.

const takesRoom = (spec: TaskSpec): boolean => reserved(spec).cpus + reserved(spec).memoryBytes + spec.gpus > 0;

/** A replica that a restarted agent found has no spec, so it is assumed to use resources. */
const isLeaving = (replica: Replica): boolean =>
  replica.desired === undefined &&
  mayRun(replica) &&
  (replica.spec === undefined || replica.isMeasured || takesRoom(replica.spec));

/** Why a replica waits for evicted ones, or ''. Other new replicas wait too: they may share the freed resources. */
export function waitsForRoom(ctx: ReconcileState, replica: Replica): string {
  if (ctx.evicting.length === 0 || replica.desired === undefined || replica.startedAt !== null) return '';
  const mustWait =
    replica.desired.evicts ||
    (takesRoom(replica.desired.spec) && ctx.evicting.some((one) => one.phase === 'waiting' && one.startedAt === null));
  const leaving = mustWait ? [...ctx.replicas.values()].find(isLeaving) : undefined;
  return leaving ? `waits until ${leaving.spec?.name ?? 'an evicted replica'} has stopped and made room` : '';
}
