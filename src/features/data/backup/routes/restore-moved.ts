import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { isExitedService } from '#core/state/restarts.ts';
import { type BackupRecord, dataSetOf, partsOfDataSet, volumesAmong } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isImageVolumePart, MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskRecord } from '#model/records.ts';
import type { RestoreTarget } from '#model/restore-needs.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import { metaOf, settleAll } from '#services/api/context.ts';
import { replaceData } from '#services/api/replace-data.ts';
import type { RestoreView } from '#services/api/schemas-data.ts';
import type { SlotData } from '#services/api/views-data.ts';
import { importCommand, type StagedBackup } from '../core-import.ts';
import { graftOntoNewest, type PathChange } from '../service/import-files.ts';
import type { BackupApiContext } from './context.ts';
import { checkStop } from './restore-slot.ts';

// Restores a backup from before a stack's volumes changed tasks. Each volume goes to the task that holds it now, and that task's
// other volumes stay as they are.

const MEMBERS = `volume/${MEMBER_VOLUMES}`;
const isHolder = (task: TaskRecord | undefined): task is TaskRecord => task?.spec.backup !== undefined;
const partsOf = ({ spec }: TaskRecord): string[] =>
  ownDataVolumes(spec).flatMap(({ name }) => (name.startsWith(`${spec.stack}`.slice(0, 54)) ? `volume/${name}` : []));

/** The holders in the stack that the name belongs to, if any data of that stack was left under a former holder's name. */
function holdersAfterMove({ isStackData }: BackupApiContext, state: ClusterState, name: string): TaskRecord[] {
  const former = [...state.dataSets.keys()]
    .map((id) => partsOfDataSet(id).taskName)
    .filter((one) => !isHolder(taskNamed(state, one)));
  return [...state.tasks.values()].filter((task) => {
    const { stack } = task.spec;
    const isInStack = (one: string): boolean => stack !== undefined && isStackData(state, stack, one);
    return isHolder(task) && isInStack(name) && former.some(isInStack);
  });
}

/** Undefined if the backup can be restored as it is. */
export async function restoreMoved(
  ctx: BackupApiContext,
  { id, task: own, slot }: SlotData,
  backup: BackupRecord,
  mayStop: boolean,
): Promise<RestoreView | undefined> {
  const { peer, blobs, trees } = ctx.data.ctx;
  const { taskName } = partsOfDataSet(id);
  const holders = slot === 0 ? holdersAfterMove(ctx, peer.state(), taskName) : [];
  const undeployed = ctx
    .movedVolumes(peer.state(), taskName)
    .filter(
      ([volume, holder]) => holder !== taskName && !holders.some((task) => partsOf(task).includes(`volume/${volume}`)),
    );
  if (holders.length === 0 && (isHolder(own) || undeployed.length === 0)) return undefined;
  const signal = AbortSignal.timeout(LIMITS.dataWorkMs);
  const names = await trees.parts(backup.root, signal).catch(async () => {
    await blobs.get(backup, signal);
    return await trees.parts(backup.root, signal);
  });
  // The next deployment would take that volume from its holder's data, and ignore the restore.
  const [volume, holder] = (!isHolder(own) && undeployed.find(([one]) => names.includes(`volume/${one}`))) || [];
  if (volume !== undefined)
    throw new TaskOrgError('refused', `the volume ${volume} has moved to ${holder}, which is not deployed`, {
      hint: 'nothing was changed; run task-org compose up --no-start, and then restore again',
    });
  const targets = holders
    .filter(({ spec }) => ctx.isStackData(peer.state(), spec.stack ?? '', taskName, volumesAmong(names)))
    .filter((task) => partsOf(task).some((part) => names.includes(part)) || task.spec.name === own?.spec.group);
  const isComplete = isHolder(own) && partsOf(own).every((part) => names.includes(part));
  if (targets.length === 0 || (isComplete && targets.every((task) => task.id === own.id))) return undefined;
  const restarted = checkStop(targets, mayStop);
  const sets = targets.map(({ spec }) => dataSetOf(spec.name, 0));
  await blobs.get(backup, signal);
  const { paths } = ctx.blobs;
  const { items, ...rest } = await paths.writing(async () => {
    const stagers: (() => Promise<StagedBackup>)[] = [];
    const grafts: RestoreTarget[] = [];
    for (const task of targets) {
      const into = { id: dataSetOf(task.spec.name, 0), task };
      const changes: PathChange[] = [];
      for (const part of names) {
        const isOfMember = task.spec.name === own?.spec.group && isImageVolumePart(part);
        if (!isOfMember && !partsOf(task).includes(part) && !(task.id === own?.id && isImageVolumePart(part))) continue;
        const to = isOfMember ? `${MEMBERS}/${id}/${part.slice('volume/'.length)}` : part;
        const root = await paths.call('extract', [paths.of(backup)], { path: part, to }, signal);
        changes.push({ root, path: to, deletes: true });
      }
      if (changes.length === 0) continue;
      grafts.push({ set: into.id, ...(await graftOntoNewest(ctx, into, changes, signal)) });
      stagers.push(async () => ({ set: into.id, ...(await graftOntoNewest(ctx, into, changes, signal)) }));
    }
    return await replaceData(ctx, {
      what: `restore of ${id}`,
      kind: 'restore',
      stop: [targets.filter((task) => !isExitedService(task))],
      sets,
      targets: grafts,
      isWhole: true,
      readsData: true,
      stage: async () => [importCommand(metaOf(ctx), await settleAll(stagers.map((stage) => stage())))],
    });
  });
  const last = items.at(-1);
  return { backup: backup.root, former: last?.former ?? null, restarted, ...(last && { into: last.set }), ...rest };
}
