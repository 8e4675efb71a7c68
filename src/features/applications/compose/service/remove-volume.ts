import { hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { TRASHED_PARTS_VERSION, trashContents } from '#core/state/trash.ts';
import { type BackupRecord, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import {
  type ApiContext,
  commitAndApply,
  expectVersion,
  metaOf,
  proposeCommand,
  untilApplied,
} from '#services/api/context.ts';
import { trashRefAt } from '#services/api/move-to-trash.ts';
import { replaceData } from '#services/api/replace-data.ts';
import type { VolumeRemoval } from '#services/api/schemas-named-volumes.ts';
import { copyBackupToTrash } from '#features/data/backup/core.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { removeServiceData } from '../core/removal.ts';
import { stopWavesKeepingEnded } from '../core/start-plan.ts';
import { isCopyOf, type StoredVolume } from './volume-names.ts';

// Deletes one volume that nothing mounts. The other volumes of its data set stay, with their backups.

interface Job {
  readonly api: ApiContext;
  readonly transfers: Pick<VolumeTransfers, 'partsIn' | 'stageSelection'>;
  readonly signal: AbortSignal;
}

const refusal = (volume: StoredVolume, why: string, hint: string): TaskOrgError =>
  new TaskOrgError('refused', `${volume.name} was not removed: ${why}`, { hint });

const newestOf = ({ api }: Job, { set }: StoredVolume): BackupRecord | undefined =>
  newestBackup(api.driver.peer.state().dataSets.get(set));

/** Process memory would not match the changed files. */
const partsBeside = async (job: Job, volume: StoredVolume, backup: BackupRecord): Promise<string[]> =>
  (await job.transfers.partsIn(backup, job.signal)).filter(
    (part) => part !== `volume/${volume.storedAs}` && part !== 'memory',
  );

/** `all`: every stored volume. The outdated copies go first, since the next deployment would otherwise use one of them. */
export async function removeVolume(
  api: ApiContext,
  transfers: Job['transfers'],
  volume: StoredVolume,
  all: readonly StoredVolume[],
): Promise<VolumeRemoval> {
  const users = [...new Set(volume.mounts.map(({ task }) => task))];
  if (users.length > 0)
    throw refusal(
      volume,
      `it is in use by ${shortList(users, 5)}`,
      'remove that first, or deploy it without the mount',
    );
  if (volume.backup !== undefined)
    throw refusal(
      volume,
      'only earlier backups have it',
      `they expire by themselves; see task-org backup ls ${volume.set}`,
    );
  if (volume.storedAs === undefined)
    throw refusal(volume, 'it is a whole data set', `task-org volume rm ${volume.set}`);
  expectVersion(api, TRASHED_PARTS_VERSION, 'removing one volume');
  const job = { api, transfers, signal: AbortSignal.timeout(LIMITS.dataWorkMs) };
  const holderOf = ({ set }: StoredVolume) => taskNamed(api.driver.peer.state(), partsOfDataSet(set).taskName);
  const outdated = all.filter((one) => one !== volume && isCopyOf(one, volume) && holderOf(one) === undefined);
  const trash: VolumeRemoval['trash'] = [];
  for (const copy of outdated) trash.push(...(await removeFromLeftData(job, copy, all)).trash);
  const holder = holderOf(volume);
  const removal = await (holder ? removeFromTask(job, volume, holder) : removeFromLeftData(job, volume, all));
  return { ...removal, trash: [...removal.trash, ...trash] };
}

/** The whole set goes to the trash. If it has other volumes, it continues from a backup of only those. */
async function removeFromLeftData(
  job: Job,
  volume: StoredVolume,
  all: readonly StoredVolume[],
): Promise<VolumeRemoval> {
  const { api, transfers, signal } = job;
  const { set } = volume;
  const backup = newestOf(job, volume);
  const parts = backup === undefined ? [] : await partsBeside(job, volume, backup);
  const hasOthers =
    all.some((one) => one.set === set && one !== volume) || parts.some((part) => part.startsWith('volume/'));
  if (hasOthers && (backup === undefined || hasUnsavedWrites(api.driver.peer.state(), set)))
    throw refusal(
      volume,
      'it is stored with other volumes, whose last writes are in no backup',
      `deploy its stack again first, or remove all of them with task-org volume rm ${set}`,
    );
  const rest = hasOthers && backup && { rest: await transfers.stageSelection(backup, parts, signal) };
  const body = { task: partsOfDataSet(set).taskName, sets: [{ set, ...rest }] };
  const { index } = await proposeCommand(api, `volume rm ${volume.name}`, removeServiceData, body);
  await untilApplied(api, index);
  return { trash: [trashRefAt(api, index) ?? []].flat(), warnings: [] };
}

/** The task restarts on its last backup without the volume. The trash keeps that backup as it was. */
async function removeFromTask(job: Job, volume: StoredVolume, task: TaskRecord): Promise<VolumeRemoval> {
  const { api, transfers, signal } = job;
  const { set, storedAs } = volume;
  const { slot } = partsOfDataSet(set);
  const what = `removal of the volume ${volume.name}`;
  if (task.slots[slot] === undefined)
    throw refusal(volume, 'its replica was scaled away', `task-org volume rm ${set} removes all data of that replica`);
  if (task.spec.backup === undefined || newestOf(job, volume) === undefined)
    throw refusal(volume, `${task.spec.name} has no backup that the trash could keep`, 'turn its backups on first');
  // The owner of a group goes on declaring the volumes that its members have dropped.
  if (task.spec.volumes.some(({ name }) => name === storedAs)) {
    const spec = { ...task.spec, volumes: task.spec.volumes.filter(({ name }) => name !== storedAs) };
    await commitAndApply(api, what, { type: 'task.update', ...metaOf(api), taskId: task.id, spec });
  }
  let root = '';
  const { warnings = [] } = await replaceData(api, {
    what,
    kind: 'import',
    stop: stopWavesKeepingEnded([task]),
    sets: [set],
    readsData: true,
    stage: async () => {
      const last = newestOf(job, volume) as BackupRecord;
      const rest = await transfers.stageSelection(last, await partsBeside(job, volume, last), signal);
      const backup = { ...rest, generation: last.generation };
      root = last.root;
      return [
        copyBackupToTrash.create(metaOf(api), { set, root: last.root }),
        { type: 'backup.commit', ...metaOf(api), taskId: task.id, slot, set, backup, laidIn: true },
      ];
    },
  });
  const entry = trashContents(api.driver.peer.state()).findLast(
    ({ kind, sets }) => kind === 'backups' && sets.has(set),
  );
  return { trash: entry ? [{ id: entry.id, name: entry.name }] : [], backup: root, warnings };
}
