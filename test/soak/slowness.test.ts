import { existsSync, mkdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { Finding } from '#model/slowness.ts';
import type { TaskView, WhyView } from '#services/api/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Each cause of slowness happens to a service of a Compose stack. `why` must name it, and its command must work as printed.

const PREFIX = 'toslow';
const HOSTS = [1, 2, 3];
const WAIT_MS = 60_000;
const WAIT = { timeout: WAIT_MS, interval: 500 };
const CGROUPS = '/sys/fs/cgroup';
const dir = join(tmpdir(), PREFIX);
const project = join(tmpdir(), `${PREFIX}-project`);
const lab = createHostLab({ hosts: 3, dir, prefix: PREFIX, subnet: '10.91.0.0/24', docker: true });
const cluster = new OurCluster(lab, HOSTS);

const SPIN = 'while :; do :; done';
const REREAD =
  'dd if=/dev/urandom of=/big bs=1M count=40 oflag=direct; while :; do cat /big > /dev/null; sleep 0.05; done';
const COMMIT =
  'while :; do dd if=/dev/urandom of=/data/log bs=4k count=1 conv=fsync,notrunc 2> /dev/null; sleep 0.02; done';

/** Runs a line in a shell that knows `task-org`. */
function sh(line: string, host = 1): Promise<string> {
  const program = `${process.execPath} ${join(dirname(peerProgram()), 'task-org.js')} --data-dir ${lab.homeInside}/task-org`;
  const command = ['bash', '-ec', `task-org() { ${program} "$@"; }; ${line}`];
  return lab.run(host, command, { cwd: project, timeoutMs: 2 * WAIT_MS });
}

const slotOf = async (task: string) => (await cluster.fleet.request<TaskView>('GET', `/v1/tasks/${task}`)).slots[0];
const hostNamed = (name: unknown): number => HOSTS.find((host) => nodeName(host) === name) ?? expect.unreachable();
const slownessOf = async (task: string) =>
  (await cluster.fleet.request<WhyView>('GET', `/v1/tasks/${task}/why`)).slowness;

/** Deploys the task `STACK-app` for one test, and returns its host. */
async function up(stack: string, script: string, more: object = {}): Promise<number> {
  const app = {
    image: BUSYBOX_IMAGE,
    command: ['sh', '-c', script],
    stop_grace_period: '1s',
    restart: 'always',
    ...more,
  };
  writeFileSync(join(project, 'compose.yaml'), JSON.stringify({ services: { app }, volumes: { data: {} } }));
  await sh(`task-org compose -p ${stack} up --wait`);
  onTestFinished(async () => void (await sh(`task-org compose -p ${stack} down`)));
  return hostNamed((await slotOf(`${stack}-app`))?.node);
}

async function found(task: string, kind: Finding['kind'], more: Partial<Finding> = {}): Promise<Finding> {
  const finding = await until(`why ${task} reports ${kind}`, WAIT_MS, async () => {
    const slowness = await slownessOf(task);
    const one = slowness?.findings.find((each) => each.kind === kind);
    expect(one, JSON.stringify(slowness)).toMatchObject(more);
    return one;
  });
  console.info(`${finding.explanation}\n    ${finding.remedy}: ${finding.next}`);
  return finding;
}

/** Sets a limit in a host's cgroup, and returns the function that lifts it. `v1` and `v2`: a file, the limit, and no limit. */
function limit(group: string, v1: readonly string[], v2: readonly string[]): () => void {
  const isV2 = existsSync(join(CGROUPS, 'cgroup.controllers'));
  const [file = '', value = '', none = ''] = isV2 ? v2 : v1;
  const path = join(CGROUPS, isV2 ? '' : (file.split('.')[0] ?? ''), PREFIX, group, file);
  const lift = (): void => writeFileSync(path, none);
  writeFileSync(path, value);
  onTestFinished(lift);
  return lift;
}

async function throttleDisk(host: number, unit: 'iops' | 'bps', rate: number): Promise<() => void> {
  const disk = (await lab.run(host, ['stat', '-c', '%Hd:%Ld', lab.homeInside])).trim();
  const v1 = [`blkio.throttle.write_${unit}_device`, `${disk} ${rate}`, `${disk} 0`];
  return limit(`${host}/sys`, v1, ['io.max', `${disk} w${unit}=${rate}`, `${disk} w${unit}=max`]);
}

describe.skipIf(lacks('soak', 'lab', 'volumes'))('why a task is slow', { timeout: 4 * WAIT_MS }, () => {
  beforeAll(async () => {
    mkdirSync(project, { recursive: true });
    cluster.fleet.hasDefaults = true;
    await lab.up();
    await Promise.all([cluster.form(), ...HOSTS.map((host) => lab.loadImage(host, busyboxImage()))]);
  }, 4 * WAIT_MS);
  afterAll(async () => {
    cluster.close();
    await lab.down();
    rmSync(project, { recursive: true });
  }, 2 * WAIT_MS);

  test("a copy's slow disk, and the resync that replaces the copy", async () => {
    const fill = 'dd if=/dev/urandom of=/data/big bs=1M count=40 conv=fsync';
    const primary = await up('disk', `${fill}; touch /tmp/full; ${COMMIT}`, { volumes: ['data:/data'] });
    const inSync = async () => (await slotOf('disk-app'))?.replication?.inSync ?? [];
    await expect.poll(inSync, WAIT).toHaveLength(2);
    await sh('task-org exec disk-app sh -c "until [ -e /tmp/full ]; do sleep 0.2; done"');
    const slow = hostNamed((await inSync()).find((name) => name !== nodeName(primary)));
    const spare = HOSTS.find((host) => host !== primary && host !== slow) ?? expect.unreachable();
    await throttleDisk(slow, 'iops', 20);
    const next = `task-org node drain ${nodeName(slow)}`;
    const { explanation } = await found('disk-app', 'flush', { node: nodeName(slow), next });
    expect(explanation).toContain('its disk');
    const printed = new RegExp(`^slow: a flush took .*\n +to move .*: ${next}$`, 'm');
    await expect.poll(() => sh('task-org why disk-app', spare), WAIT).toMatch(printed);

    const lift = await throttleDisk(spare, 'bps', 4e6);
    onTestFinished(async () => void (await sh(`task-org node undrain ${nodeName(slow)}`)));
    await sh(next);
    const resync = await found('disk-app', 'resync', { node: nodeName(spare) });
    expect(await sh(`${resync.next}`)).toContain('disk_data');
    lift();
    await expect.poll(async () => (await inSync()).sort(), WAIT).toEqual([primary, spare].map(nodeName).sort());
  });

  test('its CPU limit', async () => {
    await up('quota', SPIN, { cpus: 0.1 });
    const { next } = await found('quota-app', 'cpu-limit', { next: 'task-org update quota-app --cpus 0.2' });
    await sh(`${next}`);
    await found('quota-app', 'cpu-limit', { next: 'task-org update quota-app --cpus 0.4' });
  });

  test('its memory limit', async () => {
    await up('small', REREAD, { mem_limit: '32m' });
    const { next } = await found('small-app', 'memory-limit', { next: 'task-org update small-app --memory 64m' });
    await sh(`${next}`);
    const kinds = async () => (await slownessOf('small-app'))?.findings.map(({ kind }) => kind);
    await expect.poll(kinds, WAIT).not.toContain('memory-limit');
  });

  test("its machine's CPUs and memory", async () => {
    const host = await up('crowded', REREAD);
    const lift = limit(`${host}/ct`, ['cpu.cfs_quota_us', '2000', '-1'], ['cpu.max', '2000', 'max']);
    await found('crowded-app', 'machine-cpu', { node: nodeName(host) });
    lift();
    limit(`${host}/ct`, ['memory.limit_in_bytes', '32M', '-1'], ['memory.max', '32M', 'max']);
    const { next } = await found('crowded-app', 'machine-memory', { node: nodeName(host) });
    await sh(`${next}`);
  });

  test('the pauses of backups', async () => {
    const rewrite = 'while :; do dd if=/dev/urandom of=/data/big bs=1M count=300 conv=notrunc 2> /dev/null; done';
    await up('paused', rewrite, {
      volumes: ['data:/data'],
      'x-task-org': { replication: 'none', backup: { every: '1s' } },
    });
    const { next } = await found('paused-app', 'backup-pause', {
      next: 'task-org backup policy paused-app --every 1m',
    });
    await sh(`${next}`);
    await found('paused-app', 'backup-pause', { next: 'task-org backup policy paused-app --every 10m' });
  });

  test('nothing, then a freeze, and then a machine that does not answer', async () => {
    const host = await up('idle', 'sleep 1000', { volumes: ['data:/data'] });
    await expect.poll(() => sh('task-org why idle-app'), WAIT).toContain('\nno cause of slowness was found\n');
    await lab.partition(HOSTS.map((one) => [one]));
    await expect.poll(() => sh('task-org why idle-app', host), WAIT).toContain('frozen');
    const other = HOSTS.find((one) => one !== host);
    const unanswered = await sh('task-org why idle-app', other);
    expect(unanswered).toContain(`not measured: anything on ${nodeName(host)}, which does not answer`);
    expect(unanswered).not.toContain('no cause');
    await lab.heal();
    await sh(`${(await found('idle-app', 'freeze', { explanation: expect.stringContaining('for at least') })).next}`);
  });
});
