import { dataLocation } from '#core/state/data-location.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { type BackupRecord, backupOf, completedAt, type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { HOST_PATH_PART } from '#model/host-path-backups.ts';
import { MEMBER_VOLUMES, type Volume, volumesOf } from '#model/image-volumes.ts';
import { needsShare } from '#model/shares.ts';
import { isAddedOwner, isReproducible } from '#model/task-mounts.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import type { FeatureViews } from '#services/api/feature-views.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import { mayBeEmpty, needsBackup } from '../core/gaps.ts';
import type { Gap } from '../schemas.ts';
import type { Chosen } from './choose-data.ts';
import type { TestStackContext } from './context.ts';
import type { HostBackup } from './host-backups.ts';

// Compares what the services use with the backups that a check starts from.

export interface Coverage {
  /** With the owners of their groups. */
  readonly specs: readonly TaskSpec[];
  readonly hostBackups: readonly HostBackup[];
  /** An older backup is not compared with what the services have now. */
  readonly isNewest: boolean;
  readonly isOffsite: boolean;
  /** The snapshot that has the part `volume/NAME` of the task `holder`. */
  backupOf(holder: string, part: string): Chosen | undefined;
}

type Fault = Pick<Gap, 'problem' | 'next'>;

const MOUNT_VOLUME = 'copy its files out, mount a volume there, and copy them back';

const turnedOff = (holder: string): Fault => ({
  problem: 'is in no backup, because its backups are off',
  next: `turn them on with task-org backup policy ${holder} --every 1m`,
});

const backUp = ({ isOffsite }: Coverage, name: string): string =>
  isOffsite ? 'run task-org offsite now' : `run task-org backup now ${name}`;

const notYet = (coverage: Coverage, name: string): Fault => ({
  problem: `is in no ${coverage.isOffsite ? 'off-site snapshot' : 'backup'}${coverage.isNewest ? ' yet' : ' of that time'}`,
  next: coverage.isNewest ? backUp(coverage, name) : 'choose a later time',
});

/** A new backup shows what the running service has. Undefined if none can be taken. */
async function presentData({ api }: TestStackContext, name: string, set: DataSetId, signal: AbortSignal) {
  const { peer } = api.driver;
  const place = taskNamed(peer.state(), name)?.slots[0]?.state;
  if (place?.kind !== 'assigned') return undefined;
  const root = await api.data.backUpNow(set, place.node, signal).catch(() => undefined);
  await api.driver.readCurrent();
  return root && backupOf(peer.state().dataSets.get(set), root);
}

/** A fault if the part has no file in the chosen backup, but has data now or had some in a backup that is kept. */
async function emptied(
  ctx: TestStackContext,
  coverage: Coverage,
  { chosen, part, name }: { readonly chosen: Chosen; readonly part: string; readonly name: string },
  signal: AbortSignal,
): Promise<Fault | undefined> {
  const { paths } = ctx.blobs;
  const { set, at } = chosen.snapshot;
  // The start of the test stack finds out why a backup cannot be read.
  const survey = (source: SnapshotSource) =>
    paths.call('survey', [source], { path: part }, signal).catch(() => void signal.throwIfAborted());
  if ((await survey(chosen.source))?.files !== 0) return undefined;
  const present = coverage.isNewest ? await presentData(ctx, name, set, signal) : undefined;
  const kept = ctx.api.driver.peer.state().dataSets.get(set)?.backups ?? [];
  const others: BackupRecord[] = kept.filter((one) => coverage.isNewest || completedAt(one) < at).toReversed();
  for (const backup of present === undefined ? others : [present, ...others]) {
    if (backup.sizeBytes === 0 || !(await survey(paths.of(backup)))?.sizeBytes) continue;
    if (completedAt(backup) > at)
      return { problem: 'is empty in the backup, but has got data since', next: backUp(coverage, name) };
    return {
      problem: `is empty in the backup, but had data at ${formatTime(completedAt(backup))}`,
      next: `task-org backup ls ${name} lists the older backups`,
    };
  }
  return undefined;
}

