import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { loadExampleImages } from '#test/fixtures/example-images.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { Finding } from '#features/cluster/local-install/model.ts';
import { OOM_SCORE } from '#model/oom-score.ts';
import { DEFECTS, withFirstLine } from '#test/fixtures/installed-cluster.ts';
import { webServer } from '#test/fixtures/network-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';
import { run, stockImage, writeFiles } from '#test/fixtures/stock-image.ts';
import {
  EMULATION_TIMEOUT_MS,
  LEASE_MS,
  MACHINE_PORT,
  SLOW_SETTINGS,
  StockMachine,
} from '#test/fixtures/stock-machine.ts';
import { WriteRecorder } from '#test/fixtures/write-recorder.ts';

// What lab hosts cannot show: systemd, cgroup v2, a real shutdown and Debian's own firewall unit.
// The machine `stock` joins the lab host `node1`, which keeps the only vote. The test itself has an address on their switch.

const PREFIX = 'tostock';
const SWITCH = `${PREFIX}-sw`;
const LAN = '10.138.0';
const [HOST, STOCK, FLOATING, OUTSIDE] = [`${LAN}.1`, `${LAN}.9`, `${LAN}.50`, `${LAN}.254`];
const UNIT = 'task-org-peer';
/** Shell expressions for process ids on the machine. */
const SUPERVISOR = `$(systemctl show ${UNIT} --value -p MainPID)`;
const AGENT = "$(cut -d ' ' -f 1 /var/lib/task-org/run/agent.pid)";
const WEB = "$(docker inspect -f '{{.State.Pid}}' $(docker ps -qf name=taskorg-web-))";
const TIMEOUT_MS = 3 * EMULATION_TIMEOUT_MS;
const INSTALL = 'sh /usr/local/release/install.sh';
const ON_STOCK = `services:
  db:
    deploy: { placement: { constraints: [node.hostname == stock] } }
    healthcheck: { interval: 20s, timeout: 1m }
`;
const PROGRAMS = [
  ...(['postgres', 'program:nginx', 'program:redis-server', 'program:dpkg-scanpackages'] as const),
  ...(['program:qemu-system-x86_64', 'program:mmdebstrap', 'program:systemctl', 'program:ssh'] as const),
  ...(['program:nft', 'program:conntrack', 'program:wireguard-go', 'program:curl'] as const),
];

let dir: string;
let machine: StockMachine;
let recorder: WriteRecorder;
const lab = createHostLab({
  hosts: 1,
  dir: join(tmpdir(), PREFIX),
  prefix: PREFIX,
  subnet: `${LAN}.0/24`,
  docker: true,
});
const fleet = fleetOnHosts(lab, () => ['--priority', '10', '--config', join(dir, 'local/etc/peer.yaml')]);

fleet.hasDefaults = true;

const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: EMULATION_TIMEOUT_MS, interval: 2000 });
const onSwitch = (...argv: string[]): Promise<string> => run('ip', 'netns', 'exec', SWITCH, ...argv);
const unitProperty = (name: string): Promise<string> => machine.sh(`systemctl show ${UNIT} --value -p ${name}`);
const taskOrg = (...args: string[]): Promise<string> =>
  run(process.execPath, join(peerProgram(), '../task-org.js'), '--host', `unix:${fleet.socketPath(1)}`, ...args);

/** What the machine finds in its /usr/local. */
async function prepareFiles(usrLocal: string): Promise<void> {
  await makeRelease(join(usrLocal, 'release'), { formats: ['tar', 'deb'] });
  await writeFiles(usrLocal, { 'etc/peer.yaml': SLOW_SETTINGS });
  writeFileSync(join(usrLocal, 'busybox.tar'), busyboxImage());
}

const stockNode = async () => (await fleet.client(1).nodes()).items.find(({ name }) => name === 'stock');
const findTask = async (task: string) => (await fleet.client(1).tasks()).items.find(({ name }) => name === task);
const untilHealthy = () => eventually(stockNode).toMatchObject({ status: 'alive', condition: 'ok', problems: [] });
const untilRunning = (task: string, node: string) =>
  eventually(() => findTask(task)).toMatchObject({ state: 'running', node });

