import { execFile, spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { argumentsOf, listProcesses } from '#adapters/process/proc-fs.ts';
import { until } from '#chaos/scenario/until.ts';
import type { FolderView } from '#features/data/live-folders/model.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { freePeerPort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Real programs on the live folders of binds. The task `here` runs on the folders' machine, and `there` on another.

const run = promisify(execFile);
const MANY = 40;
let cluster: TestCluster;
const volumes = new Map<string, string>();

async function ok(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(1, args);
  expect(code, stderr).toBe(0);
  return stdout;
}

async function mount(task: string, name: string): Promise<void> {
  const directory = join(cluster.dir, task, name);
  await fs.mkdir(directory, { recursive: true });
  await fs.mkdir(join(volumes.get(task) ?? '', name));
  const bind = { stack: task, volume: 'data', subPath: name };
  await cluster.call(1, 'POST', '/v1/live-folders', { directory, task, path: `/data/${name}`, ...bind });
}

function fileServers(): number[] {
  const processes = listProcesses();
  const isOurs = (pid: number): boolean => argumentsOf(pid).some((word) => word.includes(cluster.dir));
  const parentOf = (pid: number): number => processes.find((one) => one.pid === pid)?.ppid ?? 1;
  return processes
    .filter(
      ({ pid, ppid }) =>
        argumentsOf(pid).some((word) => word.endsWith('folder-server.js')) && (isOurs(ppid) || isOurs(parentOf(ppid))),
    )
    .map(({ pid }) => pid);
}

describe.skipIf(lacks('live-folders'))('the live folder of a bind', () => {
  beforeAll(async () => {
    cluster = await TestCluster.start(2, 0, PATIENT);
    await fs.chmod(cluster.dir, 0o755);
    for (const [index, task] of ['here', 'there'].entries()) {
      const fields = { volumes: ['data:/data'], backup: '1h', constraints: [`node.name==node${index + 1}`] };
      const app = sleeper(task, { ...fields, stack: task, service: 'app' });
      await cluster.call(1, 'PUT', `/v1/stacks/${task}`, { tasks: [app] });
      await cluster.untilRunning(1, task);
      volumes.set(task, (await ok('exec', task, 'sh', '-c', 'cd data; pwd -P')).trim());
      await mount(task, 'main');
    }
  });
  afterAll(() => cluster?.dispose());

  describe.each(['here', 'there'])('of the task %s', (task) => {
    const folder = (): string => join(cluster.dir, task, 'main');
    /** Runs in the folder. `$V` is the same directory in the volume, and `$T` an ordinary one. */
    async function sh(script: string, options = {}): Promise<string> {
      const T = await fs.mkdtemp(join(cluster.dir, 'plain-'));
      const env = { PATH: process.env.PATH, HOME: T, T, V: join(volumes.get(task) ?? '', 'main') };
      return (await run('bash', ['--norc', '-euo', 'pipefail', '-c', script], { cwd: folder(), env, ...options }))
        .stdout;
    }
    const TREE = `mkdir -p $T/tree/sub; cd $T/tree; seq 900000 >large; ln large sub/hard; ln -s ../large sub/soft; mkfifo pipe
      for i in $(seq 300); do echo $i >sub/$i; done; chown -h 33:34 sub/1 sub/soft; chmod 4750 sub/2; chmod 2775 sub
      python3 -c 'import os; os.setxattr("sub/3", "user.note", b"x")'; touch -hd @1000000000.123456789 sub/4 sub/soft; cd - >/dev/null`;
    const SAME = 'rsync -aHXcni --modify-window=-1';

    test.skipIf(lacks('program:rsync', 'program:python3', 'program:restic'))(
      'keeps owners, modes, links, times and attributes for rsync, tar and restic',
      async () => {
        const differences =
          await sh(`${TREE}; rsync -aHX --modify-window=-1 $T/tree .; ${SAME} $T/tree $V; ${SAME} $T/tree .
          mkdir $T/tar; tar --xattrs --format=posix -c tree | tar --xattrs -xC $T/tar; ${SAME} $T/tree $T/tar
          export RESTIC_PASSWORD=x RESTIC_REPOSITORY=$T/repo; restic -q init >/dev/null; restic -q backup tree
          restic -q restore latest --target $T/restic >/dev/null; ${SAME} $T/tree $T/restic
          cmp tree/sub/soft $T/tree/large; diff <(find tree -printf '%p %i\\n' | sort) <(cd $V; find tree -printf '%p %i\\n' | sort)
          rm -r tree; ls $V`);
        expect(differences).toBe('');
      },
    );

    test.skipIf(lacks('program:git', 'program:vim'))('works with git and vim', async () => {
      const said = await sh(`git config --global user.name a; git config --global user.email a@example.com
        git init -q $T/origin; (cd $T/origin; seq 5000 >a; git add a; git commit -qm one); git clone -q $T/origin clone; cd clone
        (cd $T/origin; echo b >b; git add b; git commit -qm two); git pull -q; git gc -q; git fsck
        vim -es -u NONE -c 's/b/edited/' -c wq b; git stash -q; cat b; git stash pop -q; cat $V/clone/b
        mkdir -p junk/x; touch junk/x/y; git clean -qfd; git status --short; cd ..; rm -r clone`);
      expect(said).toBe('b\nedited\n M b\n');
    });

    test.skipIf(lacks('program:python3'))('supports shared mappings, fallocate and rename flags', async () => {
      const said = await sh(`fallocate -l 8192 mapped; echo other >other; python3 -c '
import ctypes, mmap
with open("mapped", "r+b") as file, mmap.mmap(file.fileno(), 0) as bytes: bytes[:4] = b"text"
rename = lambda flags: ctypes.CDLL(None).renameat2(-100, b"mapped", -100, b"other", flags)
print(rename(1), rename(2))'; cat mapped; head -c4 $V/other; rm mapped other`);
      expect(said).toBe('-1 0\nother\ntext');
    });

    test("opens the application's newest version of a file that was just listed", async () => {
      const said = await sh(`echo 1 >$V/grown; echo 1 >$V/swapped; ls -l >/dev/null; cat grown swapped >/dev/null
        ls -l >/dev/null; echo 22 >>$V/grown; echo 333 >$V/new; mv $V/new $V/swapped; tar c grown swapped | tar xO; rm grown swapped`);
      expect(said).toBe('1\n22\n333\n');
    });

    test('checks real owners, and creates files as the caller', async () => {
      await sh('mkdir -m 700 private; mkdir -m 777 open');
      const user = { uid: 1000, gid: 1001 };
      await expect(sh('ls private', user)).rejects.toThrow('Permission denied');
      await sh('umask 27; echo >open/mine', user);
      expect(await sh('stat -c "%u %g %a" $V/open/mine; rm -r open private')).toBe('1000 1001 640\n');
    });

    test.skipIf(lacks('program:python3'))('lets no second instance write a database', async () => {
      const sql = (path: string, statement: string): string =>
        `python3 -c 'import sqlite3, sys; sqlite3.connect(sys.argv[1], isolation_level=None).execute("${statement}")' ${path}`;
      await sh(`${sql('$V/state', 'create table t(a)')}; echo a >$V/config; sed -i s/a/b/ config`);
      await expect(sh(sql('state', 'insert into t values(1)'))).rejects.toThrow('readonly database');
      await sh('cmp state $V/state; rm $V/state config');
    });

    test.skipIf(lacks('program:smbd', 'program:smbclient'))('can be shared by Samba', async () => {
      const port = await freePeerPort();
      const directories = [
        'lock directory',
        'state directory',
        'cache directory',
        'pid directory',
        'private dir',
        'ncalrpc dir',
      ];
      const config = `[global]\ninterfaces=127.0.0.1\nbind interfaces only=yes\nsmb ports=${port}\nmap to guest=bad user
        ${directories.map((name) => `${name}=$T`).join('\n')}\n[s]\npath=$PWD\nguest ok=yes\nread only=no\nforce user=root`;
      const client = `smbclient -s $T/conf -N -p ${port} //127.0.0.1/s -c`;
      await sh(`echo "${config}" >$T/conf; setsid smbd -F --no-process-group -s $T/conf -l $T &>/dev/null </dev/null & trap "kill -- -$!" EXIT
        seq 900000 >$T/sent; for i in $(seq 100); do ${client} ls &>/dev/null && break; sleep 0.1; done
        ${client} "mkdir d; put $T/sent d/a; rename d/a d/b; get d/b $T/got"; cmp $T/sent $T/got; cmp $T/sent $V/d/b; rm -r d`);
    });

    test('waits for a restart of the task, in a working directory that stays valid', async () => {
      await sh('mkdir $V/cwd; echo a >$V/cwd/a');
      const reading = sh('cd cwd; until [ -e done ]; do cat a >/dev/null; ls >/dev/null; done; /bin/pwd');
      await Promise.race([reading, ok('stop', task).then(() => ok('start', task))]);
      await cluster.untilRunning(1, task);
      await sh('touch $V/cwd/done');
      expect(await reading).toBe(`${folder()}/cwd\n`);
    });
  });

  test('shares a few file servers between many folders, and keeps none while they are idle', async () => {
    for (let i = 0; i < MANY; i++) await mount(i % 2 ? 'here' : 'there', `many${i}`);
    const directory = await fs.open(join(cluster.dir, 'there/main/cwd'));
    try {
      await run('tar', ['cf', join(cluster.dir, 'all.tar'), 'here', 'there'], { cwd: cluster.dir });
      expect(fileServers().length).toBeGreaterThan(0);
      expect(fileServers().length).toBeLessThan(MANY / 2);
      const { items } = await cluster.call<{ items: FolderView[] }>(1, 'GET', '/v1/live-folders');
      expect(items.filter(({ isConnected }) => isConnected)).toHaveLength(MANY + 2);
      await until('no file server runs', WAIT_MS, async () => fileServers().length === 0);
      await run('ls', ['-l', 'here', 'there'], { cwd: cluster.dir });
      expect(fileServers()).toEqual([]);
      expect(await fs.readFile(`/proc/self/fd/${directory.fd}/a`, 'utf8')).toBe('a\n');
    } finally {
      await directory.close();
    }
  });

  test('lets a writer be killed while its server hangs, and serves other folders meanwhile', async () => {
    await until('no file server runs', WAIT_MS, async () => fileServers().length === 0);
    const file = await fs.open(join(cluster.dir, 'here/many1/open'), 'w');
    // Otherwise the test's own fork would wait for the server when it closes its copy of the descriptor.
    await file.sync();
    const [server = expect.unreachable()] = fileServers();
    process.kill(server, 'SIGSTOP');
    try {
      const start = performance.now();
      const writer = spawn('timeout', ['--foreground', '-sKILL', '1', 'echo', 'x'], {
        stdio: ['ignore', file.fd, 'ignore'],
      });
      await once(writer, 'exit');
      expect(await fs.readdir(join(cluster.dir, 'here/many3'))).toEqual([]);
      expect(performance.now() - start).toBeLessThan(20_000);
    } finally {
      process.kill(server, 'SIGCONT');
      await file.close().catch(() => {});
    }
  });

  test('ends a waiting program at a signal, gives up by itself, and then fails at once', async () => {
    await cluster.kill(2);
    const path = join(cluster.dir, 'there/many0');
    for (const signal of ['INT', 'KILL']) {
      const start = performance.now();
      await expect(run('timeout', ['--foreground', '-s', signal, '1', 'ls', path])).rejects.toMatchObject({
        stderr: '',
      });
      expect(performance.now() - start).toBeLessThan(10_000);
    }
    await expect(fs.readdir(path)).rejects.toThrow('ENOTCONN');
    await expect(run('timeout', ['5', 'ls', path])).rejects.toThrow('not connected');
    expect(await ok('volume', 'mounts')).toMatch(/many0 .*not connected/);
    await cluster.restart(2);
    await until('it works again', WAIT_MS, () => fs.readdir(path).catch(() => undefined));
  });
});
