import { createHash } from 'node:crypto';
import { basename, dirname } from 'node:path';
import { type Static, Type } from 'typebox';
import { pacer } from '#driver/pacer.ts';
import { type BackupRecord, type ChunkId, dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { CLOSED } from '#model/record-schemas.ts';
import { holdsVolume, isReproducible, SEED_CONTENT } from '#model/task-mounts.ts';
import type { TreeFile } from '#ports/data-trees.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { MountContext } from './context.ts';
import { Choice, choiceRecords, conflictRecords, liveRecords, newestSeed, Seed, Summary } from './core.ts';
import { withEdits } from './core/edits.ts';
import { STATE_FILE, volumeStateOf } from './delivery.ts';
import { isAdoptedSeed } from './document.ts';
import { DIRECTORY, Entries, looksDelivered, readManifest, type Tree } from './manifest.ts';
import { planMerge } from './merge.ts';
import { isSameSeed } from './names.ts';
import { checksumsOf, mergeBase, readJsonIn, SEED_PART, withPaths } from './seed-files.ts';
import { locateVolumes, newestOf, partsIn } from './stored-volumes.ts';

// Plans a delivery against the mount's newest backup or, without one, against the files that were uploaded last.

const LIMIT = { files: 1_000_000, fetchedBytes: 1024 ** 3 };

export const PreviewRequest = Type.Object(
  { seed: Seed, writable: Type.Boolean(), choice: Choice, files: Entries },
  CLOSED,
);
export type PreviewRequest = Static<typeof PreviewRequest>;
export const BindPreview = Type.Object({
  change: Type.Optional(Type.Object({ ...Summary.properties, presentSeed: Seed }, { description: 'absent if none' })),
  wasLive: Type.Optional(Type.Boolean({ description: 'its directory was made a live folder' })),
  changesFiles: Type.Optional(Type.Boolean({ description: 'the delivery would add, replace or delete something' })),
});
export type BindPreview = Static<typeof BindPreview>;

/** The tasks of a project that receive the files of a bind. */
export const bindHolders = ({ peer }: MountContext, project: string, volume: string) =>
  [...peer.state().tasks.values()].flatMap((task) => {
    if (task.spec.stack !== project || task.spec.oneOff) return [];
    const mounts = withEdits(peer.state(), task.spec).volumes.filter(({ name, seed }) => name === volume && seed);
    const seed = mounts[0]?.seed;
    if (seed === undefined) return [];
    const isWithheld = Boolean(conflictRecords.get(peer.state(), `${task.id}.${volume}`)?.count);
    return { task, seed, isWithheld, isCopy: mounts.every(isReproducible) };
  });

export async function previewDelivery(
  ctx: MountContext,
  { data }: ApiContext,
  { project, volume }: { readonly project: string; readonly volume: string },
  { seed, writable, choice, files }: PreviewRequest,
  signal: AbortSignal,
): Promise<BindPreview> {
  const [holder] = bindHolders(ctx, project, volume);
  const isSettled = (present: string | undefined, isWithheld: unknown): boolean =>
    isSameSeed(present ?? '', seed) && !isWithheld && choice !== 'use-project';
  const order = choiceRecords.get(ctx.peer.state(), volume);
  const uploaded = holder?.seed ?? (order?.undoes && order.seed) ?? newestSeed(ctx.peer.state(), seed);
  if (isSettled(writable ? holder?.seed : uploaded, holder?.isWithheld)) return {};
  const isPartial = isAdoptedSeed(seed);
  // An adopted folder has no seed before its first delivery.
  const isFirst = isPartial && holder === undefined;
  const task = isFirst
    ? [...ctx.peer.state().tasks.values()].find(({ spec }) => spec.stack === project && holdsVolume(spec, volume))
    : holder?.task;
  const name = writable && (task?.spec.name ?? (await locateVolumes(ctx, project, [volume])).get(volume));
  const slot = task?.slots[0]?.state;
  // If the backup fails, the preview uses an older one. The machine that delivers plans again in any case.
  if (name && slot?.kind === 'assigned' && task?.spec.backup)
    await data.backUpNow(dataSetOf(name, 0), slot.node, signal).catch((error: unknown) => {
      ctx.log.debug({ volume, error: String(error) }, 'previewing a delivery against an older backup');
    });
  const part = `volume/${volume}`;
  const backup = name ? newestOf(ctx, name) : undefined;
  const isSaved = backup !== undefined && (await partsIn(ctx, backup, signal)).includes(part);
  const snapshot = isSaved ? backup : newestOf(ctx, uploaded ?? seed);
  if (snapshot === undefined || (isFirst && !isSaved)) return {};
  const state = isSaved ? volumeStateOf(await readJsonIn(ctx, snapshot, `${part}/${STATE_FILE}`, signal)) : undefined;
  const presentSeed = holder?.seed ?? (state?.seed || uploaded) ?? seed;
  if (!isFirst && isSettled(presentSeed, holder?.isWithheld ?? state?.last?.withheld)) return {};
  const isUndone = !writable && order?.undoes !== undefined && order.seed === uploaded;
  const next = new Map(files);
  const delivered = state
    ? await mergeBase(ctx, { project, volume, seed }, state, signal)
    : new Map(await checksumsOf(ctx, snapshot, signal));
  const { mount, load } = await openSnapshot(ctx, snapshot, isSaved ? part : SEED_PART, signal);
  // Before a deletion, the plan also checks that the application has changed no other file.
  const comparesAll = choice === 'use-project' || [...delivered.keys()].some((path) => !next.has(path));
  const isCompared = (path: string): boolean =>
    next.has(path)
      ? comparesAll || next.get(path)?.content !== delivered.get(path)?.content
      : choice !== 'use-project' && delivered.has(path);
  const isKept = (path: string): boolean =>
    choice !== 'use-project' && next.get(path)?.content === delivered.get(path)?.content;
  // The machine that delivers also looks at the change times, which a backup lacks.
  const known = (path: string, { sizeBytes, modifiedAt }: TreeFile): string | undefined =>
    !state || (isKept(path) && looksDelivered(delivered.get(path), sizeBytes, modifiedAt))
      ? delivered.get(path)?.content
      : undefined;
  await load(state ? isCompared : () => true, known);
  const base = state ? delivered : await readManifest(mount, volume);
  const keepsFiles = isUndone || state?.last?.withheld === 'deletions';
  const { summary, moves } = await planMerge({ base, next, mount, choice, writable, keepsFiles, isPartial });
  const changesFiles = Object.values(moves).some((list) => list.length > 0);
  return {
    change: { ...summary, presentSeed },
    changesFiles,
    ...(liveRecords.get(ctx.peer.state(), volume) && { wasLive: true }),
  };
}

/** Opens one part of a snapshot as a tree. Its index must be on this machine. */
async function openSnapshot(ctx: MountContext, backup: BackupRecord, part: string, signal: AbortSignal) {
  const { root, holders, files: count } = backup;
  const tooLarge = new TaskOrgError('refused', 'its data is too large to compare on this machine');
  if (count > LIMIT.files) throw tooLarge;
  const { trees } = ctx.blobs;
  const top = `${part}/${SEED_CONTENT}`;
  const files = new Map<string, TreeFile>();
  for await (const batch of trees.list(root, signal))
    for (const file of batch)
      if (`${file.path}/`.startsWith(`${top}/`)) files.set(file.path.slice(top.length + 1), file);
  const children = Map.groupBy([...files.keys()].filter(Boolean), (path) => dirname(path));
  const contents = new Map<string, string>();
  let readBytes = 0;
  async function read(wanted: readonly TreeFile[]): Promise<void> {
    readBytes += wanted.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0);
    if (readBytes > LIMIT.fetchedBytes && !holders.includes(ctx.peer.self)) throw tooLarge;
    const paths = wanted.map(({ path }) => path);
    if (paths.length > 0) await withPaths(ctx, backup, paths, signal, (selection) => hashFiles(selection, paths));
  }
  async function hashFiles(selection: ChunkId, paths: string[]): Promise<void> {
    let [path, leftBytes, sum] = ['', 0, createHash('sha256')];
    for await (const item of trees.walk(selection, paths, signal)) {
      if ('path' in item) [path, leftBytes, sum] = [item.path, item.sizeBytes, createHash('sha256')];
      else [leftBytes, sum] = [leftBytes - item.length, sum.update(item)];
      if ('path' in item && item.kind === 'link') contents.set(path, `link:${item.target}`);
      else if (leftBytes === 0) contents.set(path, `file:${sum.digest('base64')}`);
    }
  }
  const pace = pacer();
  const mount: Tree = {
    names: async (path) => children.get(path || '.')?.map((child) => basename(child)) ?? [],
    entry: async (relative, hashed) => {
      await pace();
      const file = files.get(relative);
      if (file === undefined || file.kind === 'other') return undefined;
      const { path, kind, mode, sizeBytes, modifiedAt } = file;
      if (kind === 'directory') return { content: DIRECTORY, mode };
      if (hashed && !contents.has(path)) await read([file]);
      const content = contents.get(path) ?? 'file:';
      if (kind === 'link') return { content, mode: 0 };
      return { content, mode, sizeBytes, modifiedAt: Math.floor(modifiedAt / 1000) };
    },
  };
  /** Reads the wanted files and all links in one walk, since each walk scans the index. Call it before using `mount`. */
  async function load(
    isWanted: (name: string) => boolean,
    known: (name: string, file: TreeFile) => string | undefined,
  ) {
    const unknown = [...files].flatMap(([name, file]) => {
      const content = known(name, file);
      if (content !== undefined) contents.set(file.path, content);
      return content === undefined && (file.kind === 'link' || (file.kind === 'file' && isWanted(name))) ? file : [];
    });
    await read(unknown);
  }
  return { mount, load };
}
