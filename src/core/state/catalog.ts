import { Type } from 'typebox';
import { logHasReached } from '#model/cluster-version.ts';
import type { FeatureCommand } from '#model/commands.ts';
import { type Checked, Closed, Str } from '#model/record-schemas.ts';
import { RECORD_SCHEMAS } from '#model/records.ts';
import { defineCommand, defineRecord, type StateExtension, tableOf } from './descriptors.ts';
import { CLUSTER_KEY, splitKey } from './keys.ts';
import { formerNames } from './peer-name.ts';
import { recordStartCost } from './start-costs.ts';
import { beginRestartLease, endRestartLease, restartLeases } from './restart-leases.ts';
import { beginUnlimitedLease, endUnlimitedLeases, unlimitedLeases } from './unlimited-leases.ts';
import { OK, refused } from './results.ts';
import type { Catalog, StatePut } from './types.ts';
import { cancelOperation } from './operations.ts';
import { setTieBreaker, tieBreakers } from './tie-breaker.ts';
import { dropTrash, TRASH_RECORDS } from './trash.ts';

// The catalog lists the record kinds and feature commands that this program knows, for validating and applying them.

/** Restores one exported record. An existing one is kept. */
export const importRecord = defineCommand({
  name: 'record.import',
  schema: Closed({ key: Str(1024), value: Type.Unknown() }),
  apply: ({ state, puts }, { key, value }) => {
    const { prefix, id } = splitKey(key);
    const kind = state.catalog.records.get(prefix);
    if (
      kind?.exportedSince === undefined ||
      !logHasReached(state, kind.exportedSince) ||
      id === '' ||
      !kind.check(value).ok
    )
      return refused('refused', `the record ${key} cannot be imported at this cluster version`);
    if (tableOf(state, prefix).has(id)) return refused('already_exists', `the record ${key} exists already`);
    tableOf(state, prefix).set(id, value);
    puts.set(key, value);
    return OK;
  },
});

const KERNEL: StateExtension = {
  records: Object.entries(RECORD_SCHEMAS).map(([prefix, schema]) => defineRecord({ prefix, schema })),
  commands: [importRecord],
};

function indexBy<T>(items: readonly T[], keyOf: (item: T) => string): Map<string, T> {
  const index = new Map<string, T>();
  for (const item of items) {
    if (index.has(keyOf(item))) throw new Error(`'${keyOf(item)}' is registered twice`);
    index.set(keyOf(item), item);
  }
  return index;
}

export function createCatalog(features: readonly StateExtension[]): Catalog {
  const all = [
    KERNEL,
    {
      records: [restartLeases, formerNames, tieBreakers, ...TRASH_RECORDS],
      commands: [beginRestartLease, endRestartLease, recordStartCost, cancelOperation, setTieBreaker, dropTrash],
    },
    { records: [unlimitedLeases], commands: [beginUnlimitedLease, endUnlimitedLeases] },
    ...features,
  ];
  return {
    records: indexBy(
      all.flatMap((one) => one.records ?? []),
      (record) => record.prefix,
    ),
    commands: indexBy(
      all.flatMap((one) => one.commands ?? []),
      (command) => command.name,
    ),
    hooks: all.flatMap((one) => one.afterApply ?? []),
  };
}

export const KERNEL_CATALOG = createCatalog([]);

/** Why this program cannot read a feature's command; undefined if it can. */
export function featureCommandError(catalog: Catalog, { name, body }: FeatureCommand): string | undefined {
  const checked = catalog.commands.get(name)?.check(body);
  if (checked === undefined) return `unknown command '${name}'`;
  return checked.ok ? undefined : `${name}: ${checked.error}`;
}

/** Validates one record of a snapshot. Never throws. */
export function checkStatePair(key: unknown, value: unknown, catalog = KERNEL_CATALOG): Checked<StatePut> {
  if (typeof key !== 'string' || key.length > 1024) return { ok: false, error: 'a key is not a text' };
  const { prefix } = splitKey(key);
  const kind = catalog.records.get(prefix);
  if (kind === undefined || (prefix === CLUSTER_KEY) !== (prefix === key))
    return { ok: false, error: `a record of an unknown kind: ${key.slice(0, 64)}` };
  const checked = kind.check(value);
  return checked.ok
    ? { ok: true, value: { key, value } }
    : { ok: false, error: `${key.slice(0, 64)}: ${checked.error}` };
}
