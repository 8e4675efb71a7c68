import { hash } from 'node:crypto';
import { readdirSync, readFileSync } from 'node:fs';
import { Type } from 'typebox';
import { describe, expect, it } from 'vitest';
import { currentSchemas, frozenSource, plainSchema } from '../../config/tooling/schema-set.ts';
import { makeSpec } from '#test/simulate/campaign.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { FIRST_RELEASED_VERSION, PREVIOUS_RELEASE } from '#model/cluster-version.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import type { Command } from '#model/commands.ts';
import { CLOSED } from '#model/record-schemas.ts';
import { RELEASED, unreadableAt } from '#model/released/commands.ts';
import { misfits } from '#model/released/misfit.ts';
import type { SchemaSet } from '#model/released/schema-set.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { narrowings } from '#test/fixtures/schema-changes.ts';

const DIRECTORY = 'src/model/released';
const SECTIONS = ['commands', 'featureCommands', 'records', 'messages'] as const;
const current = currentSchemas();
const newest = Math.max(...RELEASED.keys());

/** Every schema inside `schema`, with its path. */
function* walk(schema: object, path: string): Generator<[string, Record<string, unknown>]> {
  yield [path, schema as Record<string, unknown>];
  const { properties, patternProperties, anyOf = [], items = [] } = schema as Record<string, object | undefined>;
  for (const [name, part] of Object.entries({ ...properties, ...patternProperties }))
    yield* walk(part as object, `${path}.${name}`);
  for (const part of [anyOf, items].flat()) yield* walk(part, path);
}

describe('the frozen files', () => {
  it('are all in use, and were never edited', () => {
    const files = readdirSync(DIRECTORY).filter((name) => /v\d+\./.test(name));
    expect(files.map((name) => Number(/\d+/.exec(name))).sort()).toEqual([...RELEASED.keys()].sort());
    const sums = files.map((name) => `${hash('sha256', readFileSync(`${DIRECTORY}/${name}`))}  ${name}`);
    expect(sums.sort()).toEqual(readFileSync(`${DIRECTORY}/SHA256SUMS`, 'utf8').trim().split('\n').sort());
  });

  it('are what the freeze tool writes', () => {
    const source = frozenSource(newest, RELEASED.get(newest)?.() as SchemaSet);
    expect(source === readFileSync(`${DIRECTORY}/v${newest}.ts`, 'utf8')).toBe(true);
  });

  it('are those of the first release, the previous one, and this one once it is frozen', () => {
    const kept = [...RELEASED.keys()].filter((version) => version !== RECORDS_VERSION);
    expect(kept).toEqual([FIRST_RELEASED_VERSION, PREVIOUS_RELEASE.records]);
  });
});

describe('the current schemas', () => {
  it('differ from the last release only under the next records version', () => {
    const released = RELEASED.get(newest)?.() as SchemaSet;
    const changed = SECTIONS.flatMap((section) =>
      Object.keys({ ...released[section], ...current[section] }).filter(
        (name) => JSON.stringify(released[section][name]) !== JSON.stringify(current[section][name]),
      ),
    );
    const allowed = changed.length > 0 ? [newest + 1] : [newest, newest + 1];
    expect(allowed, `raise RECORDS_VERSION to change ${changed.join(', ')}`).toContain(RECORDS_VERSION);
  });

  it.each([...RELEASED])('accept everything that version %i stored or sent', (_, schemas) => {
    const found = SECTIONS.flatMap((section) =>
      Object.entries(schemas()[section]).flatMap(([name, old]) => narrowings(old, current[section][name], name)),
    );
    // Version 8 widened the pattern for variable names, which a comparison of schemas cannot tell.
    expect(found.filter((one) => !one.includes('.env.^[A-Za-z_][A-Za-z0-9_]{0,127}$'))).toEqual([]);
  });

  it('let no exported record kind be imported before the version that introduced it', () => {
    const previous = RELEASED.get(PREVIOUS_RELEASE.records)?.().records ?? {};
    const wrong = [...createCatalog(FEATURE_CORES).records.values()].filter(
      ({ prefix, exportedSince }) =>
        exportedSince !== undefined && prefix in previous !== exportedSince <= PREVIOUS_RELEASE.records,
    );
    expect(wrong.map(({ prefix }) => prefix)).toEqual([]);
  });

  it('leave no part of a command unchecked, where a new field would pass a frozen schema', () => {
    const unchecked = Object.entries({ ...current.commands, ...current.featureCommands })
      .flatMap(([name, schema]) => [...walk(schema, name)])
      .filter(([, part]) => Object.keys(part).length === 0 || (part.properties && part.additionalProperties !== false));
    expect(unchecked.map(([path]) => path)).toEqual([
      // unreadableAt looks inside these two.
      'feature.body',
      'record.import.value',
      // Encrypted bytes, which applying a command never reads.
      'tie-breaker.set.store.sealed',
      'stack.stage-files.data',
      'secret.create.record.sealed',
      'user.set-second-factor.factor.sealed',
      'architecture.add.sealed',
      'offsite.add.sealed',
      'offsite.update.sealed',
      'offsite.request.request.sealed',
      'certificate.attempt.order.placed.sealedKey',
      'certificate.attempt.certificate.sealedKey',
      'certificate.set-key.key.sealedKey',
      'certificate.set-own.certificate.sealedKey',
      'keys.rotate.rotation.sealedKey',
      'keys.rotate.targets.sealed',
      'keys.rotate-data.rotation.sealedKey',
      'git.put.repository.sealed',
      'git.compared.difference',
      'git.import-link.link.difference',
    ]);
  });
});

