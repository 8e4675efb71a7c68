import type { LocalStamp } from '#core/backup/start.ts';
import { dependentsOf } from '#core/state/groups.ts';
import { newestBackup, partsOfDataSet } from '#model/backups.ts';
import { sameGeneration } from '#model/generation.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { backUp } from './back-up.ts';
import type { BackupContext } from './context.ts';
import { allStamps, dataOf } from './volume-context.ts';

// A replica that exits soon after each start, such as a periodic script or a crashing server, never runs until its next backup is
// due. Its data is backed up while it waits to be restarted. The restart takes the data set's lock, which cancels such a backup.

export async function backUpBetweenRuns(ctx: BackupContext, signal: AbortSignal): Promise<void> {
  const { peer, locks, log } = ctx;
  if (!peer.replicas().some(({ state }) => state === 'backoff')) return;
  for (const found of await allStamps(ctx)) {
    signal.throwIfAborted();
    if (!isDue(ctx, found)) continue;
    await locks
      .run(found.set, signal, async (s) => {
        const data = dataOf(ctx, found.set);
        const stamp = await data.local.stamp(found.set);
        if (stamp !== undefined && isDue(ctx, stamp)) await backUp(data, stamp, undefined, s);
      })
      .catch((error: unknown) => log.debug({ set: found.set, error: String(error) }, 'backup between runs postponed'));
  }
}

function isDue({ peer, clock }: BackupContext, stamp: LocalStamp): boolean {
  const state = peer.state();
  const spec = state.tasks.get(stamp.taskId)?.spec;
  if (spec?.backup === undefined || isOffsiteOnly(spec) || stamp.partial === true) return false;
  if (stamp.settled && stamp.parent === stamp.root) return false;
  // Its dependents still write to the volumes, and a container's layer moves when the engine removes the container.
  if (dependentsOf(state, spec.name).length > 0 || stamp.parts.some(({ name }) => name === 'layer')) return false;
  const newest = newestBackup(state.dataSets.get(stamp.set));
  if (newest !== undefined && Math.abs(clock.wall() - newest.at) < spec.backup.everyMs) return false;
  const { slot } = partsOfDataSet(stamp.set);
  const [replica, ...others] = peer.replicas().filter((c) => c.taskId === stamp.taskId && c.slot === slot);
  if (replica?.state !== 'backoff' || others.length > 0) return false;
  return replica.restarts > 0 && sameGeneration(replica.generation, stamp.generation);
}
