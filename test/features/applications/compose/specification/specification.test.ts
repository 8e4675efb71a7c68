import { readFileSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import { parse } from 'yaml';
import { isRecord } from '#model/schema-check.ts';
import { errorsOf } from '../project.ts';
import type { Account, Expected } from './accounts.ts';
import { LIFECYCLE_KEYS } from './lifecycle-keys.ts';
import { NETWORK_KEYS, SERVICE_NETWORK_KEYS } from './network-keys.ts';
import { outcomeOf } from './outcome.ts';
import { PROJECT_KEYS } from './project-keys.ts';
import { SERVICE_KEYS } from './service-keys.ts';

// Accounts for every key of the Compose specification, as of Docker Compose 5.5. A key with nested keys is accounted for by those.

/** The keys without nested keys, and the four `external`, which may have one. */
const KEYS_IN_SPECIFICATION = 297;

const [, differences = ''] = readFileSync('docs/compose.md', 'utf8').split('\n## Differences from Docker\n');

type Model = Record<string, unknown> & { services?: Record<string, object> };

function withService({ yaml, beside = '' }: Account): Model {
  const model: Model = parse(beside) ?? {};
  return { ...model, services: { ...model.services, web: { image: 'a', ...parse(yaml) } } };
}

const GROUPS = [
  {
    prefix: 'services.web.',
    accounts: [...SERVICE_KEYS, ...LIFECYCLE_KEYS, ...SERVICE_NETWORK_KEYS],
    modelOf: withService,
  },
  {
    prefix: '',
    accounts: [...PROJECT_KEYS, ...NETWORK_KEYS],
    modelOf: ({ yaml, beside = '' }: Account): Model => ({ ...parse(beside), ...parse(yaml) }),
  },
];

/** Returns a copy without the key at `path`. */
function without(value: unknown, path: readonly string[]): unknown {
  if (Array.isArray(value)) return value.map((item) => without(item, path));
  if (!isRecord(value)) return value;
  const [step, ...rest] = path;
  const entries = Object.entries(value).flatMap(([key, item]) => {
    if (step !== '*' && step !== key) return [[key, item]];
    return rest.length === 0 ? [] : [[key, without(item, rest)]];
  });
  return Object.fromEntries(entries);
}

/** What is deployed and built, or else the errors. */
function effectOf(model: object, expected?: Expected): unknown {
  let effect: unknown;
  const errors = errorsOf(() => {
    const { service, warnings: _, ...deployed } = outcomeOf(model);
    effect = expected?.service ? { ...deployed, service } : deployed;
  });
  return effect ?? errors;
}

function expectOutcome(model: object, { buildFlags = [], ...expected }: Expected): void {
  const outcome = outcomeOf(model);
  expect(outcome).toMatchObject(expected);
  expect(outcome.buildFlags).toEqual(expect.arrayContaining([...buildFlags]));
}

describe.each(GROUPS)('the keys $prefix*', ({ prefix, accounts, modelOf }) => {
  it.each(accounts.map((account) => [account.keys, account.kind, account] as const))('%s: %s', (keys, _, account) => {
    const model = modelOf(account);
    const lacking = keys
      .split(' ')
      .map((key) => without(model, (prefix + key).replaceAll('[]', '').split('.')) as object);
    for (const other of lacking) expect(other, 'the example has each key').not.toEqual(model);
    if (account.kind === 'refused') {
      expect(errorsOf(() => outcomeOf(model))).toContain(account.message);
      return;
    }
    if (account.kind === 'a listed difference') {
      const row = differences.split('\n').find((line) => line.startsWith('| ') && line.includes(account.manual));
      expect(row, 'its row in the manual').toBeDefined();
    } else expect(outcomeOf(model).warnings).toEqual([]);
    const expected = 'expected' in account ? account.expected : undefined;
    expectOutcome(model, expected ?? {});
    for (const other of lacking)
      if (expected === undefined) expect(effectOf(other), 'each key has no effect').toEqual(effectOf(model));
      else expect(effectOf(other, expected), 'each key has an effect').not.toEqual(effectOf(model, expected));
  });
});

it('accounts for every key', () => {
  const keys = GROUPS.flatMap(({ prefix, accounts }) =>
    accounts.flatMap((account) => account.keys.split(' ').map((key) => prefix + key)),
  );
  expect(new Set(keys).size).toBe(KEYS_IN_SPECIFICATION);
});
