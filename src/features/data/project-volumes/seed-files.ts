import { text } from 'node:stream/consumers';
import { Compile } from 'typebox/compile';
import type { BackupRecord, ChunkId } from '#model/backups.ts';
import { parseJson } from '#model/json.ts';
import type { MountContext } from './context.ts';
import { presentSeed } from './core/edits.ts';
import type { VolumeState } from './delivery.ts';
import { baseSeed, isAdoptedSeed } from './document.ts';
import { DIRECTORY, Entries, type Manifest } from './manifest.ts';
import { newestOf } from './stored-volumes.ts';

// Reads single files of a seed or a backup, and fetches no others.

/** The only part of a seed's snapshot. */
export const SEED_PART = 'volume/files';
/** The seed's manifest, beside its content. Shipped files and the uploads of releases up to 0.6.0 have none. */
export const CHECKSUMS_FILE = 'checksums.json';
const checker = Compile(Entries);

/** Runs `work` with a local snapshot of only these paths. The whole index of `backup` is then on this machine too. */
export async function withPaths<T>(
  { blobs, selections }: MountContext,
  { root, holders }: BackupRecord,
  paths: readonly string[],
  signal: AbortSignal,
  work: (selection: ChunkId) => Promise<T>,
): Promise<T> {
  // Only the fetch of a whole snapshot also asks machines that are not its holders.
  for await (const chunks of blobs.trees.indexChunksOf(root, signal))
    await blobs.get({ chunks, holders }, signal).catch(() => blobs.get({ root, holders }, signal));
  const selection = { root: await blobs.trees.select(root, paths, signal), holders };
  selections.add(selection);
  try {
    await blobs.get(selection, signal);
    return await work(selection.root);
  } finally {
    selections.delete(selection);
  }
}

/** Undefined if the snapshot has no such file. */
export const readJsonIn = (ctx: MountContext, backup: BackupRecord, path: string, signal: AbortSignal) =>
  withPaths(ctx, backup, [path], signal, async (root): Promise<unknown> => {
    for await (const files of ctx.blobs.trees.list(root, signal))
      if (files.some((file) => file.path === path))
        return parseJson(await text(ctx.blobs.trees.read(root, path, signal)));
    return undefined;
  });

export async function checksumsOf(
  ctx: MountContext,
  seed: BackupRecord,
  signal: AbortSignal,
): Promise<Manifest | undefined> {
  const stored = await readJsonIn(ctx, seed, `${SEED_PART}/${CHECKSUMS_FILE}`, signal);
  return checker.Check(stored) ? new Map(stored) : undefined;
}

/** Undefined if the cluster does not have the seed, or its manifest. */
export async function seedManifest(
  ctx: MountContext,
  seed: string,
  signal: AbortSignal,
): Promise<Manifest | undefined> {
  const snapshot = newestOf(ctx, seed);
  return snapshot && (await checksumsOf(ctx, snapshot, signal));
}

type ChangedFile = { readonly path: string; readonly mode: number };

const onlyIn = (one: Manifest, other: Manifest): ChangedFile[] =>
  [...one].flatMap(([path, { content, mode }]) =>
    content === DIRECTORY || (other.get(path)?.content === content && other.get(path)?.mode === mode)
      ? []
      : { path, mode },
  );

/**
 * The files and links that `to` adds, changes or lacks. Undefined if a manifest is missing. A saved edit of `from` is in the mount
 * already, but the service has not started with it, so both versions are compared.
 */
export async function changedFiles(
  ctx: MountContext,
  from: string,
  to: string,
  signal: AbortSignal,
): Promise<ChangedFile[] | undefined> {
  const changed: ChangedFile[][] = [];
  for (const seed of new Set([from, presentSeed(ctx.peer.state(), from)])) {
    if (seed === to) continue;
    const before = await seedManifest(ctx, seed, signal);
    const after = await seedManifest(ctx, to, signal);
    if (before === undefined || after === undefined) return undefined;
    changed.push(onlyIn(before, after), onlyIn(after, before));
  }
  return changed.flat();
}

/** The base of the merge of `seed`: what was delivered before or, for an adopted folder without a delivery, its `baseSeed`. */
export async function mergeBase(
  ctx: MountContext,
  { project, volume, seed }: { readonly project: string; readonly volume: string; readonly seed: string },
  state: VolumeState,
  signal: AbortSignal,
): Promise<Manifest> {
  const isFirst = state.seed === '' && isAdoptedSeed(seed);
  return new Map(isFirst ? await seedManifest(ctx, baseSeed(project, volume), signal) : state.delivered);
}
