import type { SlotKey } from '../../../core/lease/types.ts';
import { whatIf } from '../../../core/master/what-if.ts';
import type { Peer } from '../../../core/peer/peer.ts';
import { dataSetOf } from '../../../model/backups.ts';
import { formatGeneration } from '../../../model/generation.ts';
import type { NodeId, TaskId } from '../../../model/ids.ts';
import { LIMITS } from '../../../model/limits.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { isExclusive } from '../../../model/task-spec.ts';
import type { Log } from '../../../ports/log.ts';
import { outlookOf } from '../../../services/api/task-data.ts';
import type { RemoteData } from './remote-data.ts';

// An exclusive slot whose machine has died stands still until its lease has run out. Meanwhile the master has its data laid out where it
// will go on, so that only the start is left to do then.

const hasToWait = (task: TaskRecord | undefined): boolean => task?.spec.backup !== undefined && isExclusive(task.spec);

export interface Prefetcher {
  /** Somebody died or is back, or this peer became the master. */
  look(): void;
}

export function createPrefetcher(deps: {
  readonly peer: Peer;
  readonly data: Pick<RemoteData, 'prefetchData'>;
  /** The slot is to go where its data is: that this costs a machine some time must not make another one the better choice. */
  readonly tell: (slot: SlotKey, node: NodeId | null) => void;
  readonly log: Log;
}): Prefetcher {
  const { peer, data, log, tell } = deps;
  /** Slots that were seen to, by names with their generations. */
  let seen = new Map<string, SlotKey>();
  /** One after another on each machine. */
  const queues = new Map<NodeId, Promise<void>>();

  /** Dead machines whose leases somebody waits for, with data. Most have none, and then nothing need be placed. */
  function lost(): NodeId[] {
    const members = peer.members();
    const { assignments, tasks } = peer.state();
    const waits = ({ taskId }: { readonly taskId: TaskId }): boolean => hasToWait(tasks.get(taskId));
    return [...assignments]
      .filter(([node, slots]) => members.get(node)?.status === 'dead' && [...slots.values()].some(waits))
      .map(([node]) => node);
  }

  function order({ id: taskId, spec }: TaskRecord, slot: number, to: NodeId): void {
    const set = dataSetOf(spec.name, slot);
    tell({ taskId, slot }, to);
    const before = queues.get(to) ?? Promise.resolve();
    const done = before
      .then(() => data.prefetchData(set, to, AbortSignal.timeout(LIMITS.dataWorkMs)))
      .then(() => log.info({ set, on: to }, 'data laid out while a lease runs out'))
      .catch((error: unknown) => {
        log.debug({ set, on: to, error: String(error) }, 'data is not laid out ahead of a lease');
        tell({ taskId, slot }, null);
      })
      .finally(() => {
        if (queues.get(to) === done) queues.delete(to);
      });
    queues.set(to, done);
  }

  function look(): void {
    if (peer.leader() !== peer.self) {
      seen = new Map();
      return;
    }
    const now = new Map<string, SlotKey>();
    const orders: (() => void)[] = [];
    for (const node of lost()) {
      for (const { task, slot, to, data: distance } of whatIf(outlookOf(peer), node).losses) {
        const generation = task.slots[slot]?.generation;
        if (generation === undefined || !hasToWait(task)) continue;
        const key = `${task.id}.${slot}.${formatGeneration(generation)}`;
        now.set(key, { taskId: task.id, slot });
        if (to !== null && distance !== 'only-there' && !seen.has(key)) orders.push(() => order(task, slot, to));
      }
    }
    for (const [key, slot] of seen) if (!now.has(key)) tell(slot, null);
    seen = now;
    for (const give of orders) give();
  }

  // What can run again at once goes first.
  return { look: () => void setImmediate(look) };
}
