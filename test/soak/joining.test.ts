import { execFileSync } from 'node:child_process';
import {
  appendFileSync,
  chmodSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, it } from 'vitest';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { LAB_PATH } from '#chaos/scenario/hosts/requirements.ts';
import { ApiClient } from '#client/api-client.ts';
import type { ClusterView, TaskView } from '#services/api/schemas.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';
import { PREVIOUS_RELEASE, releaseDist } from '#test/fixtures/releases.ts';

// Each way of joining, on three hosts, from the packed and installed package. INSTALLED_PREFIX reuses an installation.

const HOSTS = [1, 2, 3];
const LAN = '10.147.0';
const DATA = '/var/lib/task-org';
let dir: string;
let prefix: string;
let lab: HostLab;

const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: 70_000, interval: 500 });
const inside = (host: number, path: string): string => `/proc/${lab.initPid(host)}/root${path}`;
const api = (host: number): ApiClient => new ApiClient({ host: `unix:${inside(host, DATA)}/api.sock` });
const cluster = (host: number): Promise<ClusterView> => api(host).get('/v1/cluster');
const logOf = (host: number): string => readFileSync(inside(host, `${DATA}/peer.log`), 'utf8');
const formed = () => eventually(async () => (await cluster(1)).quorum.alive).toBe(3);

async function sh(host: number, line: string, exitCode = 0): Promise<string> {
  const env = { PATH: `${prefix}/bin:${dir}/bin:${LAB_PATH}` };
  const { code, stdout, stderr } = await lab.exec(host, ['sh', '-c', line], { env, cwd: dir, timeoutMs: 240_000 });
  expect(code, `${line}\n${stdout}${stderr}`).toBe(exitCode);
  return stdout + stderr;
}

const install = (host: number, args = '', user = ''): Promise<string> =>
  sh(
    host,
    `${user} task-org --data-dir ${DATA} service install --allow-background -- --name node${host} --set images.registry=never ${args}`,
  );

async function locate(from: number): Promise<number> {
  const [task] = (await api(from).get<{ items: TaskView[] }>('/v1/tasks')).items;
  const host = Number(task?.node?.at(-1));
  return task?.state === 'running' && lab.isUp(host) ? host : 0;
}

/** Both runtimes have the volume at ./data. */
async function storeNote(runtime: 'docker' | 'process', more: object = {}): Promise<void> {
  if (runtime === 'docker') for (const host of HOSTS) await lab.loadImage(host, busyboxImage());
  const how = runtime === 'docker' ? { image: BUSYBOX_IMAGE } : { runtime };
  await api(1).json('POST', '/v1/tasks', {
    name: 'notes',
    ...how,
    command: ['sleep', '9999'],
    volumes: ['data:/data'],
    stopSignal: 'SIGKILL',
    ...more,
  });
  await eventually(() => locate(1)).toBeGreaterThan(0);
  await sh(
    1,
    `export TASKORG_DATA_DIR=${DATA}; task-org exec notes sh -c 'echo kept >data/note' && task-org backup now notes`,
  );
}

const expectNote = async (from: number): Promise<void> => {
  await eventually(() => locate(from)).toBeGreaterThan(0);
  await eventually(() => sh(from, `task-org --data-dir ${DATA} exec notes cat data/note`)).toBe('kept\n');
};

async function expectRevival(): Promise<void> {
  const victim = await locate(1);
  await lab.kill(victim);
  await expectNote((victim % 3) + 1);
}

async function startSshServers(): Promise<void> {
  for (const key of ['host-key', 'user-key'].filter((name) => !existsSync(join(dir, name))))
    execFileSync('ssh-keygen', ['-qt', 'ed25519', '-N', '', '-f', join(dir, key)]);
  writeFileSync(join(dir, 'known'), `${LAN}.* ${readFileSync(join(dir, 'host-key.pub'))}`);
  writeFileSync(
    join(dir, 'ssh.conf'),
    `IdentityFile ${dir}/user-key\nIdentitiesOnly yes\nUserKnownHostsFile ${dir}/known\n`,
  );
  writeFileSync(
    join(dir, 'sshd.conf'),
    `HostKey ${dir}/host-key\nAuthorizedKeysFile ${dir}/user-key.pub\nStrictModes no\nSetEnv HOME=${lab.homeInside}\n`,
  );
  // Host 3 gets its Node from `cluster up`, unless the system has a recent one.
  const withNode = `-o 'SetEnv HOME=${lab.homeInside} PATH=${dir}/bin:${LAB_PATH}'`;
  for (const host of HOSTS)
    await sh(host, `mkdir -p /run/sshd && /usr/sbin/sshd -f ${dir}/sshd.conf ${host < 3 ? withNode : ''}`);
}

