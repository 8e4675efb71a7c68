import { readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { startLedger } from '#test/features/data/offsite/site.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { writeFiles } from '#test/fixtures/git-server.ts';
import { StoredStack } from '#test/fixtures/stored-files.ts';

// Databases are recognised by the names of their files, so a few bytes stand for each. The oracle is the task's volume.

const cluster = new TestCluster();
const user = new StoredStack(cluster, 'none');
const REFUSED = { code: 1, stderr: expect.stringMatching(/nothing was changed: this mixes.*--part-of-database/s) };
let book: string;

async function ok(words: string): Promise<string> {
  const { code, stdout, stderr } = await user.run('.', words);
  expect(code, stderr).toBe(0);
  return stdout;
}

const filesIn = (folder: string): Record<string, string> =>
  Object.fromEntries(
    readdirSync(join(book, folder)).map((name) => [name, readFileSync(join(book, folder, name), 'utf8')]),
  );

beforeAll(async () => {
  await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  book = await startLedger(cluster, { replication: 'none' });
});
afterAll(() => cluster.dispose());

test('no restore takes a part of a database, whichever side has the other files', async () => {
  writeFiles(book, { 'then/app.db': 'old', 'then/app.db-wal': 'old', 'now/app.db': 'old' });
  const backup = (await ok('backup now ledger')).split(/[ ,]/)[1];
  await ok('backup export ledger --to usb --key-file usb.key');
  rmSync(join(book, 'then/app.db-wal'));
  writeFiles(book, { 'then/app.db': 'new', 'now/app.db': 'new', 'now/app.db-wal': 'new' });
  const fromExport = '--from ./usb --key-file usb.key --at now --yes';
  for (const path of ['/book/then/app.db', '/book/now/app.db']) {
    expect(await user.run('.', `restore ledger:${path} ${fromExport}`)).toMatchObject(REFUSED);
    expect(await user.run('.', `restore ledger:${path} --backup ${backup} --yes`)).toMatchObject(REFUSED);
  }
  expect([filesIn('then'), filesIn('now')]).toEqual([{ 'app.db': 'new' }, { 'app.db': 'new', 'app.db-wal': 'new' }]);

  await ok(`restore ledger:/book/then ${fromExport} --delete`);
  await ok(`restore ledger:/book/now/app.db ${fromExport} --part-of-database`);
  expect(filesIn('then')).toEqual({ 'app.db': 'old', 'app.db-wal': 'old' });
  expect(filesIn('now')).toEqual({ 'app.db': 'old', 'app.db-wal': 'new' });
});

test('volume cp mixes no database with present files', async () => {
  writeFiles(book, { 'lite/app.db': 'new', 'lite/app.db-wal': 'new', 'pg/PG_VERSION': 'new', 'pg/table': 'new' });
  user.write('.', { 'app.db': 'old', 'app.db-wal': 'old', 'pg/PG_VERSION': 'old', 'pg_hba.conf': 'old' });
  await ok('stop ledger');
  for (const words of ['app.db ledger:/book/lite', 'pg ledger:/book', '--whole-database app.db-wal ledger:/book/lite'])
    expect(await user.run('.', `volume cp ${words}`), words).toMatchObject(REFUSED);
  await ok('volume cp pg ledger:/book/fresh');
  await ok('volume cp pg_hba.conf ledger:/book/fresh');
  await ok('volume cp --whole-database app.db ledger:/book/lite');
  await ok('volume cp --whole-database pg ledger:/book');
  await ok('start ledger');
  await cluster.untilRunning(1, 'ledger');
  expect(['lite', 'pg', 'fresh'].map(filesIn)).toEqual([
    { 'app.db': 'old' },
    { PG_VERSION: 'old' },
    { PG_VERSION: 'old', 'pg_hba.conf': 'old' },
  ]);
});
