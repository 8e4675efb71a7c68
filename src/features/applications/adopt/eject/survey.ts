import { hash } from 'node:crypto';
import { lastHolder } from '#core/state/apply-slots.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { activeVolume, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import {
  type BackupRecord,
  type ChunkId,
  type DataSetId,
  dataSetOf,
  hasBackups,
  newestBackup,
  partsOfDataSet,
} from '#model/backups.ts';
import { unreadableChunk } from '#model/chunk-id.ts';
import { TaskOrgError } from '#model/errors.ts';
import { localDataPaths } from '#model/host-paths.ts';
import { pinFor } from '#model/image-pin.ts';
import { MEMBER_VOLUMES, type Volume, volumesOf } from '#model/image-volumes.ts';
import { holdsVolume, isReproducible, ownMounts } from '#model/task-mounts.ts';
import { nodeName } from '#services/api/views.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import { dataOwnersOf, stacks, stackTasks } from '#features/applications/compose/model.ts';
import { newestSeed, withEdits } from '#features/data/project-volumes/core.ts';
import { stackDataSets } from '../core/ejection.ts';
import { type LiveContext, listVolume } from './live-volumes.ts';
import type { StoredVolume, Survey } from './schemas.ts';

// Lists the tasks and volumes that the cluster has of a stack. Only the indexes of backups are fetched, not their content.

export interface EjectContext extends LiveContext {
  readonly blobs: BlobService;
  readonly stack: string;
  /** The data sets that are read from their mounted volumes. */
  readonly live: readonly DataSetId[];
}

/** Chooses the running replicated volumes that keep fewer backups than usual, or with `isAll` every one. */
export function chooseLive(state: ClusterState, stack: string, isAll: boolean): DataSetId[] {
  const removed = dataOwnersOf(state, stack).filter((name) => !state.taskNames.has(name));
  for (const set of replicatedVolumes.all(state).keys() as Iterable<DataSetId>)
    if (
      removed.includes(partsOfDataSet(set).taskName) &&
      activeVolume(state, set) &&
      !hasBackups(state.dataSets.get(set))
    )
      throw new TaskOrgError('refused', `${set} has data, but neither a backup nor a task that could read it`, {
        hint: 'run task-org up with its service first; after an eject, only that Docker and the off-site snapshots have the files',
      });
  return stackTasks(state, stack).flatMap(({ spec: { name, backup }, slots }) =>
    slots.flatMap(({ slot, state: slotState }) => {
      const set = dataSetOf(name, slot);
      if (activeVolume(state, set) === undefined) return [];
      if (slotState.kind === 'assigned') return isAll || backup?.history !== undefined ? set : [];
      if (backup?.history !== 'offsite') return [];
      throw new TaskOrgError('refused', `${name} does not run, and the cluster has no backup of its files`, {
        hint: `task-org start ${name}, and run task-org eject again`,
      });
    }),
  );
}

const setsOf = ({ api, stack, live }: EjectContext): DataSetId[] => [
  ...new Set([...stackDataSets(api.driver.peer.state(), stack).map(({ id }) => id), ...live]),
];

export const newestOf = ({ api }: EjectContext, set: DataSetId): BackupRecord | undefined =>
  newestBackup(api.driver.peer.state().dataSets.get(set));

/** Backs up the running tasks. A failure is only logged, because the final backup will include the same changes. */
export async function backUpRunning({ api, stack, signal, live }: EjectContext): Promise<void> {
  for (const { spec, slots } of stackTasks(api.driver.peer.state(), stack))
    for (const { slot, state } of spec.backup === undefined ? [] : slots) {
      const set = dataSetOf(spec.name, slot);
      if (state.kind !== 'assigned' || live.includes(set)) continue;
      await api.data
        .backUpNow(set, state.node, signal)
        .catch((error: unknown) =>
          api.log.warn({ set, error: String(error) }, 'no backup was taken ahead of an eject'),
        );
    }
  await api.driver.readCurrent();
}

async function partsOf(ctx: EjectContext, set: DataSetId): Promise<readonly string[] | undefined> {
  if (ctx.live.includes(set)) return (await listVolume(ctx, set, false)).map(({ path }) => path);
  const backup = newestOf(ctx, set);
  if (backup === undefined) return undefined;
  await ctx.blobs.get({ holders: backup.holders, chunks: [backup.root] }, ctx.signal);
  return await ctx.blobs.trees.parts(backup.root, ctx.signal);
}

export async function layoutOf(ctx: EjectContext): Promise<string> {
  const state = ctx.api.driver.peer.state();
  const layout: unknown[] = stackTasks(state, ctx.stack).map((task) => [
    task.id,
    task.specVersion,
    task.slots.length,
    volumesOf(task),
  ]);
  for (const set of setsOf(ctx).sort())
    layout.push(set, (await partsOf(ctx, set))?.filter((part) => part.startsWith('volume/')).sort());
  return hash('sha256', JSON.stringify(layout));
}

async function fetchIndex(ctx: EjectContext, backup: BackupRecord): Promise<void> {
  const batches: (readonly ChunkId[])[] = [];
  try {
    for await (const batch of ctx.blobs.trees.chunksOf(backup.root, ctx.signal)) batches.push(batch);
  } catch (error) {
    const chunks = batches.find((batch) => batch.includes(unreadableChunk(error) as ChunkId));
    if (chunks === undefined || (await ctx.blobs.get({ holders: backup.holders, chunks }, ctx.signal)) === 0)
      throw error;
    await fetchIndex(ctx, backup);
  }
}

