import { once } from 'node:events';
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import type { NodeView } from '#services/api/schemas.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// The task counts in its volume and acknowledges each number outside it, so a number that is acknowledged twice shows that its data
// went back. Files beside the acknowledgements control how it stops. Each test continues from the one before.

const COUNTER = `trap 'told=1' TERM
i=$(cat data/n 2>/dev/null || echo 0)
until [ "$told" ]; do i=$((i+1)); echo $i >data/n; echo $i >>"$ACKS"; sleep 0.1; done
touch "$ACKS.stopping"; while [ -e "$ACKS.slow" ]; do sleep 0.1; done
rm -f data/dump; [ ! -e "$ACKS.large" ] || head -c 8000000 /dev/urandom >data/dump`;

describe('replacing the data of a task', () => {
  const cluster = new TestCluster(PATIENT_LEASES);
  const file = (suffix = ''): string => join(cluster.dir, `acks${suffix}`);
  const acks = (): number[] => readFileSync(file(), 'utf8').trim().split('\n').map(Number);
  const cli = (...args: string[]) => cluster.cli(3, args);
  let backup: string;

  beforeAll(async () => {
    for (const node of [1, 2, 3])
      cluster.extras.set(node, { env: { TASKORG_DATA_QUOTA: '4MiB', TASKORG_PRIORITY: node === 3 ? '0' : '10' } });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    await cluster.fleet.submit({
      name: 'db',
      stack: 'shop',
      service: 'db',
      runtime: 'process',
      command: ['sh', '-c', COUNTER],
      env: { ACKS: file() },
      volumes: [{ name: 'count', path: '/data' }],
      constraints: ['node.name==node3'],
      stopGrace: '2m',
      backup: { every: '1h' },
    });
    await until('it counts', WAIT_MS, () => existsSync(file()));
    backup = /db\.0 (\w+)/.exec((await cli('backup', 'now', 'db')).stdout)?.[1] ?? '';
  });
  afterAll(() => cluster.dispose());

  /** The first number that the task acknowledges from now on, relative to the last one so far. */
  async function nextStep(count = acks().length): Promise<number> {
    await until('it counts on', WAIT_MS, () => acks().length > count);
    return (acks()[count] ?? 0) - (acks()[count - 1] ?? 0);
  }

  /** Restores through `node`, with `fault` while the task is stopping. */
  async function restoreWith(node: number, fault: () => unknown) {
    rmSync(file('.stopping'), { force: true });
    writeFileSync(file('.slow'), '');
    const ended = cluster.cli(node, ['restore', 'db', '--backup', backup, '--yes']);
    await until('it is stopping', WAIT_MS, () => existsSync(file('.stopping')));
    const count = acks().length;
    await fault();
    rmSync(file('.slow'));
    return { ...(await ended), step: await nextStep(count) };
  }

  /**
   * A master other than the task's machine. Priority is not enough: a master does not hand over to a voter whose answers were late
   * in the last minutes. It does hand over when its peer restarts, and the task keeps running meanwhile.
   */
  async function master(): Promise<number> {
    await until('all vote', WAIT_MS, async () => (await cli('cluster', 'status')).stdout.includes('3 of 3'));
    const other = async () => {
      const { masterName } = await cluster.cluster(1);
      return [1, 2].find((node) => masterName === `node${node}`) ?? false;
    };
    if (!(await other())) {
      await cluster.stop(3);
      await until('node3 has handed over', WAIT_MS, other);
      await cluster.restart(3);
      await cluster.untilRunning(3, 'db');
    }
    return await until('node1 or node2 is the master', WAIT_MS, other);
  }

  test('is undone when its peer dies, even if that is the master', async () => {
    const node = await master();
    expect(await restoreWith(node, () => cluster.kill(node))).toMatchObject({ step: 1 });
    expect((await cli('why', 'db')).stdout).toContain('the restore of db.0 ended without a change');
    await cluster.restart(node);
  });

  test('is completed when only the master dies', async () => {
    const node = await master();
    const { code, step } = await restoreWith(node === 1 ? 2 : 1, () => cluster.kill(node));
    expect({ code, wentBack: step < 0 }).toEqual({ code: 0, wentBack: true });
    await cluster.restart(node);
  });

  test('is undone when the agent restarts', async () => {
    expect(await restoreWith(2, () => cluster.killAgent(2))).toMatchObject({ step: 1 });
  });

  test('ends with the connection of an import, whose deployment is refused afterwards', async () => {
    const api = new ApiClient({ host: `unix:${cluster.fleet.socketPath(3)}` });
    const connection = new AbortController();
    const body = JSON.stringify({ services: ['db'] });
    const json = { 'content-type': 'application/json' };
    const route = '/v1/stacks/shop/stop-for-import';
    const [line] = await once(await api.stream('POST', route, json, body, connection.signal), 'data');
    const count = acks().length;
    expect(await cluster.task(3, 'db')).toMatchObject({ state: 'stopped' });
    connection.abort();
    expect(await nextStep(count)).toBe(1);
    const tasks = [{ name: 'other', stack: 'shop', command: ['true'] }];
    const deployment = cluster.call(3, 'PUT', '/v1/stacks/shop', { tasks, ...JSON.parse(`${line}`) });
    await expect(deployment).rejects.toThrow('interrupted');
  });

  test('keeps what volume cp overwrites, and names the command that brings it back', async () => {
    expect(await cli('stop', 'db')).toMatchObject({ code: 0, stderr: '' });
    const count = acks().length;
    writeFileSync(file('.note'), '0\n');
    expect(await cli('volume', 'cp', file('.note'), 'db:/data/note')).toMatchObject({ code: 0, stderr: '' });
    const { stderr } = await cli('volume', 'cp', file('.note'), 'db:/data/n');
    const undo = /back to the state before: task-org (.*)/.exec(stderr)?.[1]?.split(' ') ?? [];
    expect(await cli(...undo, '--yes')).toMatchObject({ code: 0 });
    await cli('start', 'db');
    expect(await nextStep(count)).toBe(1);
  });

  test('is refused while the last writes fit in no backup, like copying out and removing', async () => {
    writeFileSync(file('.large'), '');
    const warned = {
      code: 0,
      stdout: 'db\n',
      stderr: expect.stringMatching(/^warning: .* in no backup.*stop db again/),
    };
    expect(await cli('stop', 'db')).toMatchObject(warned);
    expect(await cli('compose', '-p', 'shop', 'stop')).toMatchObject(warned);
    const count = acks().length;
    for (const command of [
      ['volume', 'cp', file('.note'), 'db:/data/'],
      ['volume', 'cp', 'db:/data/n', file('.copy')],
      ['backup', 'now', '--stack', 'shop'],
      ['compose', '-p', 'shop', 'down'],
      ['rm', 'db'],
      ['backup', 'export', '--all', '--to', file('.export'), '--key-file', file('.key')],
    ])
      expect(await cli(...command), command.join(' ')).toMatchObject({
        code: 1,
        stderr: expect.stringContaining('the last writes of db.0 on node3 are in no backup'),
      });
    await cli('start', 'db');
    expect(await nextStep(count)).toBe(1);
  });

  test('by a restore goes on then, and says where those writes are', async () => {
    const { code, stderr, step } = await restoreWith(3, () => {});
    expect({ code, stderr }).toEqual({ code: 0, stderr: expect.stringContaining('they stay on that machine') });
    expect(stderr).not.toContain('state before');
    expect(step).toBeLessThan(0);
  });

  test('copying out delivers the last backup with a warning once the machine with newer writes is down', async () => {
    await cli('stop', 'db');
    await master();
    // Only a holder is sure to have the backup: the failed ones may have used up the quota that a fetch needs.
    const backups = await cluster.call<{ items: BackupView[] }>(3, 'GET', '/v1/backups');
    const node = backups.items.find(({ newest }) => newest)?.holders.includes('node1') ? 1 : 2;
    await cluster.kill(3);
    await until('node3 counts as dead', WAIT_MS, async () => {
      const { items } = await cluster.call<{ items: NodeView[] }>(node, 'GET', '/v1/nodes');
      return items.some(({ name, status }) => name === 'node3' && status === 'dead');
    });
    const stderr = expect.stringMatching(/^warning: node3 ran db\.0 last and does not answer.*copy again/);
    expect(await cluster.cli(node, ['volume', 'cp', 'db:/data/n', file('.copy')])).toMatchObject({ code: 0, stderr });
    expect(existsSync(file('.copy'))).toBe(true);
    const archive = expect.stringMatching(/^(volume|work)\b/);
    expect(await cluster.cli(node, ['volume', 'export', 'db'])).toMatchObject({ code: 0, stdout: archive, stderr });
  });
});