async function faultOfVolume(
  ctx: TestStackContext,
  coverage: Coverage,
  spec: TaskSpec,
  volume: Volume,
  signal: AbortSignal,
) {
  const name = spec.group ?? spec.name;
  const part = `volume/${volume.name}`;
  const chosen = coverage.backupOf(name, part);
  if (chosen !== undefined)
    return mayBeEmpty(volume.path) ? undefined : await emptied(ctx, coverage, { chosen, part, name }, signal);
  const holder = coverage.specs.find((one) => one.name === name) ?? spec;
  if (holder.backup === undefined) return turnedOff(name);
  // Until its first backup, it starts from the project's files.
  const isSeeded = holder.volumes.some((one) => one.name === volume.name && one.seed !== undefined);
  return isSeeded ? undefined : notYet(coverage, name);
}

async function faultOfHostPath(ctx: TestStackContext, coverage: Coverage, one: HostBackup, signal: AbortSignal) {
  const { spec, target, chosen } = one;
  if (one.isOff) return turnedOff(spec.group ?? spec.name);
  if (chosen === undefined) return notYet(coverage, spec.name);
  const name = one.set;
  return mayBeEmpty(target) ? undefined : await emptied(ctx, coverage, { chosen, part: HOST_PATH_PART, name }, signal);
}

async function gapsOf(
  ctx: TestStackContext,
  coverage: Coverage,
  saved: TaskSpec,
  views: FeatureViews,
  signal: AbortSignal,
) {
  const state = ctx.api.driver.peer.state();
  const task = coverage.isNewest ? taskNamed(state, saved.name) : undefined;
  // An off-site snapshot may be older than a label or a volume.
  const spec = task?.spec ?? saved;
  const gaps = new Map<string, Gap>();
  function add(path: string, fault: Fault | undefined): void {
    if (fault && !gaps.has(path)) gaps.set(path, { service: spec.service ?? spec.name, path, ...fault });
  }
  // The image volumes of a group's member are no parts of their own.
  const ofImage = spec.group === undefined && task?.imageVolumes;
  for (const volume of volumesOf({ spec, imageVolumes: ofImage || [] }))
    if (!isReproducible(volume) && volume.name !== MEMBER_VOLUMES && needsBackup(spec, volume.path, volume.name))
      add(volume.path, await faultOfVolume(ctx, coverage, spec, volume, signal));
  for (const path of task && spec.group !== undefined ? dataLocation(state, task).leftBehind : [])
    if (needsBackup(spec, path))
      add(path, { problem: 'is a volume of its image, which is in no backup', next: MOUNT_VOLUME });
  for (const { from, path, name } of spec.volumes) {
    const folder = from === undefined ? undefined : taskNamed(state, from)?.spec;
    if (folder === undefined || !needsBackup(spec, path, name)) continue;
    if (folder.backup === undefined) add(path, turnedOff(folder.name));
    else if (!isOffsiteOnly(folder) && newestBackup(state.dataSets.get(dataSetOf(folder.name, 0))) === undefined)
      add(path, notYet(coverage, folder.name));
  }
  for (const one of coverage.hostBackups)
    if (one.spec.name === spec.name && needsBackup(spec, one.target))
      add(one.target, await faultOfHostPath(ctx, coverage, one, signal));
  for (const { target, readOnly } of [...(spec.binds ?? []).filter(needsShare), ...(spec.shares ?? [])])
    if (!readOnly && needsBackup(spec, target))
      add(target, { problem: 'is on a share, which is in no backup', next: "back it up on the share's server" });
  for (const path of task?.slots.flatMap(({ slot }) => views.slotFields(task, slot).containerData ?? []) ?? [])
    if (needsBackup(spec, path))
      add(path, {
        problem: 'has data outside its volumes, which is in no backup',
        next: MOUNT_VOLUME,
      });
  return [...gaps.values()];
}

export async function findGaps(ctx: TestStackContext, coverage: Coverage, signal: AbortSignal): Promise<Gap[]> {
  const views = await ctx.api.views.ask(undefined, true);
  const gaps: Gap[] = [];
  for (const spec of coverage.specs)
    if (!isAddedOwner(spec) && !spec.volumesOnly) gaps.push(...(await gapsOf(ctx, coverage, spec, views, signal)));
  return gaps;
}
