import { spawn } from 'node:child_process';
import { once } from 'node:events';
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it, vi } from 'vitest';
import { apiSocket, peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import { cli, sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { RestoreUser } from '#test/fixtures/live-restore.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';

// `restore --from` and `offsite cp` with process tasks. An earlier cluster wrote the snapshot, so its data keys differ. The tests
// build on each other.

const home = mkdtempSync(join(tmpdir(), 'task-org-live-'));
const WITH_DATA = { volumes: ['data:/data'], backup: '1h' };
const SERVICES = { app: 'a', worker: 'a', db: 'b' };
const FILES = `cd data; mkdir -p a/b; echo old >row; echo old >other; echo old >a/b/deep; echo old >'a/b/\\x41 é'
  ln -s ../row a/link; chmod 710 a; chmod 640 a/b/deep; head -c 30000000 /dev/urandom >large`;

let cluster: TestCluster;
let user: RestoreUser;
let shop: ProcessStack;
let largeDigest: string;

async function startCluster(peers: number): Promise<void> {
  cluster = await TestCluster.start(peers);
  user = new RestoreUser(cluster, home);
  shop = new ProcessStack('shop', new ApiClient({ host: apiSocket(cluster.dataDir(1)) }));
}
const submit = (document: object) => cluster.call(1, 'POST', '/v1/tasks', document);
const writeShop = async (text: string) => {
  await user.sh('shop-app', `echo ${text} >a/row`);
  await user.sh('shop-db', `echo ${text} >b/row`);
};
const readShop = async () => [await user.sh('shop-worker', 'cat a/row'), await user.sh('shop-db', 'cat b/row')];
const writePool = async (text: string, slots: number[]) => {
  for (const slot of slots) await user.sh('pool', `echo ${text}${slot} >data/row`, slot);
};
const readPool = (slots: number[]) => Promise.all(slots.map((slot) => user.sh('pool', 'cat data/row', slot)));

beforeAll(async () => {
  vi.stubEnv('TASKORG_ALLOW', join(home, 'target'));
  await startCluster(1);
  await submit(sleeper('db', { ...WITH_DATA, env: { VERSION: '1' } }));
  await submit(sleeper('pool', { ...WITH_DATA, replicas: 3 }));
  await shop.up(SERVICES);
  await user.sh('db', FILES);
  await user.sh('db', 'chown -h 1234:2345 data/a data/a/b/deep data/a/link');
  largeDigest = await user.sh('db', 'sha256sum data/large');
  await writePool('old', [0, 1, 2]);
  await writeShop('old');
  await user.export();
  await cluster.dispose();
  await startCluster(3);
}, 240_000);
afterEach(async ({ task }) => {
  if (task.result?.state === 'fail') process.stdout.write(await user.ok('ps', '-a', '--no-trunc'));
});
afterAll(async () => {
  vi.unstubAllEnvs();
  await cluster?.dispose();
  rmSync(home, { recursive: true, force: true });
});

describe.skipIf(lacks('root'))('a restore into a living cluster', { timeout: 240_000 }, () => {
  it('copies a file or directory out without a cluster', async () => {
    const out = join(home, 'out');
    mkdirSync(out);
    const cp = (...args: string[]) =>
      cli(['--data-dir', join(home, 'none'), 'offsite', 'cp', user.target, '--key-file', user.keyFile, ...args]);
    for (const args of [
      ['db:/data/a', out],
      ['pool.1:/data/row', join(out, 'one')],
      ['shop-worker:/a', join(out, 'shared')],
    ])
      expect(await cp(...args)).toMatchObject({ code: 0 });
    const read = (path: string) => readFileSync(join(out, path), 'utf8');
    expect(['a/b/deep', 'a/b/\\x41 é', 'one', 'shared/row'].map(read)).toEqual(['old\n', 'old\n', 'old1\n', 'old\n']);
    for (const [path, error] of [
      ['db:/data/none', 'has no /data/none'],
      ['db:/etc/passwd', 'in no volume'],
      ['db:/data/../x', 'without ..'],
      ['pool:/data/row', 'name one of them'],
      ['other:/data', 'no task other'],
    ] as const)
      expect((await cp(path, join(out, 'bad'))).stderr).toContain(error);
    expect(existsSync(join(out, 'bad'))).toBe(false);
  });

  it('keeps the present definition, and can be undone', async () => {
    await submit(sleeper('db', { ...WITH_DATA, env: { VERSION: '2' } }));
    await user.sh('db', 'echo new >data/row');
    const unconfirmed = await cluster.cli(
      1,
      user.restoreArgs('db').filter((arg) => arg !== '--yes'),
    );
    expect(unconfirmed.stderr).toMatch(/differs in env.*nothing was changed/s);
    const output = await user.restore('db');
    expect(await user.sh('db', 'cat data/row; echo $VERSION; sha256sum data/large')).toBe(`old 2 ${largeDigest}`);
    await user.undo(output);
    expect(await user.sh('db', 'cat data/row; ls data')).toBe('new row');
  });

  it('replaces one path, with its owner, its mode and its missing parents', async () => {
    await user.sh('db', 'echo late >data/other');
    const output = await user.restore('db:/data/a/b/deep');
    expect(await user.sh('db', 'cd data; cat row other a/b/deep; ls a a/b; stat -c %u:%g:%a a a/b/deep')).toBe(
      'new late old a: b  a/b: deep 1234:2345:710 1234:2345:640',
    );
    await user.sh('db', 'echo extra >data/a/extra');
    await user.restore('db:/data/a', '--delete');
    await user.restore('db:/data/a/b/\\x41 é');
    expect(await user.sh('db', 'cd data; ls a; cat a/link a/b/*; stat -c %u a/link')).toBe('b link new old old 1234');
    await user.undo(output);
    expect(await user.sh('db', 'cat data/other; ls data')).toBe('late other row');
  });

  it('writes through no link that the task has made', async () => {
    const outside = join(home, 'outside');
    mkdirSync(outside);
    await user.sh('db', `ln -s ${outside} data/a`);
    expect((await user.tryRestore('db:/data/a/b/deep')).stderr).toContain('is no folder now');
    await user.restore('db:/data/a', '--delete');
    expect([await user.sh('db', 'cat data/a/b/deep'), readdirSync(outside)]).toEqual(['old', []]);
  });

  it('restores each replica, whether there are fewer or more of them now', async () => {
    await submit(sleeper('pool', { ...WITH_DATA, replicas: 2 }));
    await writePool('new', [0, 1]);
    expect(await user.restore('pool')).toContain('pool.2 is restored, but');
    await cluster.call(1, 'POST', '/v1/tasks/pool/scale', { replicas: 4 });
    await writePool('new', [3]);
    expect(await readPool([0, 1, 2, 3])).toEqual(['old0', 'old1', 'old2', 'new3']);
    await writePool('new', [0, 1]);
    await user.restore('pool.1');
    expect(await readPool([0, 1])).toEqual(['new0', 'old1']);
    await user.ok('stop', 'pool');
    const output = await user.restore('pool');
    expect(output).toContain('no data of pool.3');
    expect((await cluster.task(1, 'pool'))?.desired).toBe('stopped');
    await user.ok('start', 'pool');
    expect(await readPool([0, 3])).toEqual(['old0', 'new3']);
    await user.undo(output);
    expect(await readPool([0])).toEqual(['new0']);
  });

  it('refuses to empty a volume, and recreates a removed task beside the data that it left', async () => {
    await user.ok('rm', '-f', 'db');
    await submit(sleeper('db', { ...WITH_DATA, volumes: ['renamed:/data'] }));
    await user.sh('db', 'echo left >data/mine');
    expect((await user.tryRestore('db')).stderr).toMatch(/nothing was changed: the snapshot lacks the volume renamed/);
    await user.restore('db:/data/row');
    expect(await user.sh('db', 'cat data/row data/mine')).toBe('old left');
    await user.ok('rm', '-f', 'db');
    const output = await user.restore('db');
    expect(await user.sh('db', 'cat data/other; echo $VERSION')).toBe('old 1');
    const [, branch = ''] = /--backup (\w+)\n/.exec(output) ?? [];
    await user.ok('volume', 'cp', '--backup', branch, 'db:volume/renamed/mine', join(home, 'mine'));
    expect(readFileSync(join(home, 'mine'), 'utf8')).toBe('left\n');
  });

  it('recreates a stack, restores it with its group, and brings back a missing service', async () => {
    await user.restore('--stack', 'shop');
    expect(await readShop()).toEqual(['old', 'old']);
    await writeShop('new');
    const output = await user.restore('--stack', 'shop');
    expect(output).toContain('task-org restore --stack shop --data-only --backup');
    expect(await readShop()).toEqual(['old', 'old']);
    await user.undo(output);
    expect(await readShop()).toEqual(['new', 'new']);
    await user.restore('shop-worker:/a/row');
    await writeShop('newer');
    await user.restore('shop-worker');
    expect(await readShop()).toEqual(['old', 'newer']);
    await shop.up({ app: 'a', worker: 'a' }, { removeOrphans: true });
    await user.restore('--stack', 'shop');
    expect(await readShop()).toEqual(['old', 'old']);
  });

  it('restores several tasks at once, but only from a snapshot', async () => {
    await writePool('new', [0]);
    await user.sh('db', 'echo new >data/row');
    expect((await cluster.cli(1, ['restore', 'db', 'pool.0', '--at', 'now', '--yes'])).stderr).toContain(
      'give one task',
    );
    const output = await user.restore('db', 'pool.0');
    expect([await user.sh('db', 'cat data/row'), ...(await readPool([0]))]).toEqual(['old', 'old0']);
    await user.undo(output);
    expect([await user.sh('db', 'cat data/row'), ...(await readPool([0]))]).toEqual(['new', 'new0']);
  });

  it('changes nothing for a wrong key, a damaged or missing object, or Ctrl-C', async () => {
    await cluster.dispose();
    await startCluster(2);
    await submit(sleeper('db', WITH_DATA));
    await submit(sleeper('pool', WITH_DATA));
    await writePool('new', [0]);
    await user.sh('db', 'echo new >data/row');
    for (const task of ['db', 'pool']) await user.ok('backup', 'now', task);
    const ids = async () => (await cluster.tasks(1)).map(({ name, slots }) => [name, slots[0]?.generation]);
    const before = [await user.backups(), await ids()];

    const broken = new RestoreUser(cluster, join(home, 'broken'));
    cpSync(user.target, broken.target, { recursive: true });
    const stranger = new RestoreUser(cluster, join(home, 'stranger'));
    mkdirSync(join(home, 'stranger'));
    await stranger.export();
    cpSync(stranger.keyFile, broken.keyFile);
    expect((await broken.tryRestore('db')).stderr).toContain('recovery key');
    cpSync(user.keyFile, broken.keyFile);
    const packs = join(broken.target, 'packs');
    const [pack = ''] = readdirSync(packs, { recursive: true, encoding: 'utf8' })
      .map((name) => join(packs, name))
      .sort((a, b) => statSync(b).size - statSync(a).size);
    const bytes = readFileSync(pack);
    writeFileSync(pack, bytes.fill(0, bytes.length >> 1, (bytes.length >> 1) + 16));
    for (const args of [['pool', 'db', 'shop-db'], ['db:/data/large']])
      expect((await broken.tryRestore(...args)).stderr).toContain('damaged');
    rmSync(pack);
    expect((await broken.tryRestore('pool', 'db', 'shop-db')).stderr).toMatch(/lacks|missing/);

    const program = join(dirname(peerProgram()), 'task-org.js');
    const args = [program, '--data-dir', cluster.dataDir(1), ...user.restoreArgs('pool', 'db')];
    const child = spawn(process.execPath, args, { stdio: ['ignore', 'ignore', 'pipe'] });
    child.stderr.on('data', (text: Buffer) => text.includes('reading db.0') && child.kill('SIGINT'));
    expect(await once(child, 'exit')).not.toEqual([0, null]);

    expect([await user.backups(), await ids()]).toEqual(before);
    expect([await user.sh('db', 'cat data/row'), ...(await readPool([0]))]).toEqual(['new', 'new0']);
  });

  it('restores from a target by name, as of a time', async () => {
    mkdirSync(join(home, 'target'));
    await submit(sleeper('notes', WITH_DATA));
    await user.sh('notes', 'echo new >data/row');
    await user.ok(
      'offsite',
      'add',
      'disk',
      join(home, 'target'),
      '--key-file',
      join(home, 'target.key'),
      '--schedule',
      '1d',
    );
    await user.ok('offsite', 'now', 'disk');
    const at = new Date().toISOString();
    await user.sh('notes', 'echo newer >data/row');
    await user.ok('offsite', 'now', 'disk');
    await user.ok('restore', 'notes', '--from', 'disk', '--at', at, '--yes');
    expect(await user.sh('notes', 'cat data/row')).toBe('new');
    await user.ok('restore', 'notes:/data/row', '--from', 'disk', '--at', 'now', '--yes');
    expect(await user.sh('notes', 'cat data/row')).toBe('newer');
    await user.ok('offsite', 'rm', '--yes', 'disk');
  });

  it.skipIf(lacks('volumes'))('restores a replicated volume, whole or one file', async () => {
    await cluster.dispose();
    await startCluster(3);
    await submit(sleeper('db', { ...WITH_DATA, replication: 'sync' }));
    const inSync = () =>
      until(
        'db is in sync',
        4 * WAIT_MS,
        async () => (await cluster.task(1, 'db'))?.slots[0]?.replication?.state === 'in-sync',
      );
    await inSync();
    await user.sh('db', 'echo new >data/row; echo new >data/other');
    await user.restore('db:/data/row');
    expect(await user.sh('db', 'cat data/row data/other; echo late >data/other')).toBe('old new');
    const output = await user.restore('db');
    expect(await user.sh('db', 'cat data/other; sha256sum data/large')).toBe(`old ${largeDigest}`);
    await inSync();
    await user.undo(output);
    expect(await user.sh('db', 'cat data/other')).toBe('late');
  });

  it('changes nothing when the data does not fit on the peer', async () => {
    await cluster.dispose();
    vi.stubEnv('TASKORG_DATA_QUOTA', '20MiB');
    await startCluster(1);
    await submit(sleeper('db', WITH_DATA));
    await user.sh('db', 'echo new >data/row');
    expect((await user.tryRestore('db')).stderr).toMatch(/nothing was changed: .* has room for/);
    expect(await user.tryRestore('db:/data/large')).toMatchObject({ code: 1 });
    expect(await user.sh('db', 'cat data/row; ls data')).toBe('new row');
    expect((await user.backups()).join()).not.toContain('branch');
  });
});
