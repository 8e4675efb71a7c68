import type { BackupRecord } from '../../../model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '../../../model/errors.ts';
import type { NodeId } from '../../../model/ids.ts';
import { isActive } from '../../../model/records.ts';
import type { ApiContext } from '../../../services/api/context.ts';
import { isThere } from '../../../services/api/task-data.ts';
import { findBackup, findSlot } from '../../../services/api/views-data.ts';
import type { BlobService } from '../../../storage/blobs/types.ts';
import type { Content } from '../../../storage/transfer/chunk-exchange.ts';
import { backUpSlot, checkNewest, importIntoSlot } from '../../backup/service.ts';
import { stopWavesKeepingEnded } from '../../compose/service.ts';
import type { RestorePlan, RestoreRequest } from '../schemas.ts';
import { changesAnything, nestedIn } from '../text.ts';
import { findPlace, mountPointsOf, usersOf } from './places.ts';
import type { Snapshots } from './snapshots.ts';

/** The longest time for the new index, during which the tasks are stopped. */
const STAGE_MS = 10 * 60_000;

export interface FilesContext extends ApiContext {
  readonly snapshots: Snapshots;
  readonly blobs: Pick<BlobService, 'push'>;
}

/** The new backup consists of the present one's chunks and these, so it is complete on each of its holders that accepts them. */
async function sendToHolders(
  ctx: FilesContext,
  { holders }: BackupRecord,
  contents: readonly Content[],
  signal: AbortSignal,
): Promise<NodeId[]> {
  let reason = 'none is up';
  const send = async (holder: NodeId): Promise<NodeId[]> => {
    try {
      for (const content of holder === ctx.self ? [] : contents) await ctx.blobs.push(content, holder, signal);
      return [holder];
    } catch (error) {
      reason = toTaskOrgError(error).message;
      return [];
    }
  };
  const reached = (await Promise.all(holders.filter(isThere(ctx.driver.peer)).map(send))).flat();
  if (reached.length > 0) return reached;
  throw new TaskOrgError(
    'refused',
    `nothing was changed: no machine with the present backup took the files: ${reason}`,
  );
}

/** Puts one file or folder of a snapshot back. `signal` cancels it only until the tasks are stopped. */
export async function restorePath(
  ctx: FilesContext,
  volume: string,
  request: RestoreRequest,
  signal: AbortSignal,
): Promise<RestorePlan> {
  const { snapshots } = ctx;
  const { peer } = ctx.driver;
  const { slot, path } = findPlace(peer, volume, request.path);
  const { id: set, task } = slot;
  if (task === undefined)
    throw new TaskOrgError('refused', `the task of ${set} was removed`, {
      hint: 'deploy it again, or download the files',
    });
  const query = { path, deletes: request.delete };
  const source = await snapshots.find(slot, request.backup, signal);
  const newest = (): BackupRecord => findBackup(findSlot(peer, set), undefined);
  const saved = isActive(task) ? backUpSlot(ctx, slot, {}).then(() => undefined) : checkNewest(ctx, slot);
  const unsaved = await saved.catch((error: unknown) => toTaskOrgError(error).message);
  const warnings = unsaved ? [`files that changed since the newest backup may be replaced too: ${unsaved}`] : [];
  let plan = await snapshots.call('plan', [snapshots.of(slot, newest()), source], query, signal);
  const restarts = usersOf(peer, slot)
    .filter(isActive)
    .map(({ spec }) => spec.name);
  const nested = nestedIn(path, mountPointsOf(peer, slot)).map(({ at }) => at);
  const isPresent = !changesAnything(plan) && !unsaved;
  if (request.dryRun || isPresent) return { set, ...plan, restarts, nested, warnings };
  const root = await snapshots.call('extract', [source], query, signal);
  await sendToHolders(ctx, newest(), [root], signal);
  signal.throwIfAborted();
  const done = await importIntoSlot(ctx, task, slot.slot, {
    readsData: true,
    restore: { what: `restore of files in ${set}`, stop: stopWavesKeepingEnded([task]) },
    stage: async () => {
      const [present, at, timeout] = [newest(), ctx.clock.wall(), AbortSignal.timeout(STAGE_MS)];
      const both = [snapshots.of(slot, present), snapshots.of(slot, { root, at, holders: [] })];
      plan = await snapshots.call('plan', both, query, timeout);
      const { chunks, ...grafted } = await snapshots.call('graft', both, query, timeout);
      const holders = await sendToHolders(ctx, present, [root, chunks], timeout);
      const origin = { at, source: ctx.self, generation: present.generation, sequence: 1, parent: present.root };
      return {
        ...grafted,
        ...origin,
        holders,
        newBytes: 0,
        isAddition: plan.counts.changed + plan.counts.removed === 0,
      };
    },
  });
  return { set, ...plan, restarts, nested, warnings: [], ...done };
}
