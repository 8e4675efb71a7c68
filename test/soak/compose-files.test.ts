import { readFileSync } from 'node:fs';
import { afterEach, expect, it } from 'vitest';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { changes, StoredStack } from '#test/fixtures/stored-files.ts';

const clusters: TestCluster[] = [];
afterEach(async () => {
  for (const cluster of clusters.splice(0)) await cluster.dispose();
});

const OK = { code: 0 };
const FILES = {
  'compose.yaml':
    '# kept\nservices: {a: {image: a, scale: 0, secrets: [key], environment: [A], volumes: [./conf:/c:ro]}}\nsecrets: {key: {file: key}}',
  '.env': 'A=1',
  key: 'hunter2',
  'conf/a': 'shipped',
};

it('opens the files after a rotation of the keys, and in a restored cluster', async () => {
  const [old, fresh] = await Promise.all([TestCluster.start(1), TestCluster.start(1)]);
  clusters.push(old, fresh);
  const [before, after] = [new StoredStack(old, 'shop'), new StoredStack(fresh, 'shop')];
  before.write('shop', FILES);
  expect(await before.compose('shop', 'up -d')).toMatchObject(OK);
  await before.client.json('POST', '/v1/cluster/keys/rotate', {});
  expect(await before.edit('kept', 'edited')).toMatchObject({ revision: 2 });
  const place = [before.path('export'), '--key-file', before.path('recovery.key')];
  expect(await old.cli(1, ['backup', 'export', '--all', '--to', ...place])).toMatchObject(OK);
  const expected = [await before.files(1), await before.files()];
  await old.stop(1);
  expect(await fresh.cli(1, ['cluster', 'restore', '--from', ...place])).toMatchObject(OK);
  expect([await after.files(1), await after.files()]).toEqual(expected);
  expect(changes(await after.edit('', '', { dryRun: true }))).toEqual([]);
  expect(await after.compose('.', '-p shop checkout copy')).toMatchObject(OK);
  expect(readFileSync(after.path('copy/key'), 'utf8')).toBe('hunter2');
  expect(await after.plan('copy')).toEqual([]);
});
