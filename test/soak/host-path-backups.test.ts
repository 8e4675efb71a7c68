import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { BackupView, VolumeView } from '#services/api/schemas-data.ts';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// One story: the tests run in order. Each host has its own /var/lib, and the folders are on host 3, which is lost at the end.

const HOSTS = [1, 2, 3];
const TEST_MS = 180_000;
const WAIT_MS = 60_000;
const POLL = { timeout: WAIT_MS, interval: 500 };
const CONFIG = '/etc/peer.yaml';
const ROOT = '/var/lib/apps';
const NOTES = `${ROOT}/home/notes`;
const DISK = `${ROOT}/home/disk`;
const TARGET = join(tmpdir(), 'tohb-target');
let lab: HostLab;
let fleet: Fleet;

const shell = (host: number, script: string): Promise<string> => lab.run(host, ['sh', '-c', script]);
const program = (): string[] => [
  process.execPath,
  join(dirname(peerProgram()), 'task-org.js'),
  '--data-dir',
  join(lab.homeInside, 'task-org'),
];

/** All output, and `FAILED` after an error. */
async function taskOrg(host: number, args: readonly string[], input = ''): Promise<string> {
  const { code, stdout, stderr } = await lab.exec(host, [...program(), ...args], { input, timeoutMs: TEST_MS });
  return `${stdout}${stderr}${code === 0 ? '' : 'FAILED'}`;
}

async function succeed(host: number, args: readonly string[], input = ''): Promise<string> {
  const output = await taskOrg(host, args, input);
  expect(output).not.toContain('FAILED');
  return output;
}

const up = (name: string, services: object): Promise<string> =>
  succeed(3, ['compose', '-f', '-', 'up', '-d'], JSON.stringify({ name, services }));
const idle = (...volumes: string[]) => ({
  image: BUSYBOX_IMAGE,
  command: 'sleep 999',
  stop_signal: 'SIGKILL',
  volumes,
});

async function listed<T>(...args: string[]): Promise<T[]> {
  const lines = (await succeed(1, [...args, '--format', 'json'])).split('\n');
  return lines.filter((line) => line.startsWith('{')).map((line) => JSON.parse(line));
}

const setOf = (path: string): Promise<string> =>
  until(`a backup of ${path}`, WAIT_MS, async () => {
    const all = await listed<VolumeView>('volume', 'ls');
    return all.find(({ hostPath, copies }) => hostPath?.path === path && copies > 0)?.id;
  });

/** A client stores a note through the application. */
async function write(note: string): Promise<void> {
  const send = () => shell(1, `echo ${note} | busybox nc ${lab.address(3)} 7000`);
  await until(`${note} is acknowledged`, WAIT_MS, async () => (await send()).trim() === 'stored');
}

const hostsRunning = async (task: string): Promise<number[]> => {
  const up = HOSTS.filter((host) => lab.isUp(host));
  const ids = await Promise.all(up.map((host) => shell(host, `docker ps -q -f label=org.task-org.name=${task}`)));
  return up.filter((_, i) => ids[i] !== '');
};