function overSsh(operation: string, exitCode = 0, program = 'task-org'): Promise<string> {
  const file = {
    args: ['--runtime', 'process'],
    hosts: HOSTS.map((n) => ({ host: `${LAN}.${n}`, name: `node${n}` })),
  };
  writeFileSync(join(dir, 'hosts.yaml'), JSON.stringify(file));
  return sh(1, `${program} cluster ${operation} -f hosts.yaml -F ssh.conf`, exitCode);
}

const releaseOf = async (host: number) => (await api(host).get<{ release?: string }>('/v1/version')).release;
const releases = () => Promise.all(HOSTS.map(releaseOf));

describe.skipIf(lacks('soak', 'lab', 'program:sshd'))('joining', { timeout: 480_000 }, () => {
  beforeAll(() => {
    dir = mkdtempSync(join(tmpdir(), 'task-org-joining-'));
    chmodSync(dir, 0o755);
    mkdirSync(join(dir, 'bin'));
    copyFileSync(process.execPath, join(dir, 'bin/node'));
    prefix = process.env.INSTALLED_PREFIX ?? join(dir, 'npm');
    if (process.env.INSTALLED_PREFIX) return;
    const tarball = execFileSync('npm', ['pack', '-s', '--ignore-scripts', '--pack-destination', dir], {
      encoding: 'utf8',
    }).trim();
    execFileSync('npm', ['install', '-gs', '--prefer-offline', '--prefix', prefix, join(dir, tarball)]);
  }, 600_000);
  afterAll(() => rmSync(dir, { recursive: true, force: true }), 60_000);
  beforeEach(async ({ task }) => {
    const privateDirs = ['/etc', '/var/lib', '/var/cache', '/var/log', '/opt', '/usr'];
    const docker = task.name.includes('container');
    lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'tojoin'),
      prefix: 'tojoin',
      subnet: `${LAN}.0/24`,
      docker,
      privateDirs,
    });
    await lab.up();
  }, 120_000);
  afterEach(async ({ task }) => {
    for (const host of HOSTS.filter((one) => task.result?.state === 'fail' && lab.isUp(one)))
      console.log((await lab.exec(host, ['tail', '-n', '20', `${DATA}/peer.log`])).stdout);
    await lab.down();
  }, 120_000);

  it('by pairing code, with a container', async () => {
    expect.soft(await sh(1, 'task-org doctor')).toMatch(/ok +engine.*ok +cgroups.*ok +ports/s);
    await Promise.all(HOSTS.map((host) => install(host)));
    await eventually(() => sh(1, 'task-org node ls --pending')).toMatch(/node2.*node3/s);
    expect.soft(await sh(1, 'task-org node admit node2 --code 0000-0000-0000', 1)).toContain('wrong code for node2');
    await sh(1, `task-org node admit node2 --code ${/--code (\S+)/.exec(logOf(2))?.[1]}`);
    expect.soft(await sh(3, 'task-org node ls --pending')).toContain(`cluster ${(await cluster(1)).clusterId}`);
    await sh(1, `task-org node admit node3 --code ${await sh(3, 'task-org node code')}`);
    await formed();
    await storeNote('docker');
    expect.soft(await sh(2, 'docker network ls | grep -c torg-')).toBe('1\n');
    await expectRevival();
  });

  it('by key file, as an ordinary user', async () => {
    const user = `setpriv --reuid 65534 --regid 65534 --clear-groups env HOME=${DATA}`;
    const start = (host: number, key: string) => install(host, `--runtime process --cluster-key-file ${key}`, user);
    await sh(1, 'for key in right wrong; do head -c 32 /dev/urandom | base64 >$key; done');
    for (const host of HOSTS) await sh(host, `install -d -o 65534 ${DATA}`);
    await Promise.all([start(1, 'right'), start(2, 'right'), start(3, 'wrong')]);
    await eventually(async () => (await cluster(1)).peers.length).toBe(2);
    await eventually(() => logOf(3)).toContain('it has a different cluster key');
    expect((await cluster(3)).peers).toHaveLength(1);
    await start(3, 'right');
    await formed();
    expect.soft(await sh(1, `${user} task-org doctor`)).toContain('killing their process group');
    // Without root nothing is replicated, so the task would wait for its machine.
    await storeNote('process', { replication: 'none' });

    const master = Number((await cluster(1)).masterName?.at(-1));
    await sh(master, `${user} task-org node leave --yes`);
    await eventually(() => sh(master, `! ${user} task-org service status`)).toContain('stopped');
    await sh(master, `${user} task-org service start`);
    await formed();
    expect((await cluster(1)).peers).toHaveLength(3);
    await expectNote(1);
    await sh(1, `${user} task-org backup now notes`);
    await expectRevival();
  });

  it('over SSH', async () => {
    await startSshServers();
    await lab.cut(3);
    expect(await overSsh('up', 1)).toMatch(/node1 +created\s+node2 +joined\s+node3 +failed +ssh: connect to host/);
    await lab.heal(3);
    expect(await overSsh('up')).toMatch(/node1 +unchanged\s+node2 +unchanged\s+node3 +joined/);
    await formed();
    await storeNote('process');

    const holder = await locate(1);
    const pid = await sh(holder, 'pgrep -xf "(.*/)?sleep 9999"');
    appendFileSync(join(prefix, 'lib/node_modules/task-org/dist/agent.js'), '\n');
    expect((await overSsh('upgrade')).match(/upgraded/g)).toHaveLength(3);
    expect.soft(await sh(holder, 'pgrep -xf "(.*/)?sleep 9999" || :')).toBe(pid);
    expect((await overSsh('down --yes')).match(/node\d +stopped/g)).toHaveLength(3);
    expect((await overSsh('up')).match(/node\d +started/g)).toHaveLength(3);
    await formed();
    await expectNote(1);
    await sh(3, '/usr/local/bin/task-org backup now notes');
    await expectRevival();
  });

  it.skipIf(lacks('release'))(
    'over SSH, with the files of a release for hosts that the previous one set up',
    async () => {
      await startSshServers();
      await overSsh('up --no-install-packages', 0, `node ${releaseDist(PREVIOUS_RELEASE)}/task-org.js`);
      await formed();
      await storeNote('process');
      const { id, version } = await makeRelease(join(dir, 'tar'));
      const tarball = `task-org-${version}-linux-${process.arch}.tar.gz`;
      await sh(1, `cp -r tar damaged; echo >>damaged/${tarball}`);
      expect((await overSsh('upgrade --release damaged', 1)).match(/does not match its checksum/g)).toHaveLength(3);
      expect(await sh(3, 'ls /opt/task-org/releases')).toMatch(new RegExp(`^${PREVIOUS_RELEASE}-\\w+\n$`));

      expect((await overSsh(`upgrade --release tar/${tarball}`)).match(/upgraded/g)).toHaveLength(3);
      expect(await releases()).toEqual([id, id, id]);
      expect(await sh(3, 'readlink /opt/task-org/current')).toBe(`/opt/task-org/releases/${id}\n`);
      expect(await sh(3, '/usr/local/bin/task-org service status --format json')).toContain(id);
      await expectNote(1);
    },
  );

  it.skipIf(lacks('program:dpkg-deb', 'program:arping', 'program:bwrap', 'program:wg'))(
    'over SSH, from and to a host with the Debian package',
    async () => {
      await startSshServers();
      const first = await makeRelease(join(dir, 'first'), { formats: ['deb'] });
      const patch = (root: string) => appendFileSync(join(root, 'dist/agent.js'), '\n');
      const second = await makeRelease(join(dir, 'second'), { formats: ['tar', 'deb'], patch });
      await sh(1, 'rm -rf /etc/apt/sources.list* /var/lib/man-db/auto-update; dpkg -i first/*.deb');
      expect(await overSsh('up', 0, '/usr/bin/task-org')).toMatch(/node1 +created\s+node2 +joined\s+node3 +joined/);
      expect(await releases()).toEqual([first.id, first.id, first.id]);

      expect(await overSsh('upgrade', 1)).toMatch(/node1 +failed +it has the Debian package of another release/);
      expect(await overSsh('upgrade --release second/*.tar.gz', 1)).toMatch(/node1 +failed +it needs a \.deb/);
      expect(await overSsh('up --release second')).toMatch(/node1 +unchanged +runs another release/);
      expect(await releases()).toEqual([first.id, first.id, first.id]);

      expect((await overSsh('upgrade --release second')).match(/upgraded/g)).toHaveLength(3);
      expect(await releases()).toEqual([second.id, second.id, second.id]);
      expect(await sh(1, 'dpkg --verify task-org | grep -v /usr/share; ls /opt/task-org/releases')).toBe('');
      expect((await overSsh('upgrade --release second')).match(/node\d +current/g)).toHaveLength(3);
      expect((await overSsh('down --yes')).match(/node\d +stopped/g)).toHaveLength(3);
    },
  );
});
