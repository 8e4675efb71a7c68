import { dataSetOf } from '../../model/backups.ts';
import { isAffected } from '../../model/machine-faults.ts';
import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import { activeVolume } from '../state/replicated-volumes.ts';
import { closeCause } from '../state/causes.ts';
import type { MasterContext } from './types.ts';

// How long the hand-over of a machine that cannot run a slot is awaited, and what follows without one. Progress extends that time.

/** Longer than a machine takes to give up a replica's last backup. */
export const LEAVING_MS = 180_000;
/** A few attempts. */
const FULL_DISK_MS = 60_000;
/** Another copy has every acknowledged write, so the hand-over only spares it a check of the file system. */
const REPLICATED_MS = 10_000;

export interface EvacuationLimit {
  readonly leftMs: number;
  /**
   * `fail-over`: as after the machine's death; what it holds becomes a branch. `resume`: the task starts there again. That is for a
   * full disk, whose data is intact and may well be too large for the others.
   */
  readonly outcome: 'fail-over' | 'resume';
}

/** Undefined unless the slot is being evacuated. */
export function evacuationLimit(
  { state, facts, wall }: Pick<MasterContext, 'state' | 'facts' | 'wall'>,
  { spec }: TaskRecord,
  record: SlotRecord,
): EvacuationLimit | undefined {
  const { slot, state: held } = record;
  if (held.kind !== 'closed' || !held.evacuate) return undefined;
  const after = (ms: number): number => held.at + spec.stopGraceMs + ms - wall;
  const hasOtherCopy = activeVolume(state, dataSetOf(spec.name, slot))?.inSync.some((node) => node !== held.node);
  if (hasOtherCopy && (held.move?.diskError || isAffected(facts.get(held.node), 'storage')))
    return { leftMs: after(REPLICATED_MS), outcome: 'fail-over' };
  const cause = closeCause(state, record);
  return cause?.kind === 'fault' && cause.fault === 'disk-full'
    ? { leftMs: after(FULL_DISK_MS), outcome: 'resume' }
    : { leftMs: after(LEAVING_MS), outcome: 'fail-over' };
}