const compose = (...args: string[]): Promise<string> =>
  taskOrg('compose', '-f', 'examples/uploads/compose.yaml', '-f', join(dir, 'on-stock.yaml'), ...args);
const sql = (query: string): Promise<string> => compose('exec', 'db', 'psql', '-XAtq', '-h', '127.0.0.1', '-c', query);

async function start(document: { readonly name: string }, node: string): Promise<void> {
  await fleet.client(1).request('POST', '/v1/tasks', { ...document, constraints: [`node.name==${node}`] });
  await untilRunning(document.name, node);
}

const untilWriting = (address: string, sinceMs = Date.now()) =>
  until(`writes from ${address}`, EMULATION_TIMEOUT_MS, () => recorder.writesFrom(address, sinceMs).length >= 10, 500);

async function runWriterOnStock(): Promise<void> {
  if (!(await findTask('writer'))) await fleet.client(1).request('POST', '/v1/tasks', recorder.task('writer'));
  await eventually(() => findTask('writer')).toMatchObject({ state: 'running' });
  if ((await findTask('writer'))?.node !== 'stock') {
    await untilHealthy();
    await taskOrg('migrate', 'writer', '--to', 'stock', '--timeout', '600');
  }
  await untilWriting(STOCK);
}

/** Isolated ports of a bridge do not reach each other, but both reach the bridge's own address. */
async function setPartition(state: 'on' | 'off'): Promise<void> {
  for (const port of ['p1', MACHINE_PORT]) await onSwitch('bridge', 'link', 'set', 'dev', port, 'isolated', state);
}

async function diagnose(): Promise<void> {
  const commands = [
    ['node', 'ls'],
    ['ps', '--no-trunc'],
    ['network', 'status'],
  ];
  for (const args of commands) console.log(await taskOrg(...args).catch(String));
  console.log(readFileSync(join(lab.paths(1).log, UNIT), 'utf8').slice(-8000));
  console.log(await machine.sh(`journalctl -u ${UNIT} -n 80 -o cat`, 60_000).catch(String));
}

