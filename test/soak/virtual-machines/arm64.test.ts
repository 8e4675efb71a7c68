import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, buildImage, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { Finding } from '#features/cluster/local-install/model.ts';
import { armImage } from '#test/fixtures/arm-image.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';
import { run, writeFiles } from '#test/fixtures/stock-image.ts';
import { EMULATION_TIMEOUT_MS, SLOW_SETTINGS, StockMachine } from '#test/fixtures/stock-machine.ts';
import { WriteRecorder } from '#test/fixtures/write-recorder.ts';

// `cluster up --release` joins the x86-64 lab host `node1` and the emulated machine `arm`, which has no Node. Like a Raspberry Pi 5,
// that has 16 KiB pages and no memory cgroup. `node1` keeps the only vote. The test itself has an address on their switch.

const PREFIX = 'toarm';
const SWITCH = `${PREFIX}-sw`;
const LAN = '10.139.0';
const ADDRESS = { node1: `${LAN}.1`, arm: `${LAN}.9` };
const OUTSIDE = `${LAN}.254`;
type Name = keyof typeof ADDRESS;
const TIMEOUT_MS = 2 * EMULATION_TIMEOUT_MS;
const PROGRAMS = [
  ...(['program:qemu-system-aarch64', 'program:mmdebstrap', 'program:depmod', 'program:sshd'] as const),
  ...(['program:nft', 'program:conntrack', 'program:wireguard-go'] as const),
];
const ON_ARM = '/opt/task-org/releases/*/bin/task-org';
/** This machine is slower still than the stock one, and no test here waits for a failover. */
const args = [
  'lease.lease=2m',
  'membership.suspicionMin=1m',
  'membership.suspicionMax=2m',
  'membership.ackTimeout=8s',
  'membership.probeInterval=10s',
].flatMap((one) => ['--set', one]);
const BUSYBOX_FOR_ARM = `until docker version; do sleep 1; done
set -e; cd $(mktemp -d); mkdir bin tmp; cp /usr/bin/busybox bin
for name in sh uname md5sum dd cat nc mkfifo rm sleep; do ln -s busybox bin/$name; done
tar -c . | docker import - ${BUSYBOX_IMAGE}`;

let dir: string;
let machine: StockMachine;
let recorder: WriteRecorder;
const lab = createHostLab({
  hosts: 1,
  dir: join(tmpdir(), PREFIX),
  prefix: PREFIX,
  subnet: `${LAN}.0/24`,
  docker: true,
  privateDirs: ['/etc', '/var/lib', '/opt', '/usr/local/bin'],
});

const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: EMULATION_TIMEOUT_MS, interval: 2000 });
const onSwitch = (...argv: string[]): Promise<string> => run('ip', 'netns', 'exec', SWITCH, ...argv);
const taskOrg = (...args: string[]): Promise<string> =>
  lab.run(1, ['/usr/local/bin/task-org', ...args], { timeoutMs: EMULATION_TIMEOUT_MS });
const listed = async (...args: string[]): Promise<unknown[]> => jsonLines(await taskOrg(...args, '--format', 'json'));
const jsonLines = <T>(text: string): T[] => JSON.parse(`[${text.trim().replaceAll('\n', ',')}]`);
const inTask = (task: string, script: string): Promise<string> => taskOrg('exec', task, 'sh', '-c', script);

async function start(document: object): Promise<void> {
  await writeFiles(dir, { 'task.yaml': JSON.stringify(document) });
  await taskOrg('apply', '-f', join(dir, 'task.yaml'));
}

async function untilOn(task: string, node?: Name): Promise<void> {
  const expected = { name: task, state: 'running', ...(node && { node }) };
  await eventually(() => listed('ps')).toContainEqual(expect.objectContaining(expected));
}

async function moveTo(task: string, node: Name): Promise<void> {
  await untilOn(task);
  const expected = node === 'arm' ? 'aarch64\n' : 'x86_64\n';
  // A starved machine may report a fault for a while, and then takes no task. A move may also outlast its command.
  await eventually(async () => {
    if ((await inTask(task, 'uname -m')) !== expected) await taskOrg('migrate', task, '--to', node, '--timeout', '600');
    return await inTask(task, 'uname -m');
  }).toBe(expected);
  await untilOn(task, node);
}

async function startSshServer(): Promise<void> {
  await run('ssh-keygen', '-qt', 'ed25519', '-N', '', '-f', join(dir, 'host-key'));
  await writeFiles(dir, {
    'sshd.conf': `HostKey ${dir}/host-key\nAuthorizedKeysFile ${dir}/key.pub\nStrictModes no\nSetEnv HOME=${lab.homeInside}\n`,
    'ssh.conf': `IdentityFile ${dir}/key\nUserKnownHostsFile ${dir}/known\nStrictHostKeyChecking accept-new\n`,
  });
  await lab.run(1, ['sh', '-c', `mkdir -p /run/sshd && /usr/sbin/sshd -f ${dir}/sshd.conf`]);
}

async function diagnose(): Promise<void> {
  for (const command of ['node ls', 'ps --no-trunc', 'volume ls', 'network status'])
    console.log(await taskOrg(...command.split(' ')).catch(String));
  const tail = 'tail -n 40 /var/lib/task-org/peer.log';
  console.log(await lab.run(1, ['sh', '-c', tail]).catch(String));
  console.log(await machine.sh(tail, 60_000).catch(String));
  console.log(readFileSync(join(dir, 'console'), 'utf8').slice(-2000));
}

