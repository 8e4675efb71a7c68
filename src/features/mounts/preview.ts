import { createHash } from 'node:crypto';
import { basename, dirname } from 'node:path';
import { text } from 'node:stream/consumers';
import { type Static, Type } from 'typebox';
import { pacer } from '../../driver/pacer.ts';
import { type BackupRecord, dataSetOf } from '../../model/backups.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { parseJson } from '../../model/json.ts';
import { CLOSED } from '../../model/record-schemas.ts';
import { isReproducible, SEED_CONTENT } from '../../model/task-mounts.ts';
import type { TreeFile } from '../../ports/data-trees.ts';
import type { ApiContext } from '../../services/api/context.ts';
import type { MountContext } from './context.ts';
import { Choice, choiceRecords, conflictRecords, liveRecords, newestSeed, Seed, Summary } from './core.ts';
import { STATE_FILE, volumeStateOf } from './delivery.ts';
import { DIRECTORY, Entries, readManifest, type Tree } from './manifest.ts';
import { planMerge } from './merge.ts';
import { SEED_PART } from './seeding.ts';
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
});
export type BindPreview = Static<typeof BindPreview>;

/** The tasks of a project that receive the files of a bind. */
export const bindHolders = ({ peer }: MountContext, project: string, volume: string) =>
  [...peer.state().tasks.values()].flatMap((task) => {
    const mounts = task.spec.volumes.filter(({ name, seed }) => name === volume && seed);
    const seed = mounts[0]?.seed;
    if (seed === undefined || task.spec.stack !== project || task.spec.oneOff) return [];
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
    present === seed && !isWithheld && choice !== 'use-project';
  const order = choiceRecords.get(ctx.peer.state(), volume);
  const uploaded = holder?.seed ?? (order?.undoes && order.seed) ?? newestSeed(ctx.peer.state(), seed);
  if (isSettled(writable ? holder?.seed : uploaded, holder?.isWithheld)) return {};
  const name = writable && (holder?.task.spec.name ?? (await locateVolumes(ctx, project, [volume])).get(volume));
  const slot = holder?.task.slots[0]?.state;
  // If the backup fails, the preview uses an older one. The machine that delivers plans again in any case.
  if (name && slot?.kind === 'assigned' && holder?.task.spec.backup)
    await data.backUpNow(dataSetOf(name, 0), slot.node, signal).catch((error: unknown) => {
      ctx.log.debug({ volume, error: String(error) }, 'previewing a delivery against an older backup');
    });
  const part = `volume/${volume}`;
  const backup = name ? newestOf(ctx, name) : undefined;
  const isSaved = backup !== undefined && (await partsIn(ctx, backup, signal)).includes(part);
  const snapshot = isSaved ? backup : newestOf(ctx, uploaded ?? seed);
  if (snapshot === undefined) return {};
  const { mount, stored, load } = await openSnapshot(ctx, snapshot, isSaved ? part : SEED_PART, signal);
  const state = isSaved ? volumeStateOf(stored) : undefined;
  const presentSeed = holder?.seed ?? (state?.seed || uploaded) ?? seed;
  if (isSettled(presentSeed, holder?.isWithheld ?? state?.last?.withheld)) return {};
  const isUndone = !writable && order?.undoes !== undefined && order.seed === uploaded;
  const next = new Map(files);
  const delivered = new Map(state?.delivered);
  // Before a deletion, the plan also checks that the application has changed no other file.
  const comparesAll = choice === 'use-project' || [...delivered.keys()].some((path) => !next.has(path));
  const isCompared = (path: string): boolean =>
    next.has(path)
      ? comparesAll || next.get(path)?.content !== delivered.get(path)?.content
      : choice !== 'use-project' && delivered.has(path);
  await load(state ? isCompared : () => true);
  const base = state ? delivered : await readManifest(mount, volume);
  const keepsFiles = isUndone || state?.last?.withheld === 'deletions';
  const { summary } = await planMerge({ base, next, mount, choice, writable, keepsFiles });
  return { change: { ...summary, presentSeed }, ...(liveRecords.get(ctx.peer.state(), volume) && { wasLive: true }) };
}

/** Opens one part of a snapshot as a tree, and reads its state file if it has one. */
async function openSnapshot(ctx: MountContext, backup: BackupRecord, part: string, signal: AbortSignal) {
  const { root, holders, files: count, sizeBytes } = backup;
  if (count > LIMIT.files || (sizeBytes > LIMIT.fetchedBytes && !holders.includes(ctx.peer.self)))
    throw new TaskOrgError('refused', 'its data is too large to compare on this machine');
  await ctx.blobs.get(backup, signal);
  const { trees } = ctx.blobs;
  const top = `${part}/${SEED_CONTENT}`;
  const files = new Map<string, TreeFile>();
  let stored: unknown;
  for await (const batch of trees.list(root, signal))
    for (const file of batch)
      if (`${file.path}/`.startsWith(`${top}/`)) files.set(file.path.slice(top.length + 1), file);
      else if (file.path === `${part}/${STATE_FILE}`)
        stored = parseJson(await text(trees.read(root, file.path, signal)));
  const children = Map.groupBy([...files.keys()].filter(Boolean), (path) => dirname(path));
  const contents = new Map<string, string>();
  async function read(paths: string[]): Promise<void> {
    let [path, leftBytes, sum] = ['', 0, createHash('sha256')];
    for await (const item of trees.walk(root, paths, signal)) {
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
      if (hashed && !contents.has(path)) await read([path]);
      const content = contents.get(path) ?? 'file:';
      if (kind === 'link') return { content, mode: 0 };
      return { content, mode, sizeBytes, modifiedAt: Math.floor(modifiedAt / 1000) };
    },
  };
  /** Reads the wanted files and all links in one walk, since each walk scans the index. Call it before using `mount`. */
  const load = (isWanted: (name: string) => boolean): Promise<void> =>
    read([...files].flatMap(([name, { path, kind }]) => (kind === 'link' || isWanted(name) ? path : [])));
  return { mount, stored, load };
}
