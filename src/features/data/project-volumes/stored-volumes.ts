import { lstat, mkdir, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type { Static } from 'typebox';
import { DEFAULT_COPIES } from '#core/backup/recovery-estimate.ts';
import {
  type BackupRecord,
  type ChunkId,
  type DataSetId,
  dataSetOf,
  newestBackup,
  partsOfDataSet,
  volumesAmong,
} from '#model/backups.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { BackupSchema } from '#model/record-schemas.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import { commit } from '#services/commit.ts';
import { requireSaved } from '#services/saved-volume.ts';
import type { MountContext } from './context.ts';
import { storeSnapshot } from './core.ts';
import { liveHolder } from './transfer-plan.ts';

// Edits the data that is kept under a name while no task has it.

export interface Holding {
  readonly task: string;
  readonly volume: string;
}

export const newestOf = ({ peer }: MountContext, name: string): BackupRecord | undefined =>
  newestBackup(peer.state().dataSets.get(dataSetOf(name, 0)));

export async function partsIn(
  ctx: MountContext,
  backup: BackupRecord | undefined,
  signal: AbortSignal,
): Promise<readonly string[]> {
  if (backup === undefined) return [];
  return await ctx.blobs.trees.parts(backup.root, signal).catch(async () => {
    const { root, holders } = backup;
    await ctx.blobs.get({ chunks: [root], holders }, signal).catch(() => ctx.blobs.get(backup, signal));
    return await ctx.blobs.trees.parts(backup.root, signal);
  });
}

export async function withRestored<T>(
  ctx: MountContext,
  backup: BackupRecord | undefined,
  signal: AbortSignal,
  work: (dir: string) => Promise<T>,
): Promise<T> {
  if (backup !== undefined) await ctx.blobs.get(backup, signal);
  return await ctx.blobs.inScratch(await partsIn(ctx, backup, signal), async (parts, dir) => {
    if (backup !== undefined) await ctx.blobs.trees.restore(backup.root, parts, signal);
    return await work(dir);
  });
}

/** By a part, or a path in one: a function that creates it at the given path, or null to drop the part. */
type Changes = ReadonlyMap<string, ((path: string) => Promise<void>) | null>;

/** A snapshot with mostly the same content. Its holders get the new one. `paths` is as in `CaptureRequest.unchanged`. */
type Similar = BackupRecord & { readonly paths: ReadonlyMap<string, string> };

/** Stores the newest backup of `set` with the changes. Records nothing. */
export async function stageParts(
  ctx: MountContext,
  set: DataSetId,
  changes: Changes,
  signal: AbortSignal,
  similar?: Similar,
) {
  const before = newestBackup(ctx.peer.state().dataSets.get(set));
  const changed = [...changes.keys()].map((path) => path.split('/', 2).join('/'));
  // Process memory would not match the changed files.
  const names = [...new Set([...(await partsIn(ctx, before, signal)), ...changed])].filter(
    (name) => name !== 'memory' && changes.get(name) !== null,
  );
  return await withRestored(ctx, names.every((name) => changes.has(name)) ? undefined : before, signal, async (dir) => {
    for (const [part, create] of changes) {
      const path = join(dir, part);
      // A container may have put a link in place of a directory in a part.
      if ((await lstat(dirname(path)).catch(ignoreEnoent))?.isSymbolicLink()) await rm(dirname(path));
      await rm(path, { recursive: true, force: true });
      await mkdir(dirname(path), { recursive: true });
      await create?.(path);
    }
    const parts = names.map((part) => ({ name: part, path: join(dir, part) }));
    const placement = { key: set, copies: DEFAULT_COPIES, previous: (similar ?? before)?.holders };
    const { root, files, sizeBytes, newBytes, holders } = await ctx.blobs.put(
      { set: 'mounts', parts, previous: null, unchanged: similar },
      placement,
      signal,
    );
    const lineage = { generation: { epoch: 0, g: 0 }, sequence: 1, parent: before?.root ?? null };
    return { root, files, sizeBytes, newBytes, holders, at: ctx.clock.wall(), source: ctx.peer.self, ...lineage };
  });
}

/**
 * Stores a snapshot with only these parts of a backup. Records nothing. The backup's holders have the content already, so only
 * the index is read and sent.
 */
export async function stageSelection(
  { blobs, peer, clock }: MountContext,
  backup: BackupRecord,
  parts: readonly string[],
  signal: AbortSignal,
): Promise<Static<typeof BackupSchema>> {
  await blobs.getIndex(backup, signal);
  const root = await blobs.trees.select(backup.root, parts, signal);
  const size = { files: 0, sizeBytes: 0 };
  for await (const entries of blobs.trees.list(root, signal))
    for (const { kind, sizeBytes } of entries) {
      if (kind !== 'directory') size.files++;
      if (kind === 'file') size.sizeBytes += sizeBytes;
    }
  const index: ChunkId[] = [];
  for await (const chunks of blobs.trees.indexChunksOf(root, signal)) index.push(...chunks);
  const isAlive = (node: NodeId): boolean => node === peer.self || peer.members().get(node)?.status === 'alive';
  const holders = backup.holders.filter(isAlive);
  if (holders.length === 0) throw new TaskOrgError('unreachable', 'no machine that holds its backup is in reach');
  await Promise.all(holders.flatMap((node) => (node === peer.self ? [] : blobs.push(index, node, signal))));
  const lineage = { generation: { epoch: 0, g: 0 }, sequence: 1, parent: backup.root };
  return { root, ...size, newBytes: 0, holders, at: clock.wall(), source: peer.self, ...lineage };
}

/** The previous state is kept as an undo point. */
export async function replaceParts(
  ctx: MountContext,
  name: string,
  changes: Changes,
  signal: AbortSignal,
  similar?: Similar,
): Promise<void> {
  const set = dataSetOf(name, 0);
  await requireSaved(ctx.peer, set, signal);
  const backup = await stageParts(ctx, set, changes, signal, similar);
  await commit(ctx, `the data of ${name}`, storeSnapshot.create({ by: backup.source, at: backup.at }, { set, backup }));
}

const mustBeDown = ({ volume, task }: Holding, from: string): TaskOrgError =>
  new TaskOrgError('refused', `the volume ${volume} has to move from ${from} to ${task}, which needs the stack down`, {
    hint: 'run task-org compose down --remove-orphans (it keeps the data), then up again',
  });

/** A stack's deployment moves its volumes itself. */
function isMovedByDeployment({ peer, dataOwnersOf }: MountContext, project: string): boolean {
  const state = peer.state();
  return (
    dataOwnersOf(state, project).length > 0 || [...state.tasks.values()].some(({ spec }) => spec.stack === project)
  );
}

/**
 * Data is stored by task, but a project's volume changes tasks when a service is renamed, or starts or stops sharing it. Gives
 * each task the newest version of its volumes, and returns the volumes that have no data yet. `wanted`: all volumes of the tasks
 * that are backed up.
 */
export async function arrangeVolumes(
  ctx: MountContext,
  project: string,
  wanted: readonly (Holding & { readonly backedUp: boolean })[],
  signal: AbortSignal,
): Promise<string[]> {
  const { tasks, taskNames } = ctx.peer.state();
  if (isMovedByDeployment(ctx, project)) {
    const withoutHolder = wanted.filter(
      ({ volume, backedUp }) => backedUp && !liveHolder(ctx.peer.state(), project, volume),
    );
    const names = withoutHolder.map(({ volume }) => volume);
    const located = await locateVolumes(ctx, project, names);
    return names.filter((volume) => !located.has(volume));
  }
  const live = [...tasks.values()].map(({ spec }) => spec).filter((spec) => spec.backup !== undefined);
  const homeless = wanted.filter((holding) => {
    const holders = live.filter((spec) => ownDataVolumes(spec).some(({ name }) => name === holding.volume));
    if (!holding.backedUp || holders.some(({ name }) => name === holding.task)) return false;
    const other = holders.find(({ name }) => !wanted.some((h) => h.task === name && h.volume === holding.volume));
    if (other !== undefined) throw mustBeDown(holding, other.name);
    return true;
  });
  if (homeless.length === 0) return [];
  const stored = await storedData(ctx, project, signal);
  const sourceOf = ({ volume }: Holding) => stored.find(({ parts }) => parts.includes(`volume/${volume}`));
  const moves = homeless.flatMap((holding) => {
    const source = sourceOf(holding);
    if (source === undefined || source.name === holding.task) return [];
    if (taskNames.has(holding.task)) throw mustBeDown(holding, source.name);
    return [{ ...holding, part: `volume/${holding.volume}`, from: source.name }];
  });
  for (const { from } of moves) await requireSaved(ctx.peer, dataSetOf(from, 0), signal);
  // Read before any of them is changed.
  const sources = new Map(moves.map(({ from }) => [from, newestOf(ctx, from)]));
  for (const [task, incoming] of Map.groupBy(moves, (move) => move.task)) {
    const copies = incoming.map(({ part, from }) => {
      const backup = sources.get(from);
      const copy = (path: string) => withRestored(ctx, backup, signal, (dir) => rename(join(dir, part), path));
      return [part, copy] as const;
    });
    await replaceParts(ctx, task, new Map(copies), signal);
  }
  // Only after every copy is recorded. The former holder must not carry an outdated version along.
  for (const { name, parts } of stored) {
    const declared = wanted.filter(({ task }) => task === name).map(({ volume }) => `volume/${volume}`);
    const extra = parts.filter(
      (part) => wanted.some(({ volume }) => part === `volume/${volume}`) && !declared.includes(part),
    );
    if (declared.length === 0 || extra.length === 0) continue;
    const present = await partsIn(ctx, newestOf(ctx, name), signal);
    const created = declared.filter((part) => !present.includes(part) && present.length === extra.length);
    const changes = new Map<string, ((path: string) => Promise<void>) | null>(extra.map((part) => [part, null]));
    for (const part of created) changes.set(part, (path) => mkdir(path));
    await replaceParts(ctx, name, changes, signal);
  }
  return homeless.filter((holding) => sourceOf(holding) === undefined).map(({ volume }) => volume);
}

/**
 * The task under whose name each of these volumes has its newest data. No task declares them now. `recorded`: where deployments
 * have moved volumes to; other backups may have outdated copies of those. Copies from before the log index `holderDeletedAt` are
 * never used, so such a volume starts empty once its holder's data is deleted.
 */
export async function locateVolumes(
  ctx: MountContext,
  project: string,
  volumes: readonly string[],
  recorded: Readonly<Record<string, string>> = {},
  holderDeletedAt = 0,
): Promise<Map<string, string>> {
  if (volumes.length === 0) return new Map();
  const stored = await storedData(ctx, project, AbortSignal.timeout(LIMITS.dataWorkMs), () => true);
  return new Map(
    volumes.flatMap((volume) => {
      const having = stored.filter(({ parts }) => parts.includes(`volume/${volume}`));
      const oldest = recorded[volume] === undefined ? 0 : holderDeletedAt;
      const holder =
        having.find(({ name }) => name === recorded[volume]) ??
        having.find(({ backup }) => backup.generation.g >= oldest);
      return holder === undefined ? [] : [[volume, holder.name]];
    }),
  );
}

/** The data of the project's tasks, newest first. By default only what removed tasks have left. */
async function storedData(
  ctx: MountContext,
  project: string,
  signal: AbortSignal,
  includes = (name: string): boolean => !ctx.peer.state().taskNames.has(name),
): Promise<{ name: string; backup: BackupRecord; parts: readonly string[] }[]> {
  const { dataSets } = ctx.peer.state();
  const found = [];
  for (const set of [...dataSets.values()]) {
    const { taskName: name, slot } = partsOfDataSet(set.id);
    const backup = newestBackup(set);
    if (backup === undefined || slot !== 0 || !includes(name) || !ctx.isStackData(ctx.peer.state(), project, name))
      continue;
    const parts = await partsIn(ctx, backup, signal);
    if (ctx.isStackData(ctx.peer.state(), project, name, volumesAmong(parts))) found.push({ name, backup, parts });
  }
  // Generations start at the log index of a task's submission, so they order the tasks without any clock.
  return found.sort((a, b) => b.backup.generation.g - a.backup.generation.g);
}