describe.skipIf(lacks('soak', 'lab', 'volumes', ...PROGRAMS))(
  'an arm64 machine beside an x86-64 one',
  { timeout: TIMEOUT_MS },
  () => {
    beforeAll(async () => {
      dir = mkdtempSync(join(tmpdir(), `${PREFIX}-machine-`));
      const usrLocal = join(dir, 'local');
      await writeFiles(usrLocal, { 'peer.yaml': SLOW_SETTINGS });
      const image = await armImage();
      await makeRelease(join(dir, 'release'), { arches: ['x64', 'arm64'] });
      await lab.up();
      await onSwitch('ip', 'address', 'add', `${OUTSIDE}/24`, 'dev', 'br0');
      recorder = new WriteRecorder(SWITCH, OUTSIDE);
      const network = { namespace: SWITCH, gateway: OUTSIDE, address: ADDRESS.arm };
      machine = new StockMachine({ image, dir, usrLocal, hostname: 'arm', ...network });
      await machine.start();
      await Promise.all([machine.sh(BUSYBOX_FOR_ARM), lab.loadImage(1, busyboxImage()), startSshServer()]);
    }, 2 * TIMEOUT_MS);
    afterEach(async ({ task }) => {
      if (task.result?.state === 'fail') await diagnose();
    }, EMULATION_TIMEOUT_MS);
    afterAll(async () => {
      recorder?.close();
      await machine?.destroy();
      await lab.down();
      rmSync(dir, { recursive: true, force: true });
    });

    it('gets its tarball over SSH and joins', async () => {
      const hosts = [
        { host: ADDRESS.node1, name: 'node1', args: ['--priority', '10', '--config', join(dir, 'local/peer.yaml')] },
        { host: ADDRESS.arm, name: 'arm', args: ['--config', '/usr/local/peer.yaml'] },
      ];
      await writeFiles(dir, { 'hosts.yaml': JSON.stringify({ args, hosts }) });
      const up = () =>
        onSwitch(
          ...[process.execPath, join(peerProgram(), '../task-org.js'), 'cluster', 'up', '--timeout', '10m'],
          ...['-f', join(dir, 'hosts.yaml'), '-F', join(dir, 'ssh.conf'), '--release', join(dir, 'release')],
        );
      // `service install` waits two minutes for the peer, which is too short while the emulator has less than a core.
      await up().catch(async () => {
        await eventually(() => machine.sh('test -S /var/lib/task-org/api.sock')).toBe('');
        await up();
      });
      expect(await machine.sh('uname -m; getconf PAGESIZE; command -v node || true')).toBe('aarch64\n16384');
      await eventually(() => listed('node', 'ls')).toContainEqual(
        expect.objectContaining({ name: 'arm', status: 'alive', condition: 'ok', problems: [] }),
      );
    });

    it('passes doctor, which names the disabled memory cgroup', async () => {
      const passed = ['platform', 'engine', 'cgroups', 'tools', 'volumes'].map((check) => ({ check, status: 'ok' }));
      await eventually(async () => jsonLines<Finding>(await machine.sh(`${ON_ARM} doctor --format json`))).toEqual(
        expect.arrayContaining(
          [...passed, { check: 'memory', status: 'warning' }].map((one) => expect.objectContaining(one)),
        ),
      );
    });

    it('does not get a task whose image is for x86-64 only', async () => {
      await lab.loadImage(1, buildImage('only-amd64:1', [{ kind: 'directory', path: 'tmp', mode: 0o755 }], ['true']));
      await start({ name: 'foreign', image: 'only-amd64:1', constraints: ['node.name==arm'] });
      await eventually(() => taskOrg('why', 'foreign')).toContain('is linux/arm64, and only-amd64:1 is built for');
      await taskOrg('rm', '--force', 'foreign');
    });

    it.each([
      { name: 'backed-up', replication: {} },
      { name: 'replicated', replication: { replication: { size: '256MiB', minCopies: 2 } } },
    ])('moves a $name volume both ways with all that was written', async ({ name, replication }) => {
      const sinceMs = Date.now();
      await start({ ...recorder.task(name), ...replication });
      let checksums = '';
      for (const [visit, node] of (['node1', 'arm', 'node1'] as const).entries()) {
        if (name === 'replicated') await eventually(() => taskOrg('ps')).toContain('in sync 2/2');
        await moveTo(name, node);
        expect(await inTask(name, 'cd /data; for file in *.bin; do [ ! -f $file ] || md5sum $file; done')).toBe(
          checksums,
        );
        // A hole, and sizes that are no multiple of either page.
        const file = `${visit}.bin`;
        checksums += await inTask(
          name,
          `cd /data; dd if=/dev/urandom of=${file} bs=70001 seek=9 count=80 conv=fsync 2>/dev/null && md5sum ${file}`,
        );
        const arrivedAtMs = Date.now();
        const hasWritten = () => recorder.writesFrom(ADDRESS[node], arrivedAtMs).length >= 5;
        await until(`writes from ${node}`, EMULATION_TIMEOUT_MS, hasWritten, 500);
        const reported = recorder.writes.filter(({ atMs }) => atMs >= sinceMs).map(({ line }) => line);
        const found = new Set((await inTask(name, 'cat /data/log')).split('\n'));
        expect(reported.filter((line) => !found.has(line))).toEqual([]);
      }
      await taskOrg('rm', '--force', name);
      await eventually(() => machine.sh('docker ps -q')).toBe('');
    });
  },
);
