import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { watch } from 'node:fs';
import * as fs from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { liveMounts } from '#adapters/host/mounts.ts';
import { argumentsOf, listProcesses } from '#adapters/process/proc-fs.ts';
import { until } from '#chaos/scenario/until.ts';
import type { FolderView } from '#features/data/live-folders/model.ts';
import { hasErrno } from '#model/errors.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { liveBindsStory } from '#test/fixtures/live-binds-story.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A process task on node2, and its volume as a live folder of node1. test/soak/live-folders.test.ts has containers and Compose.

const run = promisify(execFile);
let cluster: TestCluster;
let inbox: string;

async function ok(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(1, args);
  expect(code, stderr).toBe(0);
  return stdout + stderr;
}
const inTask = (script: string): Promise<string> => ok('exec', 'app', 'sh', '-c', script);
const sh = async (script: string, options = {}): Promise<string> => (await run('sh', ['-ec', script], options)).stdout;
const untilConnected = (isConnected: boolean) =>
  until(`the folder's connection is ${isConnected}`, WAIT_MS, async () => {
    const answer = await cluster.call<{ items: FolderView[] }>(1, 'GET', '/v1/live-folders').catch(() => undefined);
    return answer?.items[0]?.isConnected === isConnected;
  });

describe.skipIf(lacks('live-folders'))('a live folder', () => {
  beforeAll(async () => {
    cluster = await TestCluster.start(3, 0, PATIENT);
    await fs.chmod(cluster.dir, 0o755);
    inbox = join(cluster.dir, 'my inbox');
    const task = { volumes: ['data:/data'], backup: '1h', constraints: ['node.name!=node1'] };
    await cluster.fleet.submit(sleeper('app', task) as never);
    await cluster.untilRunning(1, 'app');
    await inTask('echo theirs >data/both');
    await fs.mkdir(join(inbox, 'sub'), { recursive: true });
    await sh('echo early >sub/early; echo ours >both; chown -R 1000:1000 .; chmod 750 .', { cwd: inbox });
  });
  afterAll(() => cluster?.dispose());

  test('needs a grant, a volume and a directory of its own, and changes nothing without them', async () => {
    const refusal = async (...args: string[]) => (await cluster.cli(1, ['volume', ...args])).stderr;
    expect(await refusal('mount', 'app:/data', inbox)).toContain(`task-org allow --task app '${inbox}'`);
    await ok('allow', inbox, cluster.dataDir(1));
    expect(await refusal('mount', 'app:/etc', inbox)).toContain('at or below /data');
    expect(await refusal('mount', 'app:/data', join(cluster.dataDir(1), 'x'))).toContain('overlaps');
    expect(await refusal('unmount', inbox)).toContain('is no live folder');
    expect(await fs.readdir(inbox)).toEqual(['both', 'sub']);
  });

  test('delivers the files that the directory had, and overwrites none', async () => {
    const said = await ok('volume', 'mount', 'app:/data', inbox);
    expect(await inTask('cat data/sub/early data/both')).toBe('early\ntheirs\n');
    const [, kept = ''] = /warning: (.*) was not delivered/.exec(said) ?? [];
    expect(await fs.readFile(kept, 'utf8')).toBe('ours\n');
    expect(await ok('volume', 'mounts')).toMatch(/my inbox +app:\/data +connected/);
  });

  test('writes through, with events where the task runs', async () => {
    const volume = (await inTask('cd data; pwd -P')).trim();
    const events: unknown[] = [];
    const watcher = watch(volume, (_, name) => events.push(name));
    const data = randomBytes(3_000_001);
    try {
      await fs.writeFile(join(inbox, 'scan'), data);
      expect((await fs.readFile(join(volume, 'scan'))).equals(data)).toBe(true);
      await until('an event', WAIT_MS, async () => events.includes('scan'));
    } finally {
      watcher.close();
    }
    expect((await fs.readFile(join(inbox, 'scan'))).equals(data)).toBe(true);
    const edit =
      'echo one >f; echo two >>f; sed -i s/one/1/ f; chmod 640 f; touch -d @1000000000 f; mv f sub/; rm scan';
    await sh(edit, { cwd: inbox, uid: 1000, gid: 1000 });
    expect(await inTask('cat data/sub/f; stat -c "%a %Y" data/sub/f; ls data')).toBe(
      '1\ntwo\n640 1000000000\nboth\nsub\n',
    );
    await inTask('mkdir data/many; cd data/many; seq 500 | xargs touch');
    expect(await fs.readdir(join(inbox, 'many'))).toHaveLength(500);
  });

  test("keeps other users out as the directory did, and follows none of the task's links", async () => {
    await expect(sh(`cat '${inbox}/both'`, { uid: 1001, gid: 1001 })).rejects.toThrow('Permission denied');
    await fs.writeFile(join(cluster.dir, 'outside'), 'secret');
    await inTask(`ln -s ${cluster.dir}/outside data/link`);
    expect(await fs.readlink(join(inbox, 'link'))).toBe(join(cluster.dir, 'outside'));
    await expect(fs.readFile(join(inbox, 'link'))).rejects.toThrow('ELOOP');
  });

  test('gives errors while a directory above it is moved, and says so', async () => {
    const [project, moved] = [join(cluster.dir, 'project'), join(cluster.dir, 'moved')];
    await ok('allow', project);
    await ok('volume', 'mount', 'app:/data', join(project, 'in'));
    await fs.rename(project, moved);
    try {
      await expect.poll(() => ok('volume', 'mounts'), { timeout: WAIT_MS }).toContain('was moved');
      await expect(fs.readdir(join(moved, 'in'))).rejects.toThrow('ENOTCONN');
      expect((await cluster.cli(1, ['volume', 'unmount', join(project, 'in')])).stderr).toContain('move it back');
    } finally {
      await fs.rename(moved, project);
      await ok('volume', 'unmount', join(project, 'in'));
    }
  });

  test('is read-only while a task without replication is stopped, and comes back after a restart of the agent', async () => {
    await ok('stop', 'app');
    await until('it refuses writes', WAIT_MS, () =>
      fs.appendFile(join(inbox, 'both'), '').catch((error: unknown) => hasErrno(error, 'EROFS')),
    );
    expect(await fs.readFile(join(inbox, 'both'), 'utf8')).toBe('theirs\n');
    await ok('start', 'app');
    await cluster.untilRunning(1, 'app');
    await untilConnected(true);
    const handle = await fs.open(inbox);
    try {
      cluster.killAgent(1);
      await until('it works again', WAIT_MS, () =>
        fs.readFile(`/proc/self/fd/${handle.fd}/both`).catch(() => undefined),
      );
    } finally {
      await handle.close();
    }
  });

  test('is mounted again after its mount process was killed, and takes many writers at once', async () => {
    const socket = join(cluster.dataDir(1), 'live.sock');
    const { pid } = listProcesses().find((one) => argumentsOf(one.pid).includes(socket)) ?? expect.unreachable();
    process.kill(pid, 'SIGKILL');
    await until('it works again', WAIT_MS, () => fs.readdir(inbox).catch(() => undefined));
    expect(liveMounts().filter((path) => path === inbox)).toHaveLength(1);
    await sh('seq 50000 >numbers; for i in $(seq 40); do cp numbers many/$i & done; wait', { cwd: inbox });
    expect(await inTask('cd data; for i in $(seq 40); do cmp numbers many/$i; done; echo same')).toBe('same\n');
  });

  test('keeps every closed file through a planned move', async () => {
    const closed: string[] = [];
    let isMoved = false;
    const writing = (async () => {
      for (let i = 0; !isMoved; i++)
        await fs
          .writeFile(join(inbox, 'many', `moving${i}`), Buffer.alloc(600_000, 'x'))
          .then(
            () => closed.push(`moving${i}`),
            () => {},
          )
          .then(() => delay(50));
    })();
    try {
      await ok('migrate', 'app', '--to', (await ok('ps')).includes('node2') ? 'node3' : 'node2');
      const before = closed.length;
      await until('writes go on', WAIT_MS, async () => closed.length > before + 1);
    } finally {
      isMoved = true;
      await writing;
    }
    const complete = await inTask('cd data/many; find . -name "moving*" -size 600000c | cut -c3-; rm moving*');
    expect(complete.split('\n')).toEqual(expect.arrayContaining(closed));
  });

  test('follows a failover, and fails the close of a file that was open', async () => {
    await untilConnected(true);
    await ok('backup', 'now', 'app');
    const open = await fs.open(join(inbox, 'open'), 'w');
    const host = (await ok('ps')).includes('node2') ? 2 : 3;
    await cluster.kill(host);
    await untilConnected(false);
    await untilConnected(true);
    await expect(open.close()).rejects.toThrow();
    await fs.writeFile(join(inbox, 'after'), 'after\n');
    expect(await inTask('cat data/sub/early data/after')).toBe('early\nafter\n');
    await cluster.restart(host);
  });

  test('takes no write between a boot and the start of the peer, not even from root', async () => {
    await cluster.kill(1);
    await run('umount', ['--lazy', '--no-canonicalize', inbox]);
    await expect(fs.writeFile(join(inbox, 'lost'), 'x')).rejects.toThrow('EPERM');
    await expect(fs.rmdir(inbox)).rejects.toThrow('EPERM');
    await cluster.restart(1);
    await untilConnected(true);
    expect(await fs.readFile(join(inbox, 'after'), 'utf8')).toBe('after\n');
  });

  test('is an ordinary directory again after unmount, which says where the files are', async () => {
    expect(await ok('volume', 'unmount', inbox)).toContain('app:/data');
    expect(liveMounts()).not.toContain(inbox);
    expect(await fs.stat(inbox)).toMatchObject({ uid: 1000, mode: 0o40750 });
    await fs.rmdir(inbox);
    expect(await inTask('cat data/after')).toBe('after\n');
  });

  describe('of a project', () => liveBindsStory(() => cluster));
});
