import type { Static, TSchema } from 'typebox';
import type { ApplyResult } from '#model/commands.ts';
import { checker } from '#model/record-schemas.ts';
import type { ApplyHook, Change, ClusterState, CommandDescriptor, RecordDescriptor } from './types.ts';
import type { TaskId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Refusal } from './results.ts';
import { logHasReached } from '#model/cluster-version.ts';

// Declares kinds of records and commands. One declaration covers storage, snapshots, validation, export and notices.

export interface RecordTable<T> extends RecordDescriptor {
  /** Iteration order differs between peers: a command must sort before its result depends on it. */
  all(state: ClusterState): ReadonlyMap<string, T>;
  get(state: ClusterState, id: string): T | undefined;
  /** Records are immutable, and hold no `undefined`. The value must fit the schema, or other peers refuse snapshots. */
  put(change: Change, id: string, value: T): void;
  delete(change: Change, id: string): void;
}

const NONE: ReadonlyMap<string, unknown> = new Map();

export function tableOf(state: ClusterState, prefix: string): Map<string, unknown> {
  let table = state.tables.get(prefix);
  if (table === undefined) state.tables.set(prefix, (table = new Map()));
  return table;
}

export function defineRecord<S extends TSchema>(definition: {
  readonly prefix: string;
  readonly schema: S;
  readonly exportedSince?: number;
  /** A removal that uses the trash keeps it there, and a restore puts it back. */
  readonly restorable?: boolean;
}): RecordTable<Static<S>> {
  const { prefix, schema, exportedSince, restorable = false } = definition;
  const all = (state: ClusterState) => (state.tables.get(prefix) ?? NONE) as ReadonlyMap<string, Static<S>>;
  return {
    prefix,
    exportedSince,
    schema,
    check: checker(schema),
    all,
    get: (state, id) => all(state).get(id),
    put: (change, id, value) => {
      tableOf(change.state, prefix).set(id, value);
      change.puts.set(`${prefix}/${id}`, value);
    },
    delete: (change, id) => {
      const value = restorable ? all(change.state).get(id) : undefined;
      if (value !== undefined) change.trash?.keep(prefix, id, value);
      if (change.state.tables.get(prefix)?.delete(id)) change.puts.set(`${prefix}/${id}`, null);
    },
  };
}

export function defineCommand<S extends TSchema>(definition: {
  readonly name: string;
  readonly schema: S;
  readonly leaderOnly?: boolean;
  readonly affectsPlacement?: true;
  readonly begins?: CommandDescriptor<Static<S>>['begins'];
  readonly apply: (change: Change, body: Static<S>) => ApplyResult;
}): CommandDescriptor<Static<S>> {
  const { name, schema, leaderOnly = false, affectsPlacement, begins, apply } = definition;
  return {
    name,
    leaderOnly,
    ...(affectsPlacement && { affectsPlacement }),
    ...(begins && { begins }),
    apply,
    schema,
    check: checker(schema),
    create: ({ by, at }, body) => ({ type: 'feature', by, at, name, body }),
  };
}

/** What a feature adds to the replicated state machine. */
export interface StateExtension {
  readonly records?: readonly RecordDescriptor[];
  readonly commands?: readonly CommandDescriptor[];
  readonly afterApply?: ApplyHook;
}

/** The first objection of any feature to a new or updated task. */
export function featureRefusal(state: ClusterState, id: TaskId, spec: TaskSpec): Refusal | undefined {
  for (const hook of state.catalog.hooks) {
    const refusal = logHasReached(state, hook.since) ? hook.checkTask?.(state, id, spec) : undefined;
    if (refusal !== undefined) return refusal;
  }
  return undefined;
}

/** See `ApplyHook.awaitsMachine`. */
export function whyAwaitsMachine(...args: Parameters<NonNullable<ApplyHook['awaitsMachine']>>): string | undefined {
  return args[0].catalog.hooks.flatMap((hook) => hook.awaitsMachine?.(...args) ?? [])[0];
}

/** See `ApplyHook.whyBarred`. */
export function whyBarred(...args: Parameters<NonNullable<ApplyHook['whyBarred']>>): string | undefined {
  return args[0].catalog.hooks.find((hook) => hook.whyBarred)?.whyBarred?.(...args);
}

/** See `ApplyHook.isAway`. */
export function isAway(...args: Parameters<NonNullable<ApplyHook['isAway']>>): boolean {
  return args[0].catalog.hooks.find((hook) => hook.isAway)?.isAway?.(...args) ?? false;
}

export const seedsOfFeatures = (state: ClusterState): string[] =>
  state.catalog.hooks.flatMap((hook) => (logHasReached(state, 9) && hook.seedsInUse?.(state)) || []);

/** Names whatever features have listening on this TCP port of every machine. */
export const portOwners = (state: ClusterState, port: number): string[] =>
  state.catalog.hooks.flatMap((hook) => hook.portOwner?.(state, port) ?? []);
