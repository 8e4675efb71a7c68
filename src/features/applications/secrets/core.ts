import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { addEvent } from '#core/state/change.ts';
import type { Change } from '#core/state/types.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { openTrash } from '#core/state/trash.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { Closed } from '#model/record-schemas.ts';
import { referencesOf, SECRET_KINDS, type SecretKind, SecretName } from '#model/task-secrets.ts';
import { registrySecret, SECRET_LIMITS, SECRET_TABLES, SecretRecord, usersOf, otherUsersOf } from './model.ts';

/** Before this records version, only tasks keep a secret from being removed. */
const OTHER_USERS_VERSION = 12;
const Kind = Type.Union([Type.Literal('secret'), Type.Literal('config')]);

/** Encryption is deterministic, so equal ciphertext means an equal value. */
export const isSameSecret = (a: SecretRecord, b: SecretRecord): boolean =>
  a.registry === b.registry && a.sealed.length === b.sealed.length && a.sealed.every((byte, i) => byte === b.sealed[i]);

export const createSecret = defineCommand({
  name: 'secret.create',
  schema: Closed({ kind: Kind, record: SecretRecord, replace: Type.Boolean() }),
  apply: (change, { kind, record, replace }) => {
    const table = SECRET_TABLES[kind];
    const { name, registry, versionOf } = record;
    const before = table.get(change.state, name);
    if (before !== undefined && !replace)
      return isSameSecret(before, record)
        ? OK
        : refused('already_exists', 'it exists with another value; to change it, add --replace');
    if (before === undefined && table.all(change.state).size >= SECRET_LIMITS.perKind)
      return refused('limit', `the limit of ${SECRET_LIMITS.perKind} ${kind}s is reached; remove unused ones`);
    const login = registry === undefined ? undefined : registrySecret(change.state, registry);
    if (login !== undefined && login.name !== name)
      return refused('already_exists', `secret ${login.name} is the login for ${registry}; replace or remove that one`);
    if (versionOf !== undefined)
      removeUnused(change, kind, (other) => other.versionOf === versionOf, SECRET_LIMITS.unusedVersions);
    table.put(change, name, record);
    const what = before === undefined ? 'created' : 'replaced';
    addEvent(change, `${kind}.${what}`, name, `${kind} ${name} ${what}`);
    return OK;
  },
});

export const removeSecret = defineCommand({
  name: 'secret.remove',
  schema: Closed({ kind: Kind, name: SecretName, trash: Type.Optional(Type.Literal(true)) }),
  apply: (change, { kind, name, trash }) => {
    // A repeated command has no effect.
    if (SECRET_TABLES[kind].get(change.state, name) === undefined) return OK;
    const users = [...(usersOf(change.state, kind).get(name) ?? [])].sort();
    if (users.length > 0)
      return refused('refused', `it is used by ${users.slice(0, 10).join(', ')}; update or remove those tasks first`);
    const others = [...(otherUsersOf(change.state, kind).get(name) ?? [])].sort();
    if (others.length > 0 && logHasReached(change.state, OTHER_USERS_VERSION))
      return refused('refused', `it is used by ${others.slice(0, 10).join(', ')}; change or remove that use first`);
    if (trash) openTrash(change, { kind, name }, []);
    SECRET_TABLES[kind].delete(change, name);
    addEvent(change, `${kind}.removed`, name, `${kind} ${name} removed`);
    return OK;
  },
});

function removeUnused(
  change: Change,
  kind: SecretKind,
  matches: (record: SecretRecord) => boolean,
  keepNewest: number,
): void {
  const users = usersOf(change.state, kind, { withHistory: true });
  const unused = [...SECRET_TABLES[kind].all(change.state).values()]
    .filter((record) => matches(record) && !users.has(record.name))
    .sort((a, b) => b.createdAt - a.createdAt || (a.name < b.name ? -1 : 1));
  for (const { name } of unused.slice(keepNewest)) SECRET_TABLES[kind].delete(change, name);
}

export function removeStackSecrets(change: Change, name: string): void {
  for (const kind of SECRET_KINDS) removeUnused(change, kind, ({ stack }) => stack === name, 0);
}

/** Copies the stack's secrets that the tasks in an open entry of the trash need, since a later `down` removes those that no task uses. */
export function keepStackSecrets({ state, trash }: Change): void {
  for (const { kind, source } of trash?.specs.flatMap(referencesOf) ?? []) {
    const record = SECRET_TABLES[kind].get(state, source);
    if (record?.stack !== undefined) trash?.keep(SECRET_TABLES[kind].prefix, source, record);
  }
}

export const secretsCore: FeatureCore = {
  records: Object.values(SECRET_TABLES),
  commands: [createSecret, removeSecret],
};
