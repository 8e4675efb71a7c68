import { expect, test } from 'vitest';
import { type Mount, planMounts, type ServiceMounts } from '#features/data/project-volumes/document.ts';
import { documentOf } from '#model/task-document-of.ts';
import { parseTaskDocument } from '#model/task-document.ts';

function plan(services: Record<string, string[]>, extra: Partial<ServiceMounts> = {}, directory = '/p') {
  const mountOf = (text: string, i: number): Mount => {
    const [source = '', mode] = text.split(':');
    const type = source.startsWith('.') ? 'bind' : 'volume';
    return { type, source: source.replace(/^\./, directory), target: `/m${i}`, readOnly: mode === 'ro' };
  };
  const list = Object.entries(services).map(([name, mounts]) => ({
    name,
    taskName: `p-${name}`,
    replicas: 1,
    mounts: mounts.map(mountOf),
    ...extra,
  }));
  const result = planMounts({ name: 'p', directory }, list);
  const documents = [...result.owners, ...[...result.fields].map(([name, f]) => ({ name, image: 'x', ...f }))];
  const specs = documents.map((document) => {
    const parsed = parseTaskDocument(document);
    if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
    return parsed.spec;
  });
  return { ...result, specs, groups: [...result.fields.values()].map(({ group }) => group) };
}

const A = 'p-a.volumes';

test('sharing is transitive, and only the owner is backed up', () => {
  const { groups, specs } = plan({ a: ['x'], c: ['y:ro', 'own'], b: ['x', 'y'], d: ['z'] });
  expect(groups).toEqual([A, A, A, undefined]);
  expect(specs[0]?.volumes.map(({ name }) => name)).toEqual(['p_own', 'p_x', 'p_y']);
  expect(specs.filter(({ backup }) => backup).map(({ name }) => name)).toEqual([A, 'd']);
});

test('read-only binds leave services stateless', () => {
  const { specs, verdicts } = plan({ a: ['./café conf:ro'], b: ['./café conf:ro'] }, { replicas: 3 });
  expect(specs.map((spec) => spec.backup ?? spec.group ?? spec.onPartition)).toEqual(['keep', 'keep']);
  expect(verdicts.map(({ survives }) => survives)).toEqual([true, true]);
});

test('nested binds and replicas share; anonymous volumes do not', () => {
  const nested = plan({ a: ['./www:ro'], b: ['./www/up'], c: ['./www2'] });
  expect(nested.groups).toEqual([A, A, undefined]);
  expect(nested.fields.get('b')?.volumes[0]?.subPath).toBe('content/up');
  expect(plan({ a: ['x'], b: [''] }, { replicas: 2 }).groups).toEqual([A, undefined]);
});

test('another checkout gives the same tasks', () => {
  expect(plan({ a: ['./d'] }, {}, '/elsewhere').specs).toEqual(plan({ a: ['./d'] }).specs);
});

test('what is not protected says so, and hooks of members are refused', () => {
  for (const extra of [{ backup: 'off' }, { global: true }])
    expect(plan({ a: ['x'] }, extra).verdicts[0]?.survives).toBe(false);
  expect(() => plan({ a: ['x'], b: ['x'] }, { backup: { before: 'sync' } })).toThrow('backup.before');
});

test.each([
  ['group', { group: 'a' }],
  ['backup', { group: 'b', backup: '10s' }],
  ['onPartition', { group: 'b', onPartition: 'keep' }],
  ['volumes[0].from', { group: 'tv', volumes: [{ name: 'v', path: '/v', from: 'tv' }] }],
  ['volumes[0].name', { volumes: [{ name: 'v', path: '/v', from: 'tv' }, 'v:/own'] }],
  ['onPartition', { onPartition: 'keep', volumes: [{ name: 'v', path: '/v', from: 'tv' }] }],
  ['volumes[0].subPath', { volumes: [{ name: 'v', path: '/v', subPath: 'a/../..' }] }],
])('a task document with a wrong %s is refused', (path, fields) => {
  expect(parseTaskDocument({ name: 'a', image: 'x', ...fields })).toMatchObject({ issues: [{ path }] });
});

test("a folder task's volume makes its user exclusive without giving it backups, and survives an export", () => {
  const parsed = parseTaskDocument({ name: 'a', image: 'x', volumes: [{ name: 'v', path: '/v', from: 'tv' }] });
  if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
  expect([parsed.spec.onPartition, parsed.spec.backup]).toEqual(['stop', undefined]);
  expect(parseTaskDocument(documentOf(parsed.spec))).toEqual(parsed);
});
