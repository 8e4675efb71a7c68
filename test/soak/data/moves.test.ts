import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// Planned moves that meet a fault. A task counts in its volume, and acknowledges each number in a file outside it: a number that stands
// there twice was lost in between.

const counter = (onTerm: string): string => `trap 'told=1' TERM
i=$(cat data/n 2>/dev/null || echo 0)
count() { i=$((i+1)); echo $i >data/n.new && mv data/n.new data/n && echo $i >>"$ACKS"; }
while :; do count; if [ "$told" ]; then told=; ${onTerm}; fi; sleep 0.05; done`;

describe('a planned move loses no write', () => {
  const cluster = new TestCluster(PATIENT_LEASES);
  beforeAll(async () => {
    for (const node of [1, 2, 3]) cluster.extras.set(node, { env: { TASKORG_DATA_QUOTA: '4MiB' } });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  });
  afterAll(() => cluster.dispose());

  const acksOf = (name: string): string => join(cluster.dir, name);
  const acks = (name: string): string[] => readFileSync(acksOf(name), 'utf8').trim().split('\n');
  const slotOf = async (name: string) => (await cluster.untilRunning(1, name)).slots[0];
  const nodeOf = async (name: string): Promise<string> => (await slotOf(name))?.node ?? '';

  /** Resolves with its machine, once it has a backup. `onTerm`: what it does when it is told to stop. */
  async function run(name: string, onPartition: 'keep' | 'stop', onTerm: string): Promise<string> {
    await cluster.fleet.submit({
      name,
      runtime: 'process',
      command: ['sh', '-c', counter(onTerm)],
      env: { ACKS: acksOf(name) },
      volumes: [{ name: 'count', path: '/data' }],
      constraints: ['node.name!=node1'],
      onPartition,
      ...(name === 'deaf' && { stopGrace: '2s' }),
      backup: { every: '1h' },
    });
    const node = await nodeOf(name);
    expect(await cluster.cli(1, ['backup', 'now', name])).toMatchObject({ code: 0 });
    return node;
  }

  async function expectCountsOn(name: string): Promise<void> {
    const before = acks(name).length;
    await until(`${name} counts on`, WAIT_MS, () => acks(name).length > before);
    const why = JSON.stringify(await cluster.call(1, 'GET', `/v1/tasks/${name}/why`));
    expect(
      acks(name).filter((n, i, all) => all.indexOf(n) < i),
      why,
    ).toEqual([]);
  }

  test.concurrent('of an exclusive replica that ignores its signal, and is killed when its grace ends', async () => {
    const from = await run('deaf', 'stop', ':');
    expect(await cluster.cli(1, ['migrate', 'deaf'])).toMatchObject({ code: 0 });
    expect(await nodeOf('deaf')).not.toBe(from);
    await expectCountsOn('deaf');
    await cluster.cli(1, ['rm', '--force', '--volumes', 'deaf']);
  });

  test.concurrent('nor does scaling to 0 and back', async () => {
    await run('scaled', 'stop', 'count; exit 0');
    await expectCountsOn('scaled');
    const before = (await slotOf('scaled'))?.generation;
    for (const replicas of [0, 1])
      expect(await cluster.cli(1, ['scale', `scaled=${replicas}`])).toMatchObject({ code: 0 });
    await until('a new replica', WAIT_MS, async () => (await slotOf('scaled'))?.generation !== before);
    await expectCountsOn('scaled');
    await cluster.cli(1, ['rm', '--force', '--volumes', 'scaled']);
  });

  test.concurrent('and is called off when the machine named cannot take it', async () => {
    const from = await run('bound', 'stop', 'exit');
    const moved = await cluster.cli(1, ['migrate', 'bound', '--to', 'node1', '--timeout', '20']);
    expect(moved).toMatchObject({ code: 1, stderr: expect.stringContaining('no machine takes bound') });
    expect(await nodeOf('bound')).toBe(from);
    await cluster.cli(1, ['rm', '--force', '--volumes', 'bound']);
  });

  test('when the agent is killed while its replica stops', async () => {
    const told = `${acksOf('orphan')}.told`;
    const from = await run('orphan', 'keep', `[ -e ${told} ] && exit; touch ${told}`);
    const moving = cluster.cli(1, ['migrate', 'orphan']);
    await until('it was told to stop', WAIT_MS, () => existsSync(told));
    cluster.killAgent(Number(from.slice('node'.length)));
    await moving;
    await expectCountsOn('orphan');
    await cluster.cli(1, ['rm', '--force', '--volumes', 'orphan']);
  });

  test.each([[[]], [['--detach']]])('off a machine that is drained %j', async (flags) => {
    const name = `drained${flags.length}`;
    const from = await run(name, 'stop', 'count; exit');
    const drained = await cluster.cli(1, ['node', 'drain', ...flags, from]);
    expect(drained.stdout).toMatch(flags.length > 0 ? from : /-> node\d, not running for about \d+ ms/);
    await until('it runs elsewhere', WAIT_MS, async () => (await nodeOf(name)) !== from);
    await expectCountsOn(name);
    await cluster.cli(1, ['node', 'undrain', from]);
    await cluster.cli(1, ['rm', '--force', '--volumes', name]);
  });

  test('by hand: what is copied out after a stop is all that was written', async () => {
    await run('slow', 'stop', 'for n in 1 2 3 4 5 6 7 8 9 10; do count; sleep 0.1; done; exit');
    const copied = `${acksOf('slow')}.n`;
    await cluster.cli(1, ['stop', 'slow']);
    await cluster.cli(1, ['volume', 'cp', 'slow:/data/n', copied]);
    expect(readFileSync(copied, 'utf8').trim()).toBe(acks('slow').at(-1));
  });

  test('unless that is asked for, of volumes without a backup', async () => {
    await cluster.fleet.submit(sleeper('cache', { volumes: [{ name: 'cache', path: '/data' }], backup: 'off' }));
    const from = await nodeOf('cache');
    const refused = { code: 1, stderr: expect.stringContaining('its volumes would stay behind') };
    expect(await cluster.cli(1, ['migrate', 'cache'])).toMatchObject(refused);
    expect(await cluster.cli(1, ['node', 'drain', from])).toMatchObject(refused);
    expect(await cluster.cli(1, ['migrate', 'cache', '--without-data'])).toMatchObject({ code: 0 });
    await cluster.cli(1, ['rm', '--force', 'cache']);
  });

  describe('when there is no room for what the replica wrote last', () => {
    let from: string;

    test('it goes on where it was', async () => {
      from = await run('large', 'stop', 'head -c 8000000 /dev/urandom >data/dump; exit');
      const moved = await cluster.cli(1, ['migrate', 'large']);
      await expectCountsOn('large');
      expect(await nodeOf('large')).toBe(from);
      expect(moved).toMatchObject({ code: 1, stderr: expect.stringContaining('did not move') });
      expect((await cluster.cli(1, ['why', 'large'])).stdout).toContain('has not taken its last backup');
    });

    test('it is not even stopped where that is known before', async () => {
      const before = await slotOf('large');
      const moved = await cluster.cli(1, ['migrate', 'large']);
      expect(moved).toMatchObject({ code: 1, stderr: expect.stringContaining('no new data is stored') });
      const drained = await cluster.cli(1, ['node', 'drain', from]);
      expect(drained).toMatchObject({ code: 1, stderr: expect.stringContaining(`${from} is not drained`) });
      expect((await slotOf('large'))?.generation).toBe(before?.generation);
    });

    test('ps and why name the cause of the failing backups, on another machine too', async () => {
      const cause = 'no new data is stored: the store uses';
      // Each command asks that machine, and leaves out an answer that is late.
      await expect
        .poll(async () => (await cluster.cli(1, ['ps'])).stderr)
        .toContain(`warning: backup of large: ${cause}`);
      await expect.poll(async () => (await cluster.cli(1, ['why', 'large'])).stdout).toContain(`backup: ${cause}`);
    });

    test('it waits for its drained machine, and says so', async () => {
      await cluster.cli(1, ['node', 'drain', '--detach', from]);
      await until('it waits', WAIT_MS, async () =>
        (await cluster.cli(1, ['why', 'large'])).stdout.includes(`task-org node undrain ${from}`),
      );
      await cluster.cli(1, ['node', 'undrain', from]);
      expect(await nodeOf('large')).toBe(from);
      await expectCountsOn('large');
    });
  });
});
