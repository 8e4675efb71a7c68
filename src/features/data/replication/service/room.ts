import { stat } from 'node:fs/promises';
import { join } from 'node:path';
import { expectedBytes } from '#core/state/adoptions.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import { retry } from '#driver/retry.ts';
import type { DataSetId } from '#model/backups.ts';
import { roomFor } from '#core/space/ledger.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { withdrawCopy } from '../core/commands.ts';
import { copiesDir } from '../server/control.ts';
import { copyDir } from '../server/copy-layout.ts';
import type { ReplicationContext } from './context.ts';

// Whether this machine has room for a copy. The primary cannot tell, since it does not know how much of the copy is here already.

/** Well within the time for which the primary waits for the answer. */
const MAKE_ROOM_MS = 3_000;

/** The disk space that this machine's copy of a volume takes. */
export const allocatedBytes = async (dataDir: string, id: string): Promise<number> =>
  512 * ((await stat(join(copyDir(dataDir, id), 'image')).catch(ignoreEnoent))?.blocks ?? 0);

/** Why this machine declines a copy whose primary takes `sizeBytes`. A member keeps its copy until a write fails. */
export async function whyNoRoom(
  { dataDir, driver, mounter, declined, space, closing }: ReplicationContext,
  { set, id, sizeBytes = 0 }: { readonly set: DataSetId; readonly id: string; readonly sizeBytes?: number },
): Promise<string | undefined> {
  const state = driver.peer.state();
  const wantedBytes = Math.max(sizeBytes, expectedBytes(state, ownerOf(state, set)?.task.spec));
  const missingBytes = wantedBytes - (await allocatedBytes(dataDir, id));
  if (declined.has(set)) return 'it has given up its copy to make room for an eject';
  if (mounter.recordOf(set)?.inSync.includes(driver.peer.self) || missingBytes <= 0) return undefined;
  const dir = copiesDir(dataDir);
  // It goes on after the wait, and the primary asks again.
  const making = space.makeRoom({ use: 'copy', bytes: missingBytes, dir }, closing);
  await unlessAborted(making, AbortSignal.timeout(MAKE_ROOM_MS)).catch(() => {});
  const roomBytes = roomFor('copy', await space.ledger(dir));
  if (missingBytes <= roomBytes) return undefined;
  return roomBytes <= 0
    ? 'its disk is full'
    : `a copy needs ${formatBytes(missingBytes)} more, and its disk has room for ${formatBytes(roomBytes)}`;
}

/** Deletes this machine's copy while the primary runs elsewhere, and declines a new one until `signal` aborts. */
export async function giveUpCopy(ctx: ReplicationContext, set: DataSetId, signal: AbortSignal): Promise<void> {
  const { driver, link, mounter, declined } = ctx;
  const { self } = driver.peer;
  const dispensable = () => {
    const view = driver.clusterView();
    const volume = activeVolume(view.state, set);
    const { minCopies = 1 } = ownerOf(view.state, set)?.task.spec.replication ?? {};
    const others = volume?.inSync.filter((node) => node !== self && view.isAlive(node)) ?? [];
    if (volume && others.includes(volume.primary) && others.length >= minCopies && !volume.damage) return volume;
    throw new TaskOrgError('refused', `${set} cannot do without the copy on this machine`, {
      hint: 'it must run on another machine, with minCopies intact copies there; see task-org volume ls',
    });
  };
  signal.throwIfAborted();
  await driver.readCurrent();
  const { id } = dispensable();
  declined.add(set);
  signal.addEventListener('abort', () => declined.delete(set));
  // While the connection lasts, the primary would make this machine a member again.
  await link.call('seize', { id });
  // The commit names the revision, so it also proves that the record which was checked is the current one.
  const withdraw = async (): Promise<void> => {
    const { revision } = dispensable();
    const body = { set, id, revision, reason: 'an eject needs its space' };
    await mounter.commit(set, withdrawCopy, body, (now) => now?.revision !== revision);
  };
  await retry(withdraw, { attempts: 3, beforeRetry: () => driver.readCurrent() });
  await link.call('remove', { id });
}
