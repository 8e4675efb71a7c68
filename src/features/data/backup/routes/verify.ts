import { runsOn } from '#core/backup/recovery-estimate.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { checkFailure, type LiveCheck } from '#model/backup-checks.ts';
import type { DataSetRecord } from '#model/backups.ts';
import { inTask } from '#model/data-paths.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { mountPointsOf } from '#services/api/mount-points.ts';
import type { TrialView } from '#services/api/schemas-data.ts';
import { isThere } from '#services/api/task-data.ts';
import { named, nodeName } from '#services/api/views.ts';
import type { BackupApiContext } from './context.ts';

const NEVER = new AbortController().signal;

/** A trial restore on a holder, then a comparison on the machine that runs the replica. */
export async function verifySet(ctx: BackupApiContext, set: DataSetRecord): Promise<TrialView> {
  const { peer } = ctx.driver;
  const { root, by, at, sizeBytes, ms, error: restoreError } = await ctx.data.tryRestore(set, NEVER);
  const live = await compare(ctx, set);
  const error = restoreError || (typeof live === 'string' ? '' : checkFailure(live));
  const view = {
    set: set.id,
    backup: root,
    node: nodeName(peer, by),
    at,
    sizeBytes,
    ms,
    ok: error === '',
    error,
    restoreError,
  };
  if (typeof live === 'string') return { ...view, notCompared: live };
  return { ...view, live: { ...live, backup: live.root, node: nodeName(peer, live.by) } };
}

async function compare(ctx: BackupApiContext, set: DataSetRecord): Promise<LiveCheck | string> {
  const { peer } = ctx.driver;
  if (set.hostPath !== undefined) return 'a host path is not compared with its backup';
  const on = runsOn(peer.state(), set);
  if (on === null) return 'the replica is not running';
  const name = nodeName(peer, on);
  if (!isThere(peer)(on)) return `${name} is unreachable`;
  try {
    const check = await ctx.data.compareLive(set.id, on, NEVER);
    const points = mountPointsOf(peer.state(), ownerOf(peer.state(), set.id)?.task);
    return { ...check, examples: check.examples.map((one) => inTask(one, points)) };
  } catch (cause) {
    return `${name}: ${named(peer, toTaskOrgError(cause).message)}`;
  }
}
