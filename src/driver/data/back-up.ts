import { DEFAULT_COPIES } from '../../core/backup/outlook.ts';
import type { LocalStamp } from '../../core/backup/start.ts';
import { type BackupRecord, backupOf, newestBackup, partsOfDataSet, type TakenBackup } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { type Generation, sameGeneration } from '../../model/generation.ts';
import { unlessAborted } from '../../model/unless-aborted.ts';
import type { DataRoom } from './room.ts';
import { takeSnapshot, type Writer } from './snapshots.ts';
import { spreadSnapshot } from './spread.ts';

/**
 * Snapshot, spread, record: in this order, so that a record never names chunks that nobody has. Resolves with the newest backup,
 * which is the one before when nothing has changed. `generation`: as it is recorded now, where the copy bears another name.
 */
export async function backUp(
  room: DataRoom,
  found: LocalStamp,
  writer: (Writer & { readonly generation: Generation }) | undefined,
  signal: AbortSignal,
): Promise<BackupRecord> {
  const { peer, clock, log } = room;
  const { set } = found;
  // The last snapshot may have been recorded though nobody heard the answer; its record may be on its way even now.
  const heard = (): LocalStamp =>
    found.root !== null && backupOf(peer.state().dataSets.get(set), found.root) !== undefined
      ? { ...found, parent: found.root }
      : found;
  // What is written from now on may not be in it.
  const at = clock.wall();
  const begunAt = clock.mono();
  const taken = await takeSnapshot(room, heard(), writer, signal);
  const takenAt = clock.mono();
  const settled = writer === undefined;
  const remember = (): Promise<void> =>
    room.local.write({ ...stamp, root: taken.root, parent: taken.root, settled, recorded: true });
  const stamp = heard();
  const before = newestBackup(peer.state().dataSets.get(set));
  if (before?.root === taken.root) {
    if (stamp.parent !== taken.root || stamp.recorded !== true) await remember();
    return before;
  }
  const copies = writer?.policy.copies ?? peer.state().tasks.get(stamp.taskId)?.spec.backup?.copies ?? DEFAULT_COPIES;
  const holders = await spreadSnapshot(room, set, taken.root, copies, signal);
  const spreadAt = clock.mono();
  const generation = writer?.generation ?? stamp.generation;
  const backup = await record(room, heard(), { ...taken, generation, holders, at }, signal);
  const took = { snapshotMs: takenAt - begunAt, spreadMs: spreadAt - takenAt, recordMs: clock.mono() - spreadAt };
  const { sizeBytes, newBytes, sequence } = backup;
  log.debug({ set, sequence, sizeBytes, newBytes, ...took }, 'backup recorded');
  await remember();
  return backup;
}

async function record(
  room: DataRoom,
  { set, taskId, parent, epochId }: LocalStamp,
  taken: Omit<TakenBackup, 'sequence' | 'parent' | 'source'>,
  signal: AbortSignal,
): Promise<BackupRecord> {
  const { peer } = room;
  const by = peer.self;
  const newest = newestBackup(peer.state().dataSets.get(set));
  const { root, generation, files, sizeBytes, newBytes, holders, at } = taken;
  const sequence = newest !== undefined && sameGeneration(newest.generation, generation) ? newest.sequence + 1 : 1;
  const backup: TakenBackup = {
    root,
    generation,
    sequence,
    ...(epochId === '' ? {} : { epochId }),
    parent,
    at,
    source: by,
    holders,
    files,
    sizeBytes,
    newBytes,
  };
  const { slot } = partsOfDataSet(set);
  // A master that dies now never answers, and somebody may wait for this data. Should it be recorded all the same, the next backup sees it.
  const done = await unlessAborted(room.propose({ type: 'backup.commit', by, at, taskId, slot, set, backup }), signal);
  if (!done.ok)
    throw new TaskOrgError('no_quorum', `the backup of ${set} was not recorded: ${done.message}`, { retryable: true });
  if (!done.result.ok)
    throw new TaskOrgError(
      done.result.code === 'not_found' ? 'not_found' : 'refused',
      `the backup of ${set} was refused: ${done.result.reason}`,
      { retryable: true },
    );
  return backup;
}
