import { TaskOrgError } from '../../../model/errors.ts';
import { isActive } from '../../../model/records.ts';
import {
  graftOntoNewest,
  importIntoSlot,
  planOnNewest,
  refreshNewest,
  type WriterContext,
} from '../../backup/service.ts';
import { stopWavesKeepingEnded } from '../../compose/service.ts';
import type { RestorePlan, RestoreRequest } from '../schemas.ts';
import { changesAnything, nestedIn } from '../text.ts';
import { findPlace, mountPointsOf, usersOf } from './places.ts';
import type { Snapshots } from './snapshots.ts';

export interface FilesContext extends WriterContext {
  readonly snapshots: Snapshots;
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
  const unsaved = await refreshNewest(ctx, slot);
  let plan = await planOnNewest(ctx, slot, source, query, signal);
  const warnings = [...unsaved, ...plan.warnings];
  const restarts = usersOf(peer, slot)
    .filter(isActive)
    .map(({ spec }) => spec.name);
  const nested = nestedIn(path, mountPointsOf(peer, slot)).map(({ at }) => at);
  const isPresent = !changesAnything(plan) && unsaved.length === 0;
  if (request.dryRun || isPresent) return { set, ...plan, restarts, nested, warnings };
  const change = { ...query, root: await snapshots.call('extract', [source], query, signal) };
  await graftOntoNewest(ctx, slot, [change], signal);
  signal.throwIfAborted();
  const done = await importIntoSlot(ctx, task, slot.slot, {
    readsData: true,
    restore: { what: `restore of files in ${set}`, stop: stopWavesKeepingEnded([task]) },
    stage: async () => {
      const grafted = await graftOntoNewest(ctx, slot, [change]);
      plan = grafted.plan;
      return grafted;
    },
  });
  return { set, ...plan, restarts, nested, warnings: [], ...done };
}
