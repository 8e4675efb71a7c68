import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import type { ClusterState } from '#core/state/types.ts';
import { Bytes, CLOSED, Closed, Str, Whole } from '#model/record-schemas.ts';
import { referencesOf, type SecretKind, SecretName } from '#model/task-secrets.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';
import { histories, revisionSpecs, rollouts } from '#features/applications/rolling-updates/model.ts';

export const SECRET_LIMITS = {
  /** With its metadata, a value fits in one command. */
  valueBytes: 60 * 1024,
  perKind: 2000,
  /** Earlier versions of a stack's secret that are kept for rollbacks. */
  unusedVersions: 20,
} as const;

/** The records version from which the variables of a task outside a stack are encrypted too. */
export const SEALED_TASKS_VERSION = 15;

/** What a task's variables are encrypted for. No stack can have the name that the other tasks share. */
export const envOwner = ({ stack }: { readonly stack?: string | undefined }): string => stack ?? '(none)';

export const SECRET_METADATA = {
  name: SecretName,
  labels: Type.Optional(Type.Record(Type.String({ pattern: '^.{1,64}$' }), Str(128), { ...CLOSED, maxProperties: 16 })),
  stack: Type.Optional(Type.String({ pattern: NAME_PATTERN, description: 'removed with this stack' })),
  registry: Type.Optional(
    Type.String({
      pattern: '^[a-z0-9.:\\[\\]-]{1,255}$',
      description: 'the value is USER:PASSWORD for this image registry',
    }),
  ),
};

export const SecretRecord = Closed({
  ...SECRET_METADATA,
  sealed: Bytes,
  createdAt: Whole(),
  versionOf: Type.Optional(SecretName),
});
export type SecretRecord = Static<typeof SecretRecord>;

export const SecretView = Type.Object({
  ...SECRET_METADATA,
  createdAt: Type.Number(),
  tasks: Type.Array(Type.String()),
  otherUsers: Type.Optional(
    Type.Array(Type.String(), { description: 'the jobs, schedules, chains, instances and settings that need it' }),
  ),
});
export type SecretView = Static<typeof SecretView>;

export const SECRET_TABLES = {
  secret: defineRecord({ prefix: 'secret', schema: SecretRecord, exportedSince: 8, restorable: true }),
  config: defineRecord({ prefix: 'config', schema: SecretRecord, exportedSince: 8, restorable: true }),
};

/**
 * Names of tasks, by the name of the secret or config that they use. An update also uses the specs that still run, and the one
 * that a failure returns to. `withHistory` adds every revision that a rollback could choose.
 */
export function usersOf(state: ClusterState, kind: SecretKind, { withHistory = false } = {}): Map<string, Set<string>> {
  const users = new Map<string, Set<string>>();
  const specs = [...state.tasks.values()].flatMap(({ id, spec, rollout }) => [
    spec,
    ...(rollout?.held ?? []).map((held) => held.spec),
    ...(histories.get(state, id) ?? [])
      .filter(({ revision }) => withHistory || revision === rollouts.get(state, id)?.fallback)
      .flatMap(({ revision }) => revisionSpecs.get(state, `${id}.${revision}`) ?? []),
  ]);
  for (const spec of specs)
    for (const { source } of referencesOf(spec).filter((reference) => reference.kind === kind))
      users.set(source, (users.get(source) ?? new Set<string>()).add(spec.name));
  return users;
}

/** Returns the users that are not tasks, by the name of the secret or config that they need. */
export function otherUsersOf(state: ClusterState, kind: SecretKind): Map<string, Set<string>> {
  const users = new Map<string, Set<string>>();
  for (const { name, specs } of state.catalog.hooks.flatMap((hook) => hook.secretUsers?.(state) ?? []))
    for (const { source } of specs.flatMap(referencesOf).filter((reference) => reference.kind === kind))
      users.set(source, (users.get(source) ?? new Set<string>()).add(name));
  return users;
}

export const registrySecret = (state: ClusterState, registry: string): SecretRecord | undefined =>
  [...SECRET_TABLES.secret.all(state).values()].find((record) => record.registry === registry);

export const hasSecret = (state: ClusterState, kind: SecretKind, name: string): boolean =>
  SECRET_TABLES[kind].get(state, name) !== undefined;
