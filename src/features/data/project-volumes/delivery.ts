import { chmod, lchown, lstat, mkdir, readdir, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { type Static, Type } from 'typebox';
import { Compile } from 'typebox/compile';
import { readJson, syncDirectory, writeWhole } from '#adapters/data-dir/data-dir.ts';
import { JOURNAL_DIRECTORY } from '#model/databases.ts';
import { ignoreEnoent } from '#model/errors.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { Delivery, DeliveryId } from './core.ts';
import { moveInPlace } from './edits/in-place.ts';
import { directoryTree, Entries, fileAt, RelativePath, walk } from './manifest.ts';
import { BLOCKED, entryAt, parentsOf } from './merge.ts';

// Carries out a merge in a volume's directory. Nothing else may write there meanwhile. README.md describes the steps.

export const STATE_FILE = 'delivered.json';
export const STAGING = 'incoming';
export const REPLACED = 'replaced';

const Paths = Type.Array(RelativePath);
/** The state is stored in the volume, beside the content, so that both are backed up and restored together. */
const VolumeState = Type.Object({
  seed: Type.String(),
  delivered: Entries,
  /** Unused, but 0.8.0 cannot read a state without it. */
  conflicts: Type.Optional(Type.Array(Type.Unknown())),
  last: Type.Optional(Delivery),
  /** At this time, in ms, the mount held only the project's files. A later write gives a file a later ctime. */
  unwrittenAt: Type.Optional(Type.Number()),
  /** The id of the last choice that was applied to this data. */
  choiceId: Type.Optional(DeliveryId),
  /** The deliveries that can be undone, newest first. */
  replaced: Type.Optional(
    Type.Array(Type.Object({ id: DeliveryId, at: Type.Number(), isChosen: Type.Boolean(), paths: Paths })),
  ),
  /** The last paths that were changed in place since the last start. */
  edited: Type.Optional(Paths),
  /** Moves that may be incomplete. `from` and `to` are directories of the volume. */
  pending: Type.Optional(
    Type.Object({
      from: RelativePath,
      to: RelativePath,
      outgoing: Paths,
      incoming: Paths,
      modes: Type.Array(Type.Tuple([RelativePath, Type.Integer()])),
      /** Containers have the files mounted. Nothing is moved to `to`. */
      isInPlace: Type.Optional(Type.Boolean()),
    }),
  ),
});
export type VolumeState = Static<typeof VolumeState>;
const checker = Compile(VolumeState);

/** Without a base every difference is a conflict, so nothing is overwritten. */
export const volumeStateOf = (stored: unknown): VolumeState =>
  checker.Check(stored) ? stored : { seed: '', delivered: [], conflicts: [] };

/** Completes a delivery that was interrupted. */
export async function openVolume(dir: string): Promise<VolumeState> {
  const state = volumeStateOf(await readJson(join(dir, STATE_FILE)));
  return state.pending === undefined ? state : await commitDelivery(dir, state);
}

/** A backup may have read the files before an edit in place, and the state after it. This takes the files as they are. */
export async function withEditsChecked(dir: string, { edited, ...state }: VolumeState): Promise<VolumeState> {
  if (edited === undefined) return state;
  const mount = directoryTree(join(dir, SEED_CONTENT));
  const tops = new Set(edited);
  const isEdited = (path: string): boolean => [...parentsOf(path), path].some((one) => tops.has(one));
  const expected = new Map(state.delivered.filter(([path]) => isEdited(path)));
  const found: VolumeState['delivered'] = [];
  for (const top of tops)
    if (!parentsOf(top).some((parent) => tops.has(parent)) && (await entryAt(mount, top, false)) !== BLOCKED)
      for await (const entry of walk(mount, top, true)) found.push(entry);
  const isSame =
    found.length === expected.size && found.every(([path, e]) => expected.get(path)?.content === e.content);
  const delivered = [...state.delivered.filter(([path]) => !isEdited(path)), ...found];
  return await commitDelivery(dir, isSame ? state : { ...state, seed: '', delivered });
}

/** Once the first write is durable, the delivery has happened. Every later step can be repeated. */
export async function commitDelivery(dir: string, { pending, ...state }: VolumeState): Promise<VolumeState> {
  const write = (value: VolumeState) => writeWhole(join(dir, STATE_FILE), Buffer.from(JSON.stringify(value)));
  if (pending !== undefined) await write({ ...state, pending });
  if (pending?.isInPlace) await moveInPlace(join(dir, pending.from, SEED_CONTENT), join(dir, SEED_CONTENT), pending);
  else if (pending !== undefined) {
    const [from, to] = [join(pending.from, SEED_CONTENT), join(pending.to, SEED_CONTENT)];
    await moveAll(dir, pending.outgoing, SEED_CONTENT, to);
    await moveAll(dir, pending.incoming, from, SEED_CONTENT);
    for (const [path, mode] of pending.modes) await chmod(fileAt(dir, SEED_CONTENT, path), mode);
    // An overwritten file keeps its owner, because a container's entry point often changes the owner of its files.
    const overwritten = new Set(pending.from === STAGING && process.getuid?.() === 0 ? pending.outgoing : []);
    for (const path of pending.incoming.filter((one) => overwritten.has(one))) {
      const { uid, gid } = await lstat(fileAt(dir, to, path));
      await lchown(fileAt(dir, SEED_CONTENT, path), uid, gid);
    }
  }
  await write(state);
  for (const id of await readdir(join(dir, REPLACED)).catch(() => []))
    if (!state.replaced?.some((one) => one.id === id)) await rm(join(dir, REPLACED, id), { recursive: true });
  return state;
}

/** Moves the paths durably from `source` to `target`, and skips those that `target` has already. */
async function moveAll(dir: string, paths: readonly string[], source: string, target: string): Promise<void> {
  for (const path of paths) {
    if ((await entryAt(directoryTree(dir), join(target, path), false)) !== undefined) continue;
    await mkdir(fileAt(dir, dirname(join(target, path))), { recursive: true });
    // A database's journal would corrupt the file that takes its place.
    const journalsIn = (top: string) => fileAt(dir, join(top, path) + JOURNAL_DIRECTORY);
    await rename(journalsIn(source), journalsIn(target)).catch(ignoreEnoent);
    await rename(fileAt(dir, source, path), fileAt(dir, target, path));
  }
  for (const parent of new Set(paths.flatMap((path) => parentsOf(join(target, path)))))
    await syncDirectory(fileAt(dir, parent));
}
