import { isAffected } from '#model/machine-faults.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { stopTimeMs } from '#model/task-hooks.ts';
import { closeCause } from '../state/causes.ts';
import { dataLocation } from '../state/data-location.ts';
import type { MasterContext } from './types.ts';

// A slot is evacuated when its machine is alive but cannot run it. This limits how long the master waits for the
// hand-over (the final backup and release), and defines what happens without one. Progress extends the limit.

/** Longer than a machine keeps trying to take a replica's final backup. */
export const LEAVING_MS = 180_000;
/** Allows a few attempts at the final backup. */
const FULL_DISK_MS = 60_000;
/** Another copy has every acknowledged write, so the hand-over only spares it a check of the file system. */
const REPLICATED_MS = 10_000;

export interface EvacuationLimit {
  readonly leftMs: number;
  /**
   * `fail-over`: continue elsewhere as if the machine had died; its unsaved data becomes a branch. `resume`: restart on
   * the same machine. Used for a full disk, whose data is intact and may be too large for the others.
   */
  readonly outcome: 'fail-over' | 'resume';
}

/** Undefined unless the slot is being evacuated. */
export function evacuationLimit(
  { state, facts, wall }: Pick<MasterContext, 'state' | 'facts' | 'wall'>,
  task: TaskRecord,
  slot: SlotRecord,
): EvacuationLimit | undefined {
  const slotState = slot.state;
  if (slotState.kind !== 'closed' || !slotState.evacuate) return undefined;
  const after = (ms: number): number => slotState.at + stopTimeMs(task.spec) + ms - wall;
  const data = dataLocation(state, task, slot);
  const hasOtherCopy =
    data.kind === 'replicated' && !data.isShared && data.inSync.some((node) => node !== slotState.node);
  if (hasOtherCopy && (slotState.move?.diskError || isAffected(facts.get(slotState.node), 'storage')))
    return { leftMs: after(REPLICATED_MS), outcome: 'fail-over' };
  const cause = closeCause(state, slot);
  return cause?.kind === 'fault' && cause.fault === 'disk-full'
    ? { leftMs: after(FULL_DISK_MS), outcome: 'resume' }
    : { leftMs: after(LEAVING_MS), outcome: 'fail-over' };
}
