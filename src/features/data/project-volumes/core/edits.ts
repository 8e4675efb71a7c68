import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ApplyHook, Change, ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { SEED_PATTERN, type TaskSpec } from '#model/task-spec.ts';

// Saved edits of read-only binds. They are recorded beside the specs, so they restart nothing and add no revision. See ../edits/README.md.

export const EDITS_VERSION = 15;
export const MAX_BINDS_PER_COMMAND = 128;
/** An edit that was in effect for this long before a deployment belongs to the revision that the deployment replaces. */
export const SETTLED_MS = 10 * 60_000;

const Seed = Type.String({ pattern: SEED_PATTERN });
/** Identifies a folder of a machine. Only that machine knows its path. */
const Folder = Closed({ node: NodeIdSchema, id: Str(32) });

const Home = Closed({
  /** Absent if the bind was last deployed from a place that no peer watches. */
  folder: Type.Optional(Folder),
  /** The seed of that deployment, which may not be applied yet. */
  deployed: Seed,
  /** The folder's files when they were last delivered. While it still has those, it delivers nothing. */
  seen: Seed,
});

/** By volume. */
export const bindHomes = defineRecord({ prefix: 'mount-home', schema: Home, restorable: true });

/** By a seed that specs name: the files that their read-only mounts get in its place. */
export const bindEdits = defineRecord({
  prefix: 'mount-edit',
  schema: Closed({ seed: Seed, at: Whole(), settled: Type.Optional(Seed) }),
  restorable: true,
});

const isStored = (state: ClusterState, seed: string): boolean => state.dataSets.has(dataSetOf(seed, 0));

export const hasEdits = (state: ClusterState, seed: string): boolean => bindEdits.get(state, seed) !== undefined;

/** The files that a read-only mount of `seed` has now. A last edit from after `untilMs` is left out. */
export function presentSeed(state: ClusterState, seed: string, untilMs = Number.POSITIVE_INFINITY): string {
  const edit = bindEdits.get(state, seed);
  const isSettled = edit !== undefined && untilMs >= edit.at - SETTLED_MS;
  const edited = edit !== undefined && edit.at <= untilMs ? edit.seed : isSettled ? edit.settled : undefined;
  return edited !== undefined && isStored(state, edited) ? edited : seed;
}

/** By volume: the seeds of the binds that the task only reads. A test stack keeps the files that it began with. */
export function copiedBinds(spec: TaskSpec): Map<string, string> {
  const volumes = isInTestStack(spec) ? [] : spec.volumes;
  const isWritten = (volume: string): boolean => volumes.some(({ name, readOnly }) => name === volume && !readOnly);
  return new Map(volumes.flatMap(({ name, seed }) => (seed === undefined || isWritten(name) ? [] : [[name, seed]])));
}

export function withEdits(state: ClusterState, spec: TaskSpec, untilMs?: number): TaskSpec {
  const copied = copiedBinds(spec);
  const volumes = spec.volumes.map((mount) =>
    mount.seed !== undefined && copied.has(mount.name)
      ? { ...mount, seed: presentSeed(state, mount.seed, untilMs) }
      : mount,
  );
  return { ...spec, volumes };
}

/** The services that mount a bind. It is empty if any task writes to the bind. */
export function readersOf(state: ClusterState, volume: string): { task: TaskRecord; seed: string }[] {
  const users = [...state.tasks.values()].filter(
    ({ spec }) => !spec.oneOff && spec.volumes.some(({ name }) => name === volume),
  );
  const readers = users.flatMap((task) => {
    const seed = copiedBinds(task.spec).get(volume);
    return seed === undefined ? [] : { task, seed };
  });
  return readers.length === users.length ? readers : [];
}

/** Makes `seed` stand for its own files again. The record stays, because running replicas must change back. */
function discardEdits(change: Change, seed: string): void {
  if (hasEdits(change.state, seed)) bindEdits.put(change, seed, { seed, at: change.at });
}

/** The task's read-only binds get exactly the files that its spec names. */
export function discardEditsOf(change: Change, spec: TaskSpec): void {
  for (const seed of copiedBinds(spec).values()) discardEdits(change, seed);
}

