import { existsSync } from 'node:fs';
import { mkdir, readdir, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { DEFAULT_COPIES } from '#core/backup/recovery-estimate.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { type BackupRecord, dataSetOf } from '#model/backups.ts';
import { isImageVolumePart, MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { ownMounts } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { MountContext } from './context.ts';
import { newestOf, partsIn, withRestored } from './stored-volumes.ts';
import { type Move, pathOf } from './transfer-plan.ts';
import type { Transfer } from './core/transfer.ts';

// Builds the snapshots that tasks continue from after their volumes have moved. Records nothing.

interface Job {
  readonly ctx: MountContext;
  readonly moves: readonly Move[];
  /** Read once, so that the command can name exactly what was used. */
  readonly newest: ReadonlyMap<string, BackupRecord | undefined>;
  readonly signal: AbortSignal;
}

const tasksIn = (moves: readonly Move[]): string[] => [...new Set(moves.flatMap(({ from, to }) => [from, to]))];
const declares = (spec: TaskSpec, part: string): boolean =>
  ownMounts(spec).some(({ name }) => part === `volume/${name}`);

/** Fetches what `buildTransfer` will read while the services still run, so that their downtime covers only the last changes. */
export async function prefetchTransfer(ctx: MountContext, moves: readonly Move[], signal: AbortSignal): Promise<void> {
  for (const backup of tasksIn(moves).flatMap((task) => newestOf(ctx, task) ?? [])) await ctx.blobs.get(backup, signal);
}

/** Every task that `moves` names has stopped, and its data is backed up. `specs`: the tasks as they will be. */
export async function buildTransfer(
  ctx: MountContext,
  moves: readonly Move[],
  specs: readonly TaskSpec[],
  signal: AbortSignal,
): Promise<Transfer> {
  const newest = new Map(tasksIn(moves).map((task) => [task, newestOf(ctx, task)]));
  const job = { ctx, moves, newest, signal };
  const results: Transfer['results'] = [];
  for (const spec of specs.filter(({ name, backup }) => newest.has(name) && backup !== undefined)) {
    const result = (await takeOver(job, spec, specs)) ?? (await combine(job, spec));
    if (result !== undefined) results.push(result);
  }
  // Holders keep unrecorded chunks for ten minutes, which the later snapshots may have used up.
  for (const [i, result] of results.slice(0, -1).entries()) {
    if (result.historyOf !== undefined) continue;
    const placement = {
      key: dataSetOf(result.task, 0),
      copies: result.backup.holders.length - 1,
      previous: result.backup.holders,
    };
    const holders = await ctx.blobs.keepCopies(result.backup.root, placement, signal);
    results[i] = { ...result, backup: { ...result.backup, holders } };
  }
  return {
    basis: [...newest].map(([task, backup]) => ({ task, root: backup?.root ?? null })),
    results,
    volumes: moves.flatMap(({ volume, to }) => (volume === undefined ? [] : { volume, task: to })),
  };
}

/** A task that replaces another one takes its backups as they are, if it has no data of its own and can restore all their parts. */
async function takeOver(
  { ctx, moves, newest, signal }: Job,
  spec: TaskSpec,
  specs: readonly TaskSpec[],
): Promise<Transfer['results'][number] | undefined> {
  const from = moves.find(({ to }) => to === spec.name)?.from;
  const backup = from === undefined ? undefined : newest.get(from);
  if (from === undefined || backup === undefined || newest.get(spec.name) !== undefined) return undefined;
  const related = moves.filter((move) => move.from === from || move.to === spec.name);
  const isWhole = related.every((move) => move.from === from && move.to === spec.name);
  if (!isWhole || specs.some(({ name, backup: policy }) => name === from && policy !== undefined)) return undefined;
  // A removed task may have outdated copies of volumes that went elsewhere.
  const isLive = taskNamed(ctx.peer.state(), from)?.spec.backup !== undefined;
  const fits = (part: string): boolean => {
    if (part === 'work') return spec.runtime === 'process';
    if (isImageVolumePart(part)) return spec.runtime === 'docker';
    if (part === `volume/${MEMBER_VOLUMES}`) return spec.service === undefined;
    return declares(spec, part) || (isLive && part.startsWith('volume/'));
  };
  if (!(await partsIn(ctx, backup, signal)).every(fits)) return undefined;
  const { chosen: _chosen, pinned: _pinned, held: _held, ...taken } = backup;
  return { task: spec.name, backup: { ...taken, holders: [...taken.holders] }, historyOf: from };
}

/** The task's own data, without the volumes that leave and with those that arrive. */
async function combine(job: Job, spec: TaskSpec): Promise<Transfer['results'][number] | undefined> {
  const { ctx, moves, newest, signal } = job;
  const before = newest.get(spec.name);
  const arriving = moves.filter(({ from, to }) => to === spec.name && newest.get(from) !== undefined);
  if (before === undefined && arriving.length === 0) return undefined;
  // Process memory would not match the changed files.
  const own = (await partsIn(ctx, before, signal)).filter((part) => !part.startsWith('volume/') && part !== 'memory');
  let backup: Transfer['results'][number]['backup'] | undefined;
  await withRestored(ctx, before, signal, async (dir) => {
    await mkdir(join(dir, 'volume'), { recursive: true });
    for (const move of moves.filter(({ from }) => from === spec.name)) {
      const path = pathOf(move, spec.name);
      if (path !== undefined && !declares(spec, path)) await rm(join(dir, path), { recursive: true, force: true });
    }
    for (const [from, some] of Map.groupBy(arriving, (move) => move.from))
      await withRestored(ctx, newest.get(from), signal, async (source) => {
        for (const move of some) await carry(move, source, dir);
      });
    const names = [...own, ...(await readdir(join(dir, 'volume'))).map((name) => `volume/${name}`)];
    const set = dataSetOf(spec.name, 0);
    const previous = (before ?? newest.get(arriving[0]?.from ?? ''))?.holders;
    const { root, files, sizeBytes, newBytes, holders } = await ctx.blobs.put(
      { set: 'mounts', parts: names.map((name) => ({ name, path: join(dir, name) })), previous: null },
      { key: set, copies: spec.backup?.copies ?? DEFAULT_COPIES, previous },
      signal,
    );
    const lineage = { generation: { epoch: 0, g: 0 }, sequence: 1, parent: before?.root ?? null };
    backup = { root, files, sizeBytes, newBytes, holders, at: ctx.clock.wall(), source: ctx.peer.self, ...lineage };
  });
  return backup && { task: spec.name, backup };
}

/** Moves the files from one restored snapshot into another, replacing what is there. */
async function carry(move: Move, source: string, target: string): Promise<void> {
  const [from, to] = [pathOf(move, move.from), pathOf(move, move.to)];
  const replace = async (old: string, path: string): Promise<void> => {
    await rm(path, { recursive: true, force: true });
    await mkdir(dirname(path), { recursive: true });
    if (existsSync(old)) await rename(old, path);
  };
  if (from !== undefined && to !== undefined) return await replace(join(source, from), join(target, to));
  const [fromDir, toDir] = [join(source, from ?? 'volume'), join(target, to ?? 'volume')];
  for (const name of existsSync(fromDir) ? await readdir(fromDir) : [])
    if (isImageVolumePart(`volume/${name}`)) await replace(join(fromDir, name), join(toDir, name));
}
