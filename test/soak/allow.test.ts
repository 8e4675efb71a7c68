import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { releaseDist } from '#test/fixtures/releases.ts';

// Installed services, of which the first begins on release 0.4.0. The tests run in order. The engines say what runs where.

const HOSTS = [1, 2, 3];
const TEST_MS = 300_000;
const WAIT_MS = 120_000;
const FILE = '/etc/task-org/peer.yaml';
const MEDIA = "/var/lib/Ann's media";
let lab: HostLab;

const shell = (host: number, script: string): Promise<string> => lab.run(host, ['sh', '-c', script]);

async function taskOrg(host: number, args: readonly string[], { input = '', dist = dirname(peerProgram()) } = {}) {
  const command = [process.execPath, join(dist, 'task-org.js'), ...args];
  const { code, stdout, stderr } = await lab.exec(host, command, { input, timeoutMs: TEST_MS });
  return { code, stdout, text: stdout + stderr };
}

async function ok(...call: Parameters<typeof taskOrg>): Promise<string> {
  const { code, text } = await taskOrg(...call);
  expect(code, text).toBe(0);
  return text;
}

const shows = (host: number, args: readonly string[], pattern: RegExp) =>
  until(`${pattern} in ${args.join(' ')}`, WAIT_MS, async () => pattern.test((await taskOrg(host, args)).text), 500);
const runsOn = (host: number, task: string) =>
  until(task, WAIT_MS, async () => (await shell(host, `docker ps -q -f name=taskorg-${task}-`)) !== '', 500);
const install = (host: number, ...options: string[]) =>
  ['service', 'install', '--allow-background', '--', '--name', `node${host}`, '--no-mdns'].concat(options);
const joinCluster = async (host: number) =>
  ok(host, install(host, '--join', (await taskOrg(1, ['token'])).stdout.trim()));
const runOn = (node: string, name: string, ...options: string[]) => [
  'run',
  '--name',
  name,
  '--constraint',
  `node.name==${node}`,
  ...options,
  BUSYBOX_IMAGE,
  'sleep',
  '9999',
];

describe.skipIf(lacks('soak', 'lab', 'release'))('task-org allow', { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    const dir = join(tmpdir(), 'toal');
    lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'toal', subnet: '10.213.0.0/24', docker: true });
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
  }, TEST_MS);
  afterAll(() => lab.down(), TEST_MS);

  it('gives an upgraded service a file, and keeps its flag', async () => {
    await ok(1, install(1, '--set', 'allow=host-ipc'), { dist: releaseDist('0.4.0') });
    await lab.flush(1);
    await lab.kill(1);
    await lab.start(1);
    await ok(1, ['service', 'update']);
    await ok(1, ['service', 'start']);
    expect(await shell(1, `cat ${FILE}`)).toContain('allowFromCluster');
    await joinCluster(2);
    await shell(2, `echo 'allow: [host-uts]' >>${FILE}`);
    await shows(
      1,
      ['allow', 'ls'],
      /node1 +host-ipc +its configuration +every task\nnode2 +host-uts +its configuration/,
    );
    await shows(1, ['allow', 'host-ipc'], /allowed on node1/);
    expect(await ok(1, ['allow', 'host-pid'])).toBe('allowed on node1: host-pid\n');
  });

  it('starts a task that waited for it', async () => {
    await ok(1, runOn('node2', 'waiter', '--pid', 'host'));
    await shows(1, ['why', 'waiter'], /task-org allow --node node2 --task waiter host-pid/);
    await ok(1, ['allow', '--node', 'node2', 'host-pid']);
    await runsOn(2, 'waiter');
  });

  it("is what a dry run and up name, and up works right after the hint's command", async () => {
    await shell(1, `mkdir "${MEDIA}"; touch "${MEDIA}/film"`);
    const web = { image: BUSYBOX_IMAGE, command: ['sleep', '9999'], volumes: [`${MEDIA}:/media:ro`] };
    const input = JSON.stringify({ name: 'player', services: { web } });
    const up = (...flags: string[]) => taskOrg(2, ['compose', '-f', '-', 'up', '-d', ...flags], { input });
    const [plan, refusal] = [await up('--dry-run'), await up()];
    expect([plan.code, refusal.code]).toEqual([1, 1]);
    const [, message, words] = /Error: (.* task-org (allow .*))/.exec(refusal.text) ?? [];
    expect(plan.text).toContain(`up would refuse this plan: ${message}`);
    await shell(2, `${process.execPath} ${dirname(peerProgram())}/task-org.js ${words}`);
    expect((await up('--dry-run')).text).not.toMatch(/task-org allow|refuse/);
    expect((await up()).code).toBe(0);
    await runsOn(1, 'player');
  });

  it('holds for a machine that joins later, and for one that was down', async () => {
    await ok(1, ['allow', '--all', 'cap:SYS_TIME']);
    await joinCluster(3);
    await ok(1, runOn('node3', 'joined', '--cap-add', 'SYS_TIME'));
    await runsOn(3, 'joined');
    await shows(1, ['cluster', 'status', '--format', 'json'], /"voters":\[("[^"]+",?){3}\]/);
    await lab.flush(3);
    await lab.kill(3);
    await shows(1, ['allow', '--all', 'host-network'], /node3 has not confirmed/);
    await ok(1, runOn('node3', 'returned', '--network', 'host'));
    await lab.start(3);
    await ok(3, ['service', 'start']);
    await runsOn(3, 'returned');
    await runsOn(3, 'joined');
  });

  it('leaves a machine that has opted out to its owner', async () => {
    await shell(2, `echo 'allowFromCluster: false' >>${FILE}`);
    await shows(1, ['allow', 'ls'], /node2 +host-network +task-org allow --all \(opted out\)/);
    expect((await taskOrg(1, ['allow', '--node', 'node2', 'host-network'])).text).toContain('node2 has opted out');
    await ok(1, runOn('node2', 'owned', '--network', 'host'));
    await shows(1, ['why', 'owned'], /run on that machine: task-org allow --task owned host-network/);
    expect(await shell(2, 'docker ps -aq -f name=taskorg-owned-')).toBe('');
    await ok(2, ['allow', 'host-network']);
    await runsOn(2, 'owned');
    expect(await ok(1, ['allow', 'rm', '--all', 'host-network'])).toContain('node2 still allows host-network');
    expect(await ok(1, ['events'])).toContain('allow.removed');
  });
});
