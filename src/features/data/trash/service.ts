import { Type } from 'typebox';
import { adoptions } from '#core/state/adoptions.ts';
import { dropTrash, TRASH_LIMITS, type Trashed, TrashId, trashContents } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import { newestBackup, partsOfDataSet, snapshotsOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, proposeCommand, untilApplied } from '#services/api/context.ts';
import { removeWithData, trashRefAt } from '#services/api/move-to-trash.ts';
import { fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { ChangeView, itemsOf } from '#services/api/schemas.ts';
import type { TrashRef } from '#services/api/schemas-trash.ts';
import { isPartOf } from '#services/api/find-task.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { presentRevision } from '#features/applications/compose/core.ts';
import { dataOwnersOf } from '#features/applications/compose/model.ts';
import { takeDown } from '#features/applications/compose/service.ts';
import { hasSecret } from '#features/applications/secrets/model.ts';
import { liveRecords } from '#features/data/project-volumes/core.ts';
import { isLiveSeed } from '#features/data/project-volumes/document.ts';
import {
  findTrashed,
  notInTrash,
  ownSets,
  recallBackup,
  restoreFromTrash,
  restoreRefusal,
  successorsOf,
  takenSets,
} from './core/restore.ts';
import { TrashRestore, TrashView } from './schemas.ts';

const params = Type.Object({ id: TrashId });
const BackupId = Type.String({ pattern: '^[a-z0-9]{6,128}$', description: 'the id of a backup, or its start or end' });

export const createTrashService = (): FeatureService => ({ routes: trashRoutes });

function trashRoutes(app: Routes, api: ApiContext): void {
  const { peer } = api.driver;
  app.get(
    '/trash',
    route('viewer', 'List what was deleted and can be restored, newest first', itemsOf(TrashView), {
      querystring: fields({ backup: Type.Optional(BackupId) }),
    }),
    ({ query: { backup } }) => ({
      items: trashContents(peer.state())
        .filter((entry) => backup === undefined || findBackup(entry, backup) !== undefined)
        .map((entry) => viewTrash(peer.state(), entry))
        .reverse(),
    }),
  );
  app.post(
    '/trash/:id/restore',
    route('operator', 'Bring an entry back; whatever has its name now goes to the trash', TrashRestore, {
      params,
      querystring: fields({ dryRun: flag('only check it, and say what it would replace') }),
    }),
    ({ params: { id }, query }) => restoreTrashEntry(api, id, query.dryRun === true),
  );
  app.post(
    '/trash/:id/backups/:backup',
    route('operator', 'Make one backup in the trash a branch of the present data of that name', ChangeView, {
      params: Type.Object({ ...params.properties, backup: BackupId }),
    }),
    async ({ params: { id, backup } }) => {
      const found = findBackup(await expectTrashed(api, id), backup);
      if (found === undefined) throw new TaskOrgError('not_found', `entry ${id} of the trash has no backup ${backup}`);
      const change = await proposeCommand(api, `backup ${backup}`, recallBackup, { id, ...found });
      await untilApplied(api, change.index);
      return change;
    },
  );
  app.delete(
    '/trash/:id',
    route('operator', 'Delete an entry of the trash for good', ChangeView, { params }),
    async ({ params: { id } }) => {
      const { name } = await expectTrashed(api, id);
      const change = await proposeCommand(api, `deleting ${name}`, dropTrash, { ids: [id], cause: 'emptied' });
      await untilApplied(api, change.index);
      return change;
    },
  );
}

async function expectTrashed({ driver }: ApiContext, id: string): Promise<Trashed> {
  await driver.readCurrent();
  const entry = findTrashed(driver.peer.state(), id);
  if (entry !== undefined) return entry;
  throw new TaskOrgError('not_found', notInTrash(id).reason, { hint: 'task-org restore --trash lists the trash' });
}

const dataOf = (entry: Trashed) => ownSets(entry).flatMap((id) => entry.sets.get(id) ?? []);

const findBackup = (entry: Trashed, id: string) =>
  dataOf(entry).flatMap((set) =>
    snapshotsOf(set).flatMap(({ root }) => (isPartOf(id, root) ? { set: set.id, root } : [])),
  )[0];

function viewTrash({ events }: ClusterState, entry: Trashed): TrashView {
  const { id, kind, name, at, specs, volumes, records } = entry;
  const stack = kind === 'task' ? specs.get(name)?.stack : undefined;
  const adoption = records.get(`${adoptions.prefix}/${name}`) as ReturnType<typeof adoptions.get>;
  const hasLiveFolders =
    (adoption?.choices?.live?.length ?? 0) > 0 ||
    [...records.keys()].some((key) => key.startsWith(`${liveRecords.prefix}/`)) ||
    [...specs.values()].some((spec) => spec.volumes.some(({ seed }) => isLiveSeed(seed)));
  return {
    ...{ id, kind, name, at, expiresAt: at + TRASH_LIMITS.keepMs, tasks: [...specs.keys()], dataSets: ownSets(entry) },
    backups: dataOf(entry).flatMap(snapshotsOf).length,
    sizeBytes: dataOf(entry).reduce((bytes, set) => bytes + (newestBackup(set)?.sizeBytes ?? 0), 0),
    replicatedVolumes: volumes.size,
    unsaved: entry.unsaved ?? [],
    hasLiveFolders,
    ...(stack !== undefined && { stack }),
    isSuperseded: events.some(
      ({ type, subject, index }) => type === 'trash.restored' && subject === name && index >= Number(id),
    ),
    isPartial: entry.isPartial === true,
  };
}

export async function restoreTrashEntry(api: ApiContext, id: string, isDryRun: boolean): Promise<TrashRestore> {
  const entry = await expectTrashed(api, id);
  const state = api.driver.peer.state();
  const { kind, name } = entry;
  const refusal = restoreRefusal(state, entry);
  if (refusal !== undefined) throw new TaskOrgError('refused', `${name} cannot be restored: ${refusal.reason}`);
  const tasks = successorsOf(state, entry).map(({ spec }) => spec.name);
  // A stack that is down still has its files, and may have data.
  const isWholeStack = kind === 'stack' && !entry.isPartial && presentRevision(state, name) > 0;
  const removed = [
    ...takenSets(state, entry).map((set) => partsOfDataSet(set).taskName),
    ...(isWholeStack ? dataOwnersOf(state, name) : []),
    ...((kind === 'secret' || kind === 'config') && hasSecret(state, kind, name) ? [name] : []),
  ];
  const plan = { entry: viewTrash(state, entry), replaces: [...new Set([...tasks, ...removed])] };
  if (isDryRun) return plan;
  const hasSuccessor = tasks.length > 0 || isWholeStack;
  const replaced = hasSuccessor ? await removeSuccessor(api, entry) : {};
  const { index } = await proposeCommand(api, `the restore of ${name}`, restoreFromTrash, { id });
  await untilApplied(api, index);
  const trash = replaced.trash ?? trashRefAt(api, index);
  return { ...plan, ...(trash && { trash }), ...(replaced.warnings?.length && { warnings: replaced.warnings }) };
}

/** If the restore is interrupted after this, both are in the trash. */
async function removeSuccessor(
  api: ApiContext,
  entry: Trashed,
): Promise<{ readonly trash?: TrashRef | undefined; readonly warnings?: string[] | undefined }> {
  const state = api.driver.peer.state();
  const [oldest, ...others] = trashContents(state);
  if (oldest?.id === entry.id && others.length + 1 >= TRASH_LIMITS.entries)
    throw new TaskOrgError('refused', 'the trash is full, and this entry would give way to the one that it replaces', {
      hint: 'delete another entry first, with task-org df --empty-trash NAME',
    });
  const [task] = successorsOf(state, entry);
  if (entry.kind === 'task') return task === undefined ? {} : await removeWithData(api, task);
  const onlyOwnData = async () => ({ deleted: ownSets(entry).map((set) => ({ set })), kept: [], warnings: [] });
  const { trash, warnings } = await takeDown(api, entry.name, entry.isPartial ? onlyOwnData : true);
  return { trash: trash?.[0], warnings };
}
