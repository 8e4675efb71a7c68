import { execFileSync, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import type { RestorePlan, Versions } from '#features/data/backup-files/schemas.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';
import { rot } from '#test/fixtures/rot.ts';
import { describeTree } from '#test/fixtures/trees.ts';

// The oracles are the volume's directory, a program that reports each of its starts and writes, and sqlite3.

let cluster: TestCluster;
const ON_NODE1 = { backup: { every: '1h' }, constraints: ['node.name==node1'] };
const run = (line: string) => cluster.cli(2, line.split(' '));

async function ok(line: string): Promise<string> {
  const { code, stdout, stderr } = await run(line);
  expect(code, stderr).toBe(0);
  return stdout + stderr;
}
const backUp = async (task: string): Promise<string> => (await ok(`backup now ${task}`)).split(/[ ,]/)[1] ?? '';

function addAlbum(data: string): string[] {
  fs.mkdirSync(join(data, 'album/trip'), { recursive: true, mode: 0o750 });
  fs.writeFileSync(join(data, 'album/trip/cat'), randomBytes(200_000), { mode: 0o640 });
  fs.symlinkSync('trip/cat', join(data, 'album/best'));
  return describeTree(join(data, 'album'));
}

beforeAll(async () => {
  cluster = await TestCluster.start(3, 0, PATIENT);
  await until('records version 13', WAIT_MS, async () => (await cluster.cluster(2)).version.current >= 13);
});
afterAll(() => cluster.dispose());

test('a missing folder comes back while the task runs, and a name that it has taken since the plan is kept', async () => {
  const app = await new Counter(cluster, 'plain').run({ ...ON_NODE1, replication: undefined });
  const data = join(cluster.dataDir(1), 'volumes/plain.0/data');
  const [before, backup, cat] = [addAlbum(data), await backUp('plain'), join(data, 'album/trip/cat')];
  await app.survives(async () => {
    fs.rmSync(join(data, 'album'), { recursive: true });
    expect(await ok('restore -y plain:/data/album')).toMatch(/adds 4 entries.* Nothing restarts\..* is back/s);
    expect(describeTree(join(data, 'album'))).toEqual(before);
    expect(await run('restore -y plain:/data/album')).toMatchObject({
      code: 2,
      stdout: expect.stringContaining('/data/album/'),
      stderr: expect.stringContaining('choose a version'),
    });

    fs.writeFileSync(cat, 'newer');
    const post = (more: object) =>
      cluster.call<RestorePlan>(3, 'POST', '/v1/volumes/plain/restore-files', { path: '/data/album', backup, ...more });
    fs.rmSync(join(data, 'album/best'));
    expect(await post({ restart: 'if-needed', dryRun: true })).toMatchObject({ restarts: ['plain'] });
    expect(await post({ restart: 'never' })).toMatchObject({
      counts: { added: 1 },
      kept: ['volume/data/album/trip/cat'],
    });
    expect(fs.readFileSync(join(data, 'album/best'), 'utf8')).toBe('newer');

    expect(fs.readdirSync(dirname(data)).filter((name) => name.includes('staging'))).toEqual([]);
  });
  await ok('stop plain');
  fs.rmSync(cat);
  const body = { path: '/data/album', backup, restart: 'never' };
  await expect(cluster.call(3, 'POST', '/v1/volumes/plain/restore-files', body)).rejects.toThrow('without a restart');
  expect(await ok(`restore plain --backup ${backup} -y`)).toContain('gets the data at its next start');
  expect(await ok('restore plain')).toContain(backup);
});

test('a folder whose deletion spanned a backup comes with a warning, whose command gets the rest', async () => {
  await cluster.fleet.submit(sleeper('halved', { ...ON_NODE1, volumes: ['data:/data'] }));
  await cluster.untilRunning(2, 'halved');
  const data = join(cluster.dataDir(1), 'volumes/halved.0/data');
  addAlbum(data);
  for (const path of ['album/trip', 'album']) {
    await backUp('halved');
    fs.rmSync(join(data, path), { recursive: true });
  }
  const said = await ok('restore -y halved:/data/album');
  expect(said).toMatch(/has 2 entries in this folder that this restore lacks.* is back, without the entries/s);
  expect(await ok(`${/that version: task-org (.*)/.exec(said)?.[1]} -y`)).toContain('/data/album is back.');
  expect(fs.statSync(join(data, 'album/trip/cat')).size).toBe(200_000);
});

test('a restored file leaves the deleted entries on every peer while backups fail, and returns with its next deletion', async () => {
  const blocked = join(cluster.dir, 'backups-blocked');
  const backup = { ...ON_NODE1.backup, before: ['test', '!', '-e', blocked] };
  await cluster.fleet.submit(sleeper('gallery', { ...ON_NODE1, backup, volumes: ['data:/data'] }));
  await cluster.untilRunning(2, 'gallery');
  const [cat, dog] = ['cat', 'dog'].map((name) => join(cluster.dataDir(1), 'volumes/gallery.0/data', name));
  for (const file of [cat, dog]) fs.writeFileSync(file as string, 'photo');
  await backUp('gallery');
  for (const file of [cat, dog]) fs.rmSync(file as string);
  await backUp('gallery');
  const deletedOn = async (peer: number) =>
    (await cluster.call<Versions>(peer, 'GET', '/v1/volumes/gallery/deleted?path=/data')).items.map(({ path }) => path);

  fs.writeFileSync(blocked, '');
  await ok('restore -y gallery:/data/cat');
  for (const peer of [1, 3]) expect(await deletedOn(peer)).toEqual(['volume/data/dog']);
  expect(await ok('volume files gallery --deleted')).not.toContain('/data/cat');
  expect(await cluster.call(3, 'GET', '/v1/volumes/gallery/restore-progress')).toEqual({ progress: '' });

  fs.rmSync(cat as string);
  fs.rmSync(blocked);
  await backUp('gallery');
  expect(await deletedOn(3)).toEqual(['volume/data/cat', 'volume/data/dog']);
});

test('the error for a path that a backup lacks names the cause, and the path as it was given', async () => {
  // The first backup is due at once. Every backup fails until this file exists.
  const allowed = join(cluster.dir, 'backups-allowed');
  const backup = { ...ON_NODE1.backup, before: ['test', '-e', allowed] };
  await cluster.fleet.submit(sleeper('young', { ...ON_NODE1, backup, volumes: ['data:/data'] }));
  await cluster.untilRunning(2, 'young');
  async function refusal(line: string): Promise<string> {
    const { code, stderr } = await run(line);
    expect(code, stderr).toBe(1);
    return stderr;
  }
  const restore = 'restore -y young:/data/a';
  for (const flags of ['', ' --at now'])
    expect(await refusal(restore + flags)).toContain('has no backup in the cluster');

  fs.writeFileSync(allowed, '');
  const first = await backUp('young');
  fs.writeFileSync(join(cluster.dataDir(1), 'volumes/young.0/data/a'), 'text');
  expect(await refusal(restore)).toMatch(
    /no backup has \/data\/a; the newest, from \d{4}-.* written later.*add --offsite/s,
  );
  expect(await refusal(`${restore} --offsite`)).not.toContain('--offsite');
  expect(await refusal(`volume cp --backup ${first} young:/data/a ${cluster.dir}`)).toContain('backup now');

  await backUp('young');
  expect(await refusal(`${restore} --backup ${first}`)).toContain('the backup has no /data/a');
  expect(await refusal('restore young:volume/other/a --at now')).toContain('the backup has no volume/other/a');
  expect((await run('restore young:trip --at now')).stderr).toContain("such as /data/file, found 'trip'");
  expect(await refusal(`volume cp --backup ${first} young:/data/a ${cluster.dir}`)).toContain('--versions');
});

test('the plan says that large data is not read, and --verify reads it while the task runs', async () => {
  const app = await new Counter(cluster, 'large').run({ ...ON_NODE1, replication: undefined });
  const data = join(cluster.dataDir(1), 'volumes/large.0/data');
  const before = addAlbum(data);
  expect(await ok(`restore large --dry-run --backup ${await backUp('large')}`)).not.toContain('--verify');
  fs.writeFileSync(join(data, 'sparse'), '');
  fs.truncateSync(join(data, 'sparse'), 2 * 1024 ** 3);
  const backup = await backUp('large');
  await app.survives(async () => {
    expect(await ok(`restore large --dry-run --backup ${backup}`)).toMatch(/In 2.* GiB .*without being read.*--verify/);
    rot(join(data, 'album/trip/cat'), 100);
    const plan = await ok(`restore large --dry-run --verify --backup ${backup}`);
    expect(plan).toContain('read. /data/album/trip/cat looks unchanged, but differs from its backup');
    expect(plan).not.toContain('without being read');
  });
  await ok(`restore large -y --backup ${backup}`);
  expect(describeTree(join(data, 'album'))).toEqual(before);
  await ok('rm -fv large');
});

test('a damaged file is counted in a plan, and named by the path that the task sees', async () => {
  // `rot` changes the ctime, so any backup would take the damage for a write.
  const blocked = join(cluster.dir, 'worn-blocked');
  const hooked = { ...ON_NODE1.backup, before: ['test', '!', '-e', blocked] };
  await cluster.fleet.submit(sleeper('worn', { ...ON_NODE1, backup: hooked, volumes: ['photos:/data'] }));
  await cluster.untilRunning(2, 'worn');
  const data = join(cluster.dataDir(1), 'volumes/worn.0/photos');
  const [before, backup] = [addAlbum(data), await backUp('worn')];
  const place = `${cluster.dir}/worn --key-file ${cluster.dir}/worn-key`;
  await ok(`backup export worn --to ${place}`);
  fs.writeFileSync(blocked, '');
  rot(join(data, 'album/trip/cat'), 100);
  expect(await ok(`restore worn:/data/album --at now --dry-run --from ${place}`)).toMatch(
    /0 added, 1 replaced.*Everything else stays\..*written \(195.*warning: \/data\/album\/trip\/cat looks unchanged/s,
  );
  fs.rmSync(blocked);
  expect(await cluster.call(2, 'POST', '/v1/volumes/worn/restore', { backup, stop: true })).toMatchObject({
    warnings: [expect.stringContaining('also repairs worn.0: /data/album/trip/cat looks unchanged')],
  });
  await cluster.untilRunning(2, 'worn');
  expect(describeTree(join(data, 'album'))).toEqual(before);
});

test('a restore starts a task again although its dependency is stopped, as a restart does', async () => {
  await cluster.fleet.submit(sleeper('store', ON_NODE1));
  await cluster.fleet.submit(
    sleeper('front', { ...ON_NODE1, volumes: ['data:/data'], dependsOn: [{ task: 'store' }] }),
  );
  await cluster.untilRunning(2, 'front');
  const restore = `restore front --backup ${await backUp('front')}`;
  await ok('stop store');
  const output = await ok(`${restore} -y`);
  expect(output).toContain('front runs on the restored data');
  expect(output).not.toContain('warning');
  await cluster.untilRunning(2, 'front');
});

test.skipIf(lacks('program:sqlite3'))("SQLite's main file is restored only together with its log", async () => {
  await cluster.fleet.submit(sleeper('notes', { ...ON_NODE1, volumes: ['data:/data'] }));
  await cluster.untilRunning(2, 'notes');
  const file = join(cluster.dataDir(1), 'volumes/notes.0/data/app.db');
  const rows = (count: number) => `insert into n select hex(randomblob(200)) from generate_series(1, ${count})`;
  execFileSync('sqlite3', [
    file,
    `pragma journal_mode = wal; create table n(body); create index b on n(body); ${rows(500)}`,
  ]);
  const backup = await backUp('notes');
  // Like an application that does not close its database, it leaves the log behind.
  spawnSync('sqlite3', [
    file,
    `delete from n where rowid % 3 = 0; ${rows(600)}; pragma wal_checkpoint; ${rows(9)}`,
    '.system kill -9 $PPID',
  ]);
  expect(fs.statSync(`${file}-wal`).size).toBeGreaterThan(0);
  const restore = `restore notes:/data/app.db --backup ${backup}`;
  expect(await ok(`${restore} --dry-run`)).toMatch(/SQLite .*app\.db-wal.*task-org restore .* --whole-database/);
  expect(await run(`${restore} -y`)).toMatchObject({ code: 1, stderr: expect.stringContaining('--part-of-database') });
  const done = await ok(`${restore} -y --whole-database`);
  expect(done).toMatch(/delete .*app\.db-wal/);
  const check = () =>
    execFileSync('sqlite3', [file, 'pragma integrity_check; select count(*) from n'], { encoding: 'utf8' });
  expect(check()).toBe('ok\n500\n');
  await ok(`${/To undo it: task-org (.*)/.exec(done)?.[1]} -y`);
  expect(check()).toBe('ok\n943\n');
  fs.rmSync(file);
  expect(await ok(`${restore} --dry-run`)).toContain('It stops and restarts notes');
});

test.skipIf(lacks('soak'))(
  'a task and a stack come back from a backup, a branch and an export, and run when the command returns',
  async () => {
    const stack = new ProcessStack('shop', new ApiClient({ host: apiSocket(cluster.dataDir(2)) }));
    await stack.up({ app: 'a', db: 'b' });
    const add = (name: string) =>
      Promise.all([ok(`exec shop-app touch a/${name}`), ok(`exec shop-db touch b/${name}`)]);
    const names = async (): Promise<string[]> => {
      // `exec` fails unless the service runs.
      const lists = [await ok('exec shop-app ls a'), await ok('exec shop-db ls b')];
      return lists.map((list) =>
        list
          .split('\n')
          .filter((name) => name !== 'log')
          .join(' ')
          .trim(),
      );
    };
    const undo = (output: string) => ok(`${/To undo it.*: task-org (restore .*)/.exec(output)?.[1]} -y`);
    const from = `--from ${cluster.dir}/export --key-file ${cluster.dir}/key`;
    await add('1');
    await ok('backup now --stack shop');
    await ok(`backup export --all --to ${cluster.dir}/export --key-file ${cluster.dir}/key`);
    const at = new Date().toISOString();
    await add('2');

    expect(await ok('restore')).toMatch(/^shop-db +shop +\d+ .* \/b$/m);
    expect(await ok('restore shop')).toMatch(/^POINT .*manual backup.*restore --stack shop --at WHEN/s);
    expect(await ok(`restore shop ${from}`)).toMatch(/^SNAPSHOT .*Nothing was changed/s);
    for (const source of ['', ` ${from}`]) {
      expect(await run(`restore shop -y${source}`)).toMatchObject({ code: 2 });
      expect(await ok(`restore shop --at ${at} --dry-run -y${source}`)).toContain('shop-db.0 continues from');
    }
    expect((await run('restore db')).stderr).toContain('you may mean the task shop-db');
    expect((await run('restore shop --at 9d -y')).stderr).toContain('restore --stack shop --offsite');
    expect((await run(`restore shop-db:/b --at now -y ${from}`)).stderr).toContain('add --delete');
    expect(await names()).toEqual(['1 2', '1 2']);

    const ofStack = await ok(`restore shop --at ${at} -y`);
    expect(await names()).toEqual(['1', '1']);
    await undo(ofStack);
    expect(await names()).toEqual(['1 2', '1 2']);
    const ofTask = await ok(`restore shop-db --at now -y ${from}`);
    expect(await names()).toEqual(['1 2', '1']);
    await undo(ofTask);
    expect(await names()).toEqual(['1 2', '1 2']);

    await stack.client.json('DELETE', '/v1/stacks/shop');
    expect((await run('restore shop-db:/b/1 -y')).stderr).toContain('run task-org up first');
    expect(await ok(`restore shop --at now -y ${from}`)).toContain('shop runs on the restored data');
    expect(await names()).toEqual(['1', '1']);
  },
);

describe.skipIf(lacks('soak', 'volumes'))('in a replicated volume', () => {
  test('a file that does not fit is refused, one that fits survives a failover, and no staged file stays', async () => {
    const db = await new Counter(cluster, 'db').run({ backup: { every: '1h' }, replication: { size: '128MiB' } });
    const { primary, replica } = await db.inSync();
    const data = db.dataOn(primary);
    const before = addAlbum(data);
    fs.writeFileSync(join(data, 'old'), randomBytes(65e6));
    await backUp('db');
    await db.survives(async () => {
      for (const name of ['old', 'album']) fs.rmSync(join(data, name), { recursive: true });
      execFileSync('sync', ['-f', data]);
      fs.writeFileSync(join(data, 'new'), randomBytes(65e6), { flush: true });
      expect(await run('restore -y db:/data/old')).toMatchObject({
        code: 1,
        stderr: expect.stringContaining('whose size is 128'),
      });
      // What a crash during a restore of another volume leaves.
      fs.mkdirSync(join(data, '../../../work/.db.0.taskorg-staging/tree'), { recursive: true });
      await ok('restore -y db:/data/album');
    });
    db.via = replica;
    await cluster.kill(primary);
    await db.counts();
    expect(describeTree(join(db.dataOn(replica), 'album'))).toEqual(before);
    const work = join(db.dataOn(replica), '../../../work');
    await until(
      'the staged files are gone',
      90_000,
      () => !fs.readdirSync(work).some((name) => name.includes('staging')),
    );
  }, 240_000);
});
