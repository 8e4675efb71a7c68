import { existsSync, readFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, describe, expect, it } from 'vitest';
import { retry } from '#driver/retry.ts';
import { artifactName } from '#features/cluster/local-install/model.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { loadExampleImages } from '#test/fixtures/example-images.ts';
import { HOSTS, useInstalledCluster, WAIT } from '#test/fixtures/installed-cluster.ts';
import { PREPARE_BOOT, powerOrders } from '#test/fixtures/power-orders.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Uploader } from '#test/fixtures/uploader.ts';

// `cluster reboot` and `cluster shutdown` under the Compose example. The tests build on each other.

const EXAMPLE = resolve(import.meta.dirname, '../../examples/uploads');
const CLIENT = 4;
const RECEIVER = `require('http').createServer((request, response) =>
  request.on('data', (data) => console.log(String(data))).on('end', () => response.end())).listen(9000)`;
/** Besides the example, whose volumes are replicated: tasks whose last write reaches another machine only in a last backup, or never. */
const NOTES = { saved: '1h', local: 'off' };

describe.skipIf(lacks('soak', ...EXAMPLE_NEEDS))('reboots and a shutdown of a cluster', { timeout: 900_000 }, () => {
  const cluster = useInstalledCluster('toboot', '10.174.0.0/24', { docker: true, deb: false });
  const { lab } = cluster;
  const { orders, orderFile, powerOn, obey } = powerOrders(cluster);
  let client: Uploader;
  afterAll(() => client?.stop());

  const anyHost = (): number => HOSTS.find((host) => lab.isUp(host)) ?? expect.unreachable('all hosts are off');
  const taskOrg = (...args: string[]): Promise<string> => cluster.taskOrg(anyHost(), ...args);
  const hostOf = async (task: string): Promise<number> =>
    Number((await cluster.list(anyHost(), 'ps')).find(({ name }) => name === task).node.at(-1));

  async function rebootStatus() {
    const { stdout, stderr } = await cluster.exec(anyHost(), ['cluster', 'reboot', '--status']);
    return stdout + stderr;
  }

  /** The command ends with its own machine, so the status is asked of another. */
  async function reboot(flags: readonly string[], options?: { staysOff: boolean }): Promise<string> {
    orders.length = 0;
    const before = await taskOrg('events');
    void cluster.exec(1, ['cluster', 'reboot', ...flags]).then(({ stderr }) => report(stderr));
    const starts = (events: string): number => events.split('reboot.started').length;
    await expect.poll(async () => starts(await taskOrg('events')), WAIT).toBeGreaterThan(starts(before));
    expect((await cluster.exec(anyHost(), ['status'])).stdout).toMatch(/^Reboot |the reboot stopped/m);
    // A second request could meet a peer that restarts because its system refused the order.
    let status = '';
    await obey(async () => {
      status = await rebootStatus();
      return /the reboot is (done|stopped)/.test(status);
    }, options);
    return status;
  }

  async function writeNotes(text: string): Promise<void> {
    for (const name of Object.keys(NOTES)) await taskOrg('exec', name, 'sh', '-c', `echo ${text} >/data/note`);
  }

  async function expectAllWrites(note: string): Promise<void> {
    await client.more(5);
    const names = client.acknowledged.map(({ name }) => name);
    const read = async (...args: string[]) => {
      const output = await retry(() => taskOrg('exec', ...args), { attempts: 60, pauseMs: 1000 });
      return output.split('\n');
    };
    const query = ['psql', '-XAtq', '--host=127.0.0.1', '-c', 'select name from uploads'];
    const [rows, files] = [
      await read('uploads-db', ...query),
      await read('uploads-worker', 'busybox', 'ls', '/uploads'),
    ];
    expect(names.filter((name) => !rows.includes(name) || !files.includes(name))).toEqual([]);
    for (const name of Object.keys(NOTES)) expect(await read(name, 'cat', '/data/note')).toEqual([note]);
  }

  function silences(from: number): number[] {
    const times = [from, ...client.acknowledged.map((one) => one.acknowledgedAt).filter((at) => at > from)];
    return times.map((at, i) => at - (times[i - 1] ?? at)).sort((a, b) => b - a);
  }

  it('installs', async () => {
    const file = join(await cluster.release('1.0.0'), artifactName('1.0.0', process.arch, 'tar'));
    for (const host of HOSTS) await lab.run(host, ['sh', '-c', PREPARE_BOOT]);
    await cluster.install(HOSTS.map(() => file));
    await loadExampleImages(lab, 1);
    // As in the official image. After SIGTERM, PostgreSQL refuses new clients and waits for the old ones.
    const input = 'FROM postgres:17-bookworm\nSTOPSIGNAL SIGINT\n';
    await lab.run(1, ['docker', 'build', '-t', 'postgres:17-bookworm', '-'], { input, env: { DOCKER_BUILDKIT: '0' } });
    const { code, stderr } = await cluster.exec(1, ['compose', 'up', '--wait', '--wait-timeout', '300'], EXAMPLE);
    expect(code, stderr).toBe(0);
    for (const [name, backup] of Object.entries(NOTES)) {
      const flags = ['--name', name, '-v', 'data:/data', '--backup', backup, '--stop-signal', 'SIGKILL'];
      await taskOrg('run', ...flags, 'busybox:1.36-musl', 'sleep', '1000000');
    }
    const curlArgs = (host: number, path: string) => [`http://${lab.address(host)}:8080/${path}`];
    client = new Uploader(lab, 1, CLIENT, { hosts: HOSTS, curlArgs });
    await client.more(10);
  });

  it('reboots each machine once and loses no write, and prints the silences beside that of a power cut', async () => {
    await writeNotes('before-reboot');
    const startedAt = Date.now();
    expect(await reboot([])).toContain('the reboot is done');
    expect(orders.toSorted()).toEqual(HOSTS.map((host) => `reboot ${host}`));
    await expectAllWrites('before-reboot');
    const planned = silences(startedAt).slice(0, 5);

    const local = await hostOf('local');
    const victim = await hostOf('uploads-db');
    const isInSync = async () =>
      (await cluster.list(1, 'ps')).every(({ slots }) => (slots[0].replication?.state ?? 'in-sync') === 'in-sync');
    await expect.poll(isInSync, WAIT).toBe(true);
    // A power cut would start it empty elsewhere.
    if (local === victim) await taskOrg('stop', 'local');
    const cutAt = await lab.kill(victim);
    await client.more(20);
    report(`longest silences: ${planned.join(', ')} ms in the reboot; ${silences(cutAt)[0]} ms in a power cut`);
    await powerOn(victim);
    await expect.poll(() => taskOrg('cluster', 'status'), WAIT).toContain('3 of 3 alive');
    await taskOrg('start', 'local');
  });

  it('takes only a machine that asks for it, and stops if its system refuses or it does not return', async () => {
    const host = await hostOf('local');
    await lab.run(host, ['touch', '/run/reboot-required', '/run/refuse']);
    await writeNotes('before-failure');
    const receiver = await lab.spawn(CLIENT, 'alerts', [process.execPath, '-e', RECEIVER]);
    await taskOrg('webhook', 'add', 'reboots', `http://${lab.address(CLIENT)}:9000/`, '--event', 'reboot.stopped');
    expect(await reboot(['--if-required'])).toContain('systemctl reboot failed: planted refusal');
    await expect.poll(() => readFileSync(receiver.logFile, 'utf8'), WAIT).toContain('planted refusal');
    await expectAllWrites('before-failure');

    await lab.run(host, ['rm', '/run/refuse']);
    expect(await reboot(['--if-required', '--timeout', '45s'], { staysOff: true })).toContain('not back after 45s');
    expect(orders).toEqual([`reboot ${host}`]);
    const { stdout: status, code } = await cluster.exec(anyHost(), ['status']);
    expect(code).toBe(1);
    report(status);
    expect(status).toContain(`the reboot stopped: node${host}`);
    expect(await taskOrg('why', 'local')).toContain(`waits for node${host}`);
    await powerOn(host);
    await expect.poll(rebootStatus, WAIT).toMatch(new RegExp(`node${host} +rebooted`));
    await expectAllWrites('before-failure');
    await taskOrg('cluster', 'reboot', '--cancel');
  });

  it('switches the site off, and has every write after a start in another order', async () => {
    await writeNotes('before-shutdown');
    const last = await hostOf('local');
    orders.length = 0;
    const startedAt = Date.now();
    const { code, stdout, stderr } = await cluster.exec(2, ['cluster', 'shutdown', '--yes']);
    report(`${stdout}${stderr}shutdown: ${Date.now() - startedAt} ms`);
    await obey(() => HOSTS.every((host) => !lab.isUp(host)));
    expect([code, orders.toSorted()]).toEqual([0, HOSTS.map((host) => `poweroff ${host}`)]);

    for (const host of HOSTS.filter((one) => one !== last).reverse()) await powerOn(host);
    await expect
      .poll(async () => (await cluster.exec(anyHost(), ['why', 'local'])).stdout, WAIT)
      .toContain('not back from its shutdown');
    // Longer than a failover takes.
    await delay(15_000);
    report((await cluster.exec(anyHost(), ['status'])).stdout);
    await powerOn(last);
    await expectAllWrites('before-shutdown');
    expect(HOSTS.filter((host) => existsSync(orderFile(host)))).toEqual([]);
  });

  it('switches off in time although a task does not stop, says so, and starts that task with its own data', async () => {
    const flags = ['--name', 'slow', '-v', 'data:/data', '--backup', '1h', '--stop-timeout', '300'];
    await taskOrg('run', ...flags, 'busybox:1.36-musl', 'sleep', '1000000');
    const write = () => taskOrg('exec', 'slow', 'sh', '-c', 'echo unsaved >/data/note');
    await retry(write, { attempts: 60, pauseMs: 1000 });
    await writeNotes('before-timeout');
    const last = await hostOf('slow');
    const startedAt = Date.now();
    const { code, stderr } = await cluster.exec(1, ['cluster', 'shutdown', '--yes', '--timeout', '20s']);
    await obey(() => HOSTS.every((host) => !lab.isUp(host)));
    report(`${stderr}all off after ${Date.now() - startedAt} ms`);
    expect([code, stderr]).toEqual([1, expect.stringContaining('slow.0')]);
    for (const host of [...HOSTS.filter((one) => one !== last), last]) await powerOn(host);
    await expectAllWrites('before-timeout');
    const read = () => taskOrg('exec', 'slow', 'cat', '/data/note');
    expect(await retry(read, { attempts: 60, pauseMs: 1000 })).toBe('unsaved');
  });
});