describe.skipIf(lacks('soak', 'lab', ...PROGRAMS))('a stock Debian machine', { timeout: TIMEOUT_MS }, () => {
  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), `${PREFIX}-machine-`));
    const usrLocal = join(dir, 'local');
    const image = await stockImage();
    await prepareFiles(usrLocal);
    writeFileSync(join(dir, 'on-stock.yaml'), ON_STOCK);
    await lab.up();
    await onSwitch('ip', 'address', 'add', `${OUTSIDE}/24`, 'dev', 'br0');
    recorder = new WriteRecorder(SWITCH, OUTSIDE);
    machine = new StockMachine({
      image,
      dir,
      usrLocal,
      hostname: 'stock',
      namespace: SWITCH,
      gateway: OUTSIDE,
      address: STOCK,
    });
    await Promise.all([
      machine.start().then(() => machine.sh('docker load -i /usr/local/busybox.tar')),
      lab.loadImage(1, busyboxImage()),
      fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'docker', seed: '' }),
    ]);
  }, 2 * TIMEOUT_MS);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') await diagnose();
  });
  afterAll(async () => {
    fleet.close();
    recorder?.close();
    await machine?.destroy();
    await lab.down();
    rmSync(dir, { recursive: true, force: true });
  });

  it('joins through install.sh, which brings the package and its tools', async () => {
    expect(await machine.sh('for name in node wg conntrack bwrap; do command -v $name || true; done')).toBe('');
    const token = await fleet.client(1).createToken(1);
    const install = (args: string) => machine.sh(`${INSTALL} ${args} 2>&1 || true`, TIMEOUT_MS);
    const printed = await install(`--join ${token} -- --config /usr/local/etc/peer.yaml`);
    // The script's and doctor's time limits are too short while the emulator has less than a core.
    if (!printed.includes('is running. Next:')) await eventually(() => install('')).toContain('is running. Next:');
    // The image excludes documentation.
    expect(await machine.sh('dpkg --verify task-org | grep -v /usr/share/doc/; command -v task-org')).toBe(
      '/usr/bin/task-org',
    );
    await untilHealthy();
    expect(await machine.sh(`systemctl is-active ${UNIT}; systemctl is-enabled ${UNIT}`)).toBe('active\nenabled');
    const doctor = async () =>
      (await machine.sh('task-org doctor --format json')).split('\n').map((line): Finding => JSON.parse(line));
    // A check can time out while the new peer sets up its network.
    const passed = ['platform', 'engine', 'cgroups', 'tools', 'ports', 'disk'].map((check) =>
      expect.objectContaining({ check, status: 'ok' }),
    );
    await eventually(doctor).toEqual(expect.arrayContaining(passed));
  });

  it('keeps its peer and its options when install.sh runs again', async () => {
    const state = () => machine.sh(`echo ${SUPERVISOR}; cat /etc/task-org/service.json`);
    const before = await state();
    await eventually(() => machine.sh(INSTALL)).toContain('is running.');
    expect(await state()).toBe(before);
    expect(before).toContain('/usr/local/etc/peer.yaml');
  });

  it("stops before Debian's WireGuard tunnels", async () => {
    expect(await machine.sh('systemctl is-active wg-quick.target')).toBe('active');
    expect(await machine.sh('systemctl show -p Before wg-quick@wg0.service')).toContain('wg-quick.target');
    expect(await unitProperty('After')).toContain('wg-quick.target');
  });

  it('has the kernel kill a container before the peer when memory runs out', async () => {
    await start(webServer('web'), 'stock');
    const scores = await machine.sh(`for pid in ${SUPERVISOR} ${AGENT} ${WEB}; do cat /proc/$pid/oom_score_adj; done`);
    expect(scores.split('\n').map(Number)).toEqual([OOM_SCORE.peer, OOM_SCORE.peer, OOM_SCORE.task]);
  });

  it('restarts a killed peer, which keeps its containers', async () => {
    const container = () => machine.sh(`echo ${WEB}`);
    const before = await container();
    const restarts = Number(await unitProperty('NRestarts'));
    await machine.sh(`systemctl kill --kill-whom=main --signal=KILL ${UNIT}`);
    await eventually(() => unitProperty('NRestarts')).toBe(String(restarts + 1));
    await eventually(() =>
      machine.sh('curl -sf --unix-socket /var/lib/task-org/api.sock http://peer/v1/version'),
    ).toContain('clusterId');
    await untilHealthy();
    await untilRunning('web', 'stock');
    expect(await container()).toBe(before);
  });

  it.each([
    { fault: 'is cut off', begin: () => setPartition('on'), end: () => setPartition('off') },
    // Only the guard is left to fence: systemd's watchdog comes after the lease has expired.
    {
      fault: 'has a stalled peer',
      begin: () => machine.sh(`kill -STOP ${SUPERVISOR} ${AGENT}`),
      end: () => machine.sh(`kill -CONT ${SUPERVISOR} ${AGENT} || true`),
    },
  ])('fences an exclusive container before its successor starts when it $fault', async ({ begin, end }) => {
    expect(await machine.sh('stat -fc %T /sys/fs/cgroup')).toBe('cgroup2fs');
    await runWriterOnStock();
    onTestFinished(async () => void (await end()));
    await begin();
    const faultAtMs = Date.now();
    await untilWriting(HOST, faultAtMs);
    await end();
    await eventually(() => machine.sh('docker ps -qf name=taskorg-writer-')).toBe('');

    // The recorder still heard the old container after the fault, so its silence was the fence.
    const lastOld = recorder.writesFrom(STOCK, faultAtMs).at(-1);
    const firstNew = recorder.writesFrom(HOST, faultAtMs)[0];
    expect(lastOld?.atMs).toBeLessThan(firstNew?.atMs ?? 0);
    expect(lastOld?.atMs).toBeLessThan(faultAtMs + LEASE_MS);
  });

  it("runs the Compose example's database", async () => {
    await loadExampleImages(lab, 1);
    await untilHealthy();
    await compose('up', '--wait', '--wait-timeout', '20m', 'db');
    const insert = "insert into uploads values ('note', 'written before the reboot') on conflict do nothing";
    // A starved machine may not answer in time.
    await eventually(() => sql(`${insert}; select name from uploads`)).toBe('note\n');
    expect(await machine.sh("docker ps --format '{{.Names}}'")).toMatch(/uploads.db/);
  });

  it('carries service traffic and starts a floating address after a firewall reload', async () => {
    await Promise.all([runWriterOnStock(), start(webServer('client'), 'node1')]);
    const fromClient = () =>
      lab.run(1, ['sh', '-c', 'docker exec $(docker ps -qf name=taskorg-client-) timeout 10 wget -qO- web']);
    await eventually(fromClient).toBe('web.0\n');

    await machine.sh('nft add table ip canary && systemctl reload nftables');
    expect(await machine.sh('nft list tables')).not.toContain('canary');
    await start(webServer('floating', { address: FLOATING, ports: [80] }), 'stock');
    await eventually(() => onSwitch('curl', '-sS', '--noproxy', '*', '-m', '10', FLOATING)).toBe('floating.0\n');
    await eventually(fromClient).toBe('web.0\n');
    await untilWriting(STOCK);
    // Only a restart of Docker brings its chains back.
    await eventually(stockNode).toMatchObject({ faults: [{ kind: 'docker-firewall' }] });
    await fleet.client(1).removeTask('floating');
  });

  it("backs up a container's last writes at a reboot, and comes back by itself", async () => {
    const sinceMs = Date.now();
    await runWriterOnStock();
    const rebootAtMs = Date.now();
    await machine.reboot();
    await untilWriting(HOST, rebootAtMs);

    const reported = recorder.writesFrom(STOCK, sinceMs).map(({ line }) => line);
    expect(reported.at(-1)).toMatch(/ last$/);
    const restored = await lab.run(1, ['sh', '-c', 'docker exec $(docker ps -qf name=taskorg-writer-) cat /data/log']);
    const found = new Set(restored.split('\n'));
    expect(reported.filter((line) => !found.has(line))).toEqual([]);

    await untilHealthy();
    await untilRunning('web', 'stock');
    await eventually(() => taskOrg('why', 'web')).toContain('rebooted on stock');
    await eventually(() => sql('select sha256 from uploads')).toBe('written before the reboot\n');
  });

  it('rolls back a broken package under systemd, and installs a working one, without SSH', async () => {
    async function upgrade(version: string, firstLine = ''): Promise<string> {
      await makeRelease(join(dir, version), { version, formats: ['deb'], patch: withFirstLine(firstLine) });
      return await taskOrg('cluster', 'upgrade', '--timeout', '10m', join(dir, version)).catch(String);
    }
    const installed = () =>
      machine.sh(`dpkg-query -W task-org | cut -f 2; task-org version; find /run/systemd/system -name trial.conf`);
    const containers = () => machine.sh(`docker inspect -f '{{.State.StartedAt}}' $(docker ps -q) | sort`);
    const [before, started] = [await installed(), await containers()];
    expect(await upgrade('9.0.0', DEFECTS.crash)).toContain('upgrade to 9.0.0');
    expect(await taskOrg('events')).toContain('stock: the new peer exited: Error: planted defect; it runs');
    expect(await installed()).toBe(before);
    // The lab host has no service, so the command skips it and exits with 1.
    expect(await upgrade('9.0.1')).toMatch(/^stock: upgraded$.* is done\nwarning: not upgraded: node1$/ms);
    expect(await installed()).toBe('9.0.1\nClient  9.0.1\nPeer    9.0.1');
    expect(await machine.sh('dpkg --verify task-org | grep -v /usr/share/doc/ || true')).toBe('');
    expect(await containers()).toBe(started);
  });

  it('stops its peer and containers when the package is purged, and keeps the data', async () => {
    await machine.sh('apt-get purge -y task-org', TIMEOUT_MS);
    expect(await machine.sh('docker ps -qf name=taskorg-')).toBe('');
    expect(await unitProperty('LoadState')).toBe('not-found');
    expect(await machine.sh("find /etc /opt /usr/bin /usr/lib -maxdepth 4 -name 'task-org*'")).toBe('');
    expect(await machine.sh('ls /var/lib/task-org')).toContain('cluster.json');
  });
});