describe.skipIf(lacks('soak', 'lab'))('backups of host paths', { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    const dir = join(tmpdir(), 'tohb');
    lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'tohb', subnet: '10.162.7.0/24', docker: true });
    fleet = fleetOnHosts(lab, () => ['--config', CONFIG]);
    await lab.up();
    const settings = `printf 'allow: [${ROOT}, ${TARGET}]\\ndata: {quota: 400MiB}\\n' >${CONFIG}`;
    await Promise.all(HOSTS.flatMap((host) => [lab.loadImage(host, busyboxImage()), shell(host, settings)]));
    await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await shell(1, `rm -rf ${TARGET}; mkdir ${TARGET}`);
  }, TEST_MS);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    for (const args of [['status'], ['volume', 'ls'], ['why', 'notes-app']])
      process.stdout.write(await taskOrg(1, args));
  });
  afterAll(async () => {
    await shell(1, `rm -rf ${TARGET}`);
    fleet.close();
    await lab.down();
  }, TEST_MS);

  it('backs up what services write, and stores an inner folder only once', async () => {
    await shell(3, `mkdir -p ${NOTES} ${ROOT}/films; cd ${ROOT}; echo 0 >home/notes/first; echo top >home/top`);
    await shell(3, `cd ${ROOT}; echo film >films/one; echo setting >app.ini`);
    const store = 'read note; echo $note >/data/$note; sync; echo stored';
    await up('notes', {
      app: {
        ...idle(`${NOTES}:/data`, `${ROOT}/app.ini:/etc/app.ini`),
        command: ['busybox', 'nc', '-ll', '-p', '7000', '-e', 'sh', '-c', store.replaceAll('$', '$$$$')],
        ports: ['7000:7000'],
      },
    });
    await up('browser', { tool: idle(`${ROOT}/home:/srv`) });
    await up('player', { app: idle(`${ROOT}/films:/films:ro`) });
    await write('milk');
    await Promise.all([NOTES, `${ROOT}/home`, `${ROOT}/app.ini`].map(setOf));

    expect(await succeed(1, ['volume', 'files', 'notes-app:/data'])).toContain('milk');
    expect(await succeed(1, ['volume', 'files', 'browser-tool:/srv'])).not.toContain('notes');
    expect(await succeed(1, ['volume', 'files', 'browser-tool:/srv/notes'])).toContain('milk');
    await succeed(1, ['volume', 'cp', 'notes-app:/etc/app.ini', '/var/lib/app.ini']);
    expect(await shell(1, 'cat /var/lib/app.ini')).toBe('setting\n');
    await expect.poll(() => taskOrg(1, ['status']), POLL).toContain('at risk in 0 of 2');
    expect(await taskOrg(1, ['what-if', 'node3'])).toMatch(/notes-app.*in a backup/);
  });

  it("backs up the volumes of Docker that a tool binds, without the cluster's", async () => {
    const volumes = '/var/lib/docker/volumes';
    await shell(3, `cd ${volumes}; mkdir plain taskorg-own; touch plain/a taskorg-own/a`);
    await succeed(3, ['allow', '--stack', 'saver', volumes]);
    await up('saver', { tool: idle(`${volumes}:/volumes`) });
    const set = await setOf(volumes);
    const files = await succeed(1, ['volume', 'files', 'saver-tool:/volumes']);
    expect(files).toContain('plain');
    expect(files).not.toContain('taskorg-');
    await succeed(1, ['rm', '-f', 'saver-tool']);
    await succeed(1, ['volume', 'rm', set, '--yes']);
  });

  it('shows one instant of a folder that is written all the time', async () => {
    const count = 'i=0; while :; do i=$((i+1)); echo $i >>/data/a; echo $i >>/data/z; done';
    await up('busy', { app: { ...idle(`${ROOT}/busy:/data`), command: ['sh', '-c', count.replaceAll('$', '$$$$')] } });
    const set = await setOf(`${ROOT}/busy`);
    await succeed(1, ['volume', 'cp', `${set}:/.`, '/var/lib/busy']);
    const [first = 0, second = 0] = (await shell(1, 'tail -qn1 /var/lib/busy/[az]')).split('\n').map(Number);
    expect(second).toBeGreaterThan(0);
    expect([0, 1]).toContain(first - second);
    await succeed(1, ['rm', '-f', 'busy-app']);
    await succeed(1, ['volume', 'rm', set, '--yes']);
  });

  it('puts files back only on request, with the command that it names', async () => {
    const set = await setOf(NOTES);
    await shell(3, `echo sour >${NOTES}/milk; rm ${NOTES}/first`);
    const [backup] = await listed<BackupView>('backup', 'ls', set);
    expect(await taskOrg(1, ['restore', 'notes-app:/data/milk'])).toMatch(/volume cp -a .*FAILED/s);
    expect(await shell(3, `cat ${NOTES}/milk`)).toBe('sour\n');
    await succeed(3, ['volume', 'cp', '-a', '--backup', backup?.id ?? '', `${set}:/.`, NOTES]);
    expect(await shell(3, `cat ${NOTES}/first ${NOTES}/milk`)).toBe('0\nmilk\n');
  });

  it('sends a large folder straight to other machines, and reports one that does not fit until backups are off', async () => {
    await shell(3, `cd ${ROOT}; mkdir fits huge; head -c 140M /dev/urandom >fits/a; truncate -s 300M huge/a`);
    await up('large', { fits: idle(`${ROOT}/fits:/data`), huge: idle(`${ROOT}/huge:/data`) });
    const [backup] = await listed<BackupView>('backup', 'ls', await setOf(`${ROOT}/fits`));
    expect(backup?.holders).toEqual(['node1', 'node2']);
    await shell(3, `echo later >${ROOT}/fits/b`);
    await succeed(1, ['backup', 'now', 'large-fits']);
    expect(await taskOrg(1, ['verify', backup?.set ?? ''])).toMatch(/ ok .*restore only/);
    await succeed(2, ['volume', 'cp', 'large-fits:/data', '/var/lib/fits']);
    expect(await shell(2, 'cd /var/lib/fits; md5sum a b; rm a')).toBe(await shell(3, `cd ${ROOT}/fits; md5sum a b`));
    await expect.poll(() => taskOrg(1, ['status']), POLL).toMatch(/huge on node3 is in no backup: no machine has room/);
    await succeed(1, ['backup', 'policy', 'large-huge', 'off']);
    await expect.poll(() => taskOrg(1, ['status']), POLL).toMatch(/at risk in 0 of 3.*1 task with backup: off/s);
  });

  it('does not take the mount point of a missing disk for its files', async () => {
    const image = '/var/lib/disk.img';
    await shell(3, `truncate -s 16M ${image}; mkfs.ext4 -q ${image}; mkdir ${DISK}; mount -o loop ${image} ${DISK}`);
    await shell(3, `echo photo >${DISK}/one`);
    await up('photos', { app: idle(`${DISK}:/data`) });
    const set = await setOf(DISK);
    await succeed(1, ['stop', 'photos-app', 'browser-tool']);
    await shell(3, `umount ${DISK}; echo stray >${DISK}/two`);
    expect(await taskOrg(1, ['backup', 'now', set])).toMatch(/no disk is mounted.*FAILED/s);
    expect(await taskOrg(1, ['status'])).toContain(`no disk is mounted at ${DISK}`);
    expect(await taskOrg(1, ['volume', 'files', `${set}:/.`, '--at', 'now'])).toContain('files/one');
    await succeed(1, ['rm', 'photos-app', 'browser-tool']);
  });

  it('gives the files back after the machine is lost, from the cluster and from off-site', async () => {
    const set = await setOf(NOTES);
    await write('eggs');
    await succeed(1, ['offsite', 'add', 'usb', TARGET, '--key-file', '/var/lib/usb.key']);
    await succeed(1, ['offsite', 'now']);
    // Another machine has other files under the name of the folder that is only read.
    await shell(2, `mkdir -p ${ROOT}/films; echo other >${ROOT}/films/two`);
    await lab.kill(3);

    await expect.poll(() => taskOrg(1, ['status']), POLL).toContain('machine node3: dead');
    const advice = await taskOrg(1, ['why', 'notes-app']);
    const commands = [...advice.matchAll(/on another machine: ([^;]+);/g)].map(([, command = '']) => command);
    expect(commands).toHaveLength(2);
    await expect.poll(() => taskOrg(1, ['why', 'player-app']), POLL).toMatch(/onNodeLoss: wait|waits for node3/);
    expect(await hostsRunning('player-app')).toEqual([]);

    const key = ['--key-file', '/var/lib/usb.key'];
    await succeed(1, ['offsite', 'cp', TARGET, 'notes-app:/data', '/var/lib/from-offsite', ...key]);
    expect(await shell(1, 'cd /var/lib/from-offsite; cat milk eggs')).toBe('milk\neggs\n');
    expect(await succeed(1, ['volume', 'files', `${set}:/.`, '--offsite'])).toContain('eggs');

    await succeed(1, ['node', 'rm', '--force', 'node3', '--yes']);
    await expect.poll(() => taskOrg(1, ['why', 'notes-app']), POLL).toContain('whose files are in a backup');
    expect(await hostsRunning('notes-app')).toEqual([]);
    await succeed(1, ['stop', 'notes-app']);
    for (const command of commands)
      await shell(2, command.replace('sudo task-org', program().join(' ')).replace('sudo ', ''));
    await succeed(1, ['start', 'notes-app']);
    await expect.poll(() => hostsRunning('notes-app'), POLL).toEqual([2]);
    const [container] = await lab.findRunning([2], 'notes-app');
    expect(await lab.runInContainer(2, container?.name ?? '', ['cat', '/data/milk', '/data/eggs'])).toBe(
      'milk\neggs\n',
    );
  });
});
