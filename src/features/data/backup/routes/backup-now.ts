import { pinCause } from '#core/state/apply-retention.ts';
import { hostPathsWithData, isBackupRefused } from '#core/state/host-path-data.ts';
import type { ChunkId, DataSetId } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { PinCause } from '#model/kept-backups.ts';
import { offsiteOnlyError } from '#model/offsite-only.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { type ApiContext, expectOk } from '#services/api/context.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { findSlot, type SlotData, viewBackups } from '#services/api/views-data.ts';
import { named, nodeName } from '#services/api/views.ts';
import { expectOwnData } from './own-data.ts';

const NEVER = new AbortController().signal;
/** With a short interval and a small `keep`, a backup can rotate away before it is pinned. */
const ATTEMPTS = 3;

export interface BackupNowOptions {
  readonly memory?: boolean;
  readonly pin?: boolean;
}

/** The slots with the host paths that they have data in. A slot that has only those is left out. */
export function withHostPaths({ driver: { peer } }: ApiContext, slots: readonly SlotData[]): SlotData[] {
  const state = peer.state();
  const all = slots.flatMap((one) => {
    const { task, slot } = one;
    if (task === undefined || isBackupRefused(state, task.spec)) return one;
    const paths = hostPathsWithData({ state, facts: peer.facts() }, task, task.slots.slice(slot, slot + 1))
      .filter(({ set }) => state.dataSets.has(set))
      .map(({ set }) => findSlot(peer, set));
    return paths.length > 0 && task.spec.backup === undefined ? paths : [one, ...paths];
  });
  return [...new Map(all.map((one) => [one.id, one])).values()];
}

/** Backs up a running slot. `warning` says why the backup, though taken, could not be pinned. */
export async function backUpSlot(
  ctx: ApiContext,
  slot: SlotData,
  options: BackupNowOptions,
): Promise<{ readonly backup: BackupView; readonly warning: string | undefined }> {
  const { peer } = ctx.driver;
  const node = runningOn(slot);
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const root = await ctx.data.backUpNow(slot.id, node, NEVER, options.memory).catch((cause: unknown) => {
      const { code, message, retryable, hint = `task-org ps -a; task-org node ls` } = toTaskOrgError(cause);
      const text = `backup of ${slot.id} on ${nodeName(peer, node)}: ${named(peer, message)}`;
      throw new TaskOrgError(code, text, { retryable, hint, cause });
    });
    const obstacle = options.pin ? await pinBackup(ctx, slot.id, root) : undefined;
    // Another machine committed the backup, and this peer's records may lag.
    await ctx.driver.readCurrent();
    const backup = viewBackups(peer, findSlot(peer, slot.id)).find((b) => b.id === root);
    const warning = obstacle && `the backup of ${slot.id} will expire like an automatic one: ${obstacle}`;
    if (backup !== undefined) return { backup, warning };
  }
  throw new TaskOrgError('busy', `each backup of ${slot.id} was replaced by a newer one at once`, {
    retryable: true,
    hint: 'raise --keep or --every with task-org backup policy',
  });
}

function runningOn({ id, set, task, slot }: SlotData): NodeId {
  if (set?.hostPath !== undefined) return set.hostPath.node;
  expectOwnData(task);
  if (task !== undefined && task.spec.backup === undefined)
    throw new TaskOrgError('refused', `task ${task.spec.name} has no backup`, {
      hint: `task-org backup policy ${task.spec.name} --every 10s`,
    });
  if (task !== undefined && isOffsiteOnly(task.spec)) throw offsiteOnlyError(task.spec.name);
  const state = task?.slots[slot]?.state;
  if (state?.kind === 'assigned') return state.node;
  throw new TaskOrgError('refused', `${id} does not run, so no new backup can be taken`, {
    hint: `task-org backup ls ${id}`,
  });
}

/** Resolves with the reason if the backup cannot be pinned. */
export async function pinBackup(
  ctx: ApiContext,
  set: DataSetId,
  root: ChunkId,
  cause?: PinCause,
): Promise<string | undefined> {
  const done = await ctx.driver.propose({
    type: 'backup.pin',
    by: ctx.self,
    at: ctx.clock.wall(),
    set,
    root,
    ...pinCause(ctx.driver.peer.state(), cause),
  });
  if (done.ok && !done.result.ok) return `${done.result.reason}; see task-org backup rm`;
  expectOk(done, `the backup of ${set} was taken, but not marked as manual`);
  return undefined;
}