export const recordHomes = defineCommand({
  name: 'mounts.homes',
  schema: Closed({
    binds: Type.Array(Closed({ volume: Str(63), home: Home }), { maxItems: MAX_BINDS_PER_COMMAND }),
    /** Leaves the binds alone that have a record. */
    isFirst: Type.Optional(Type.Literal(true)),
  }),
  apply: (change, { binds, isFirst }) => {
    for (const { volume, home } of binds) {
      if (isFirst && bindHomes.get(change.state, volume) !== undefined) continue;
      bindHomes.put(change, volume, home);
      discardEdits(change, home.deployed);
    }
    return OK;
  },
});

export const recordEdit = defineCommand({
  name: 'mounts.edit',
  schema: Closed({ volume: Str(63), folder: Folder, seed: Seed, deleted: Whole() }),
  apply: (change, { volume, folder, seed, deleted }) => {
    const { state, at } = change;
    const home = bindHomes.get(state, volume);
    if (home?.folder?.node !== folder.node || home.folder.id !== folder.id)
      return refused('stale', 'it was deployed from another folder since');
    const readers = readersOf(state, volume);
    const [first] = readers.toSorted((a, b) => (a.task.id < b.task.id ? -1 : 1));
    if (first === undefined) return refused('not_found', `no service only reads ${volume}`);
    if (!isStored(state, seed)) return refused('stale', `the files ${seed} are not in the cluster`);
    const { name, stack } = first.task.spec;
    const former = presentSeed(state, first.seed);
    const isFirstOfSeries = at - (bindEdits.get(state, first.seed)?.at ?? 0) >= SETTLED_MS;
    const undo = `task-org compose -p ${stack} restore-files ${volume} ${former.slice(-32)}`;
    if (isFirstOfSeries || deleted > 0)
      addEvent(change, 'mount.edited', name, `task ${name}: an edit of ${volume} was delivered; to undo: ${undo}`);
    discardEdits(change, seed);
    for (const base of new Set([home.deployed, ...readers.map((one) => one.seed)])) {
      const settled = settledSeed(change, base);
      bindEdits.put(change, base, { seed, at, ...(settled !== base && { settled }) });
    }
    bindHomes.put(change, volume, { ...home, seen: seed });
    return OK;
  },
});

/** The last files of `base` that were in effect for long enough. */
function settledSeed({ state, at }: Change, base: string): string {
  const edit = bindEdits.get(state, base);
  return edit !== undefined && at - edit.at >= SETTLED_MS ? edit.seed : (edit?.settled ?? base);
}

export const editsHook: ApplyHook = {
  since: EDITS_VERSION,
  // A restart that names seeds asks for exactly those files.
  run: (change, command) => {
    if (command.type === 'task.desire') for (const { seed } of command.seeds ?? []) discardEdits(change, seed);
  },
  // A rollback must undo the edit that was made for this update, and no edit from long before.
  onTaskUpdate: (change, before, after) => {
    for (const [volume, base] of copiedBinds(before.spec)) {
      if (!hasEdits(change.state, base) || copiedBinds(after.spec).get(volume) === base) continue;
      if (readersOf(change.state, volume).some(({ task, seed }) => task.id !== before.id && seed === base)) continue;
      const seed = settledSeed(change, base);
      bindEdits.put(change, base, { seed, at: change.at, ...(seed !== base && { settled: seed }) });
    }
    return after;
  },
};

/** The seeds that must be kept besides `named`, which specs name. */
export function seedsOfEdits(state: ClusterState, named: readonly string[]): string[] {
  const deployed = [...bindHomes.all(state).values()].map((home) => home.deployed);
  const edited = [...named, ...deployed].flatMap((base) => {
    const edit = bindEdits.get(state, base);
    return edit === undefined ? [] : [edit.seed, edit.settled ?? base];
  });
  return [...deployed, ...edited];
}

/** Call this after seeds were deleted. */
export function pruneEdits(change: Change): void {
  for (const [base, { seed }] of [...bindEdits.all(change.state)])
    if (!isStored(change.state, base) || !isStored(change.state, seed)) bindEdits.delete(change, base);
}

/** Forgets the homes of a project's binds that no service reads. `prefix` is that of its seeds. */
export function removeHomes(change: Change, prefix: string): void {
  for (const [volume, { deployed }] of [...bindHomes.all(change.state)])
    if (deployed.startsWith(prefix) && readersOf(change.state, volume).length === 0) bindHomes.delete(change, volume);
}

export const editRecords = [bindHomes, bindEdits];
