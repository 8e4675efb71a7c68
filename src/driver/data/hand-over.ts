import { isToHandOver, owedHere, type OwedSlot } from '../../core/backup/hand-over.ts';
import { epochIdOf } from '../../core/state/epoch-id.ts';
import type { TakenBackup } from '../../model/backups.ts';
import type { Command } from '../../model/commands.ts';
import { backUp, commit } from './back-up.ts';
import { isInUse } from './leftovers.ts';
import type { DataRoom } from './room.ts';

// The end of a planned move on the machine that is left. The rule is in `core/backup/hand-over.ts`.

/** The caller holds the data set's lock, and knows that no copy of it runs here. Throws when it is not known to be recorded. */
export async function handOver(room: DataRoom, { set, task, slot }: OwedSlot, signal: AbortSignal): Promise<void> {
  const { peer, clock } = room;
  const { generation } = slot;
  let isReleased = false;
  const release = (backup?: TakenBackup): Command => {
    isReleased = true;
    const key = { taskId: task.id, slot: slot.slot, generation };
    const reason = 'all that it wrote is backed up';
    return { type: 'slot.release', by: peer.self, at: clock.wall(), ...key, reason, ...(backup && { backup }) };
  };
  const stamp = await room.local.stamp(set);
  if (stamp !== undefined && isToHandOver(peer.state(), task, slot, stamp)) {
    const epochId = epochIdOf(peer.state().cluster, generation.epoch);
    await backUp(room, { ...stamp, taskId: task.id, generation, epochId }, undefined, signal, release);
  }
  // Nothing was written since the newest backup.
  if (!isReleased) await commit(room, `the hand-over of ${set}`, release());
}

/** Those that the stop of a copy did not hand over: it failed, the agent died, or no copy had begun. */
export async function handOverOwed(room: DataRoom, signal: AbortSignal): Promise<void> {
  const { peer, locks, log } = room;
  for (const key of [...peer.state().closedSlots.values()]) {
    const set = owedHere(peer, key)?.set;
    if (set === undefined) continue;
    await locks
      .run(set, signal, async (s) => {
        const owed = owedHere(peer, key);
        // A runtime that does not answer may run a copy that nobody here knows of.
        const isKnown = owed !== undefined && peer.facts().get(peer.self)?.runtimes.includes(owed.task.spec.runtime);
        if (isKnown && !isInUse(room, { set, taskId: key.taskId })) await handOver(room, owed, s);
      })
      .catch((error: unknown) =>
        log.warn({ set, error: String(error) }, 'a task cannot leave this machine until its last backup succeeds'),
      );
  }
}