describe('comparing two schemas', () => {
  const text = Type.String({ maxLength: 8 });
  const object = (fields: object) => Type.Object({ list: Type.Array(Type.Object({ ...fields }, CLOSED)) }, CLOSED);
  const compare = (fields: object) => narrowings(plainSchema(object({ a: text })), plainSchema(object(fields)), 'x');

  it.each([
    ['an optional field', { a: text, b: Type.Optional(text) }, []],
    ['a higher limit', { a: Type.String({ maxLength: 9 }) }, []],
    ['another alternative', { a: Type.Union([Type.Null(), text]) }, []],
    ['a description', { a: Type.String({ maxLength: 8, description: 'new' }) }, []],
    ['a required field', { a: text, b: text }, ['x.list[].b: now required']],
    ['a removed field', { b: Type.Optional(text) }, ['x.list[].a: removed']],
    ['a lower limit', { a: Type.String({ maxLength: 7 }) }, ['x.list[].a: maxLength changed']],
    ['a new limit', { a: Type.String({ maxLength: 8, minLength: 1 }) }, ['x.list[].a: minLength changed']],
    ['another type', { a: Type.Boolean() }, ['x.list[].a: type changed']],
  ])('%s', (_, fields, expected) => {
    expect(compare(fields)).toEqual(expected);
  });
});

describe('a command for a cluster of the previous release', () => {
  const { records } = PREVIOUS_RELEASE;
  const spec = makeSpec('web', false);
  const newer = { ...spec, restart: { ...spec.restart, future: true } };
  const feature = (name: string, body: object) => ({ type: 'feature', by: 'n1', at: 1, name, body }) as Command;

  it('is refused with the name of a task field that is newer', () => {
    const update = (of: object) => ({ type: 'task.update', by: 'n1', at: 1, taskId: 't', spec: of }) as Command;
    expect(unreadableAt(records, update(spec))).toBeUndefined();
    expect(unreadableAt(records, update(newer))).toBe('restart.future');
    expect(unreadableAt(RECORDS_VERSION, update(newer))).toBeUndefined();
  });

  it.each([
    ['stack.deploy', (one: object) => ({ specs: [spec, one] }), 'specs.1'],
    ['stack.stage', (one: object) => ({ specs: [one] }), 'specs.0'],
    ['job.submit', (one: object) => ({ spec: { tasks: [{ spec: one }] } }), 'tasks.0.spec'],
    ['job.schedule', (one: object) => ({ spec: { tasks: [{ spec: one }] } }), 'tasks.0.spec'],
    [
      'chain.apply',
      (one: object) => ({ spec: { handlers: [{ variants: [{ task: one }] }] } }),
      'handlers.0.variants.0.task',
    ],
    ['architecture.configure', (one: object) => ({ entities: [{ spec: one }] }), 'entities.0.spec'],
    [
      'strategy.define',
      (one: object) => ({ configurations: [{ entities: [{ spec: one }] }] }),
      'configurations.0.entities.0.spec',
    ],
    [
      'record.import',
      (one: object) => ({ key: 'architecture-configuration/a', value: { entities: [{ spec: one }] } }),
      'entities.0.spec',
    ],
  ])('is refused with the path of such a field inside %s', (name, bodyWith, path) => {
    expect(unreadableAt(records, feature(name, bodyWith(newer)))).toBe(`${path}.restart.future`);
  });

  it('is refused if the command or the imported record kind is newer', () => {
    expect(unreadableAt(records, feature('job.cancel', { name: 'a' }))).toBeUndefined();
    expect(unreadableAt(records, feature('job.future', {}))).toBe('job.future');
    expect(unreadableAt(records, feature('record.import', { key: 'future/a', value: {} }))).toBe('future');
  });

  it('names the field of the closest alternative in a union', () => {
    const kind = (name: string) => Type.Object({ kind: Type.Literal(name), [name]: Type.Number() }, CLOSED);
    const union = plainSchema(Type.Union([Type.Null(), kind('a'), kind('b')]));
    expect(misfits(union, { kind: 'b', b: 1, future: 1 })).toEqual([['future']]);
    expect(misfits(union, 'text')).toEqual([[]]);
  });
});