async function* entriesOf(ctx: EjectContext, set: DataSetId) {
  const backup = newestOf(ctx, set);
  if (ctx.live.includes(set)) yield await listVolume(ctx, set, true);
  else if (backup !== undefined) {
    await fetchIndex(ctx, backup);
    yield* ctx.blobs.trees.list(backup.root, ctx.signal);
  }
}

async function volumesIn(ctx: EjectContext, set: DataSetId): Promise<StoredVolume[]> {
  const found = new Map<string, StoredVolume>();
  for await (const batch of entriesOf(ctx, set))
    for (const { path: file, sizeBytes } of batch) {
      const names = file.split('/', 4);
      const depth = names[0] === 'layer' ? 1 : names[1] === MEMBER_VOLUMES ? 4 : 2;
      if (names.length < depth || (depth > 1 && names[0] !== 'volume')) continue;
      const path = names.slice(0, depth).join('/');
      const known = found.get(path);
      if (known !== undefined) Object.assign(known, { sizeBytes: known.sizeBytes + sizeBytes, isEmpty: false });
      else {
        const { taskName: task, slot } = partsOfDataSet(depth === 4 ? (names[2] as DataSetId) : set);
        found.set(path, { set, path, volume: names[depth - 1] ?? '', task, slot, sizeBytes: 0, isEmpty: true });
      }
    }
  // A replica may still write to a volume that is empty or missing in this backup.
  const inMembers = (await partsOf(ctx, set))?.includes(`volume/${MEMBER_VOLUMES}`);
  const { taskName: owner, slot: ownSlot } = partsOfDataSet(set);
  for (const task of stackTasks(ctx.api.driver.peer.state(), ctx.stack)) {
    const { name, group } = task.spec;
    const mark = ({ name: volume, path: target }: Volume, path: string, slot: number): void => {
      const { sizeBytes = 0 } = found.get(path) ?? {};
      found.set(path, { set, path, volume, target, task: name, slot, sizeBytes, isEmpty: false });
    };
    for (const volume of name === owner ? volumesOf(task) : [])
      if (found.has(`volume/${volume.name}`)) mark(volume, `volume/${volume.name}`, ownSlot);
    for (const volume of group === owner && inMembers ? volumesOf(task).slice(ownMounts(task.spec).length) : [])
      for (const { slot } of task.slots) mark(volume, `volume/${MEMBER_VOLUMES}/${name}.${slot}/${volume.name}`, slot);
  }
  return [...found.values()];
}

/** `binds` lists the read-only binds of the caller's project, each with the seed computed from the caller's files. */
export async function survey(ctx: EjectContext, binds: readonly { volume: string; seed: string }[]): Promise<Survey> {
  const { peer } = ctx.api.driver;
  await backUpRunning(ctx);
  const state = peer.state();
  const layout = await layoutOf(ctx);
  const tasks = stackTasks(state, ctx.stack);
  const mounted = tasks.flatMap(({ spec }) => withEdits(state, spec).volumes);
  const isPresent = ({ volume, task }: StoredVolume): boolean => {
    const holders = tasks.flatMap(({ spec }) => (holdsVolume(spec, volume) ? spec.name : []));
    if (holders.length > 0) return holders.includes(task);
    const moved = stacks.get(state, ctx.stack)?.volumeHolders?.[volume];
    return (moved ?? task) === task && !mounted.some((one) => one.name === volume && isReproducible(one));
  };
  // Generations start at the log index of a task's submission, so they order the data of removed tasks.
  const rank = (set: DataSetId): number =>
    state.taskNames.has(partsOfDataSet(set).taskName)
      ? Number.MAX_SAFE_INTEGER
      : (newestOf(ctx, set)?.generation.g ?? 0);
  const live = ctx.live.map((set) => ({ set, hasCopy: activeVolume(state, set)?.inSync.includes(peer.self) === true }));
  const result: Survey = { layout, tasks: [], volumes: [], seeds: [], ...(live.length > 0 && { live }) };
  for (const id of setsOf(ctx).sort((a, b) => rank(b) - rank(a)))
    result.volumes.push(...(await volumesIn(ctx, id)).filter(isPresent));
  for (const { volume, seed } of binds) {
    const deployed = mounted.find((one) => one.name === volume && one.seed)?.seed ?? newestSeed(state, seed) ?? seed;
    if (deployed !== seed)
      result.seeds.push(...(await volumesIn(ctx, dataSetOf(deployed, 0))).map((one) => ({ ...one, volume })));
  }
  const views = await ctx.api.views.ask(undefined, true);
  for (const task of tasks.filter(({ spec }) => !spec.oneOff)) {
    const { name, service, image } = task.spec;
    const machines = new Set(task.slots.flatMap((slot) => lastHolder(task, slot) ?? []));
    const elsewhere = [...machines]
      .filter((node) => node !== peer.self)
      .flatMap((node) => localDataPaths(task.spec).map((path) => ({ path, machine: nodeName(peer, node) })));
    const { fingerprint } = pinFor(task.spec, process.arch) ?? {};
    const unsaved = [...dataLocation(state, task).leftBehind];
    const own = new Set(task.slots.flatMap(({ slot }) => views.slotFields(task, slot).containerData ?? []));
    result.tasks.push({
      name,
      image,
      unsaved,
      elsewhere,
      ...(own.size > 0 && { containerData: [...own] }),
      ...(service && { service }),
      ...(fingerprint && { fingerprint }),
    });
  }
  return result;
}
