import { GEOMETRY, type Period, type Range, marksSince } from '../core/messages.ts';
import type { Writes } from './control.ts';
import type { MountedVolume } from './mounted-volume.ts';
import { FORGETS_WRITES } from './planted-defects.ts';
import type { PrimaryRunner } from './primary-runner.ts';

// Tells a backup which parts of the device have been written since an earlier one.

/** After a checkpoint, the first write to each extent waits for its mark. So frequent backups share one. */
const MIN_CHECKPOINT_MS = 10_000;

const checkpointAt = new WeakMap<PrimaryRunner, number>();

export function writtenSince(volume: Pick<MountedVolume, 'id' | 'runner'>, since: Period | undefined): Writes {
  const runner = volume.runner as PrimaryRunner;
  const { state } = runner;
  const isDue = performance.now() - (checkpointAt.get(runner) ?? -MIN_CHECKPOINT_MS) >= MIN_CHECKPOINT_MS;
  // Otherwise the writes of up to half a minute before the backup would count as later ones. It need not have ended.
  if (isDue && state.checkpointAt !== undefined && state.write === undefined) {
    checkpointAt.set(runner, performance.now());
    void runner.checkpoint();
  }
  const marks = since === undefined || FORGETS_WRITES ? [] : marksSince(state.marks, since);
  const written: Range[] = [];
  for (const [extent] of marks.sort(([a], [b]) => a - b)) {
    const [offset, last] = [extent * GEOMETRY.extentBytes, written.at(-1)];
    const joined = last !== undefined && last.offset + last.length === offset ? written.pop() : undefined;
    written.push({ offset: joined?.offset ?? offset, length: (joined?.length ?? 0) + GEOMETRY.extentBytes });
  }
  return { id: volume.id, period: state.writePeriod, written };
}
