import { execFileSync, spawn } from 'node:child_process';
import { mkdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { sleeper, TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Two machines have one voter, and an entry commits only once both have it. Neither one's full disk may stop the cluster.

const WAIT_MS = 90_000;
/** Acknowledges each number outside its volume: one that stands there twice was lost in between. */
const COUNTER = `i=$(cat data/n 2>/dev/null || echo 0)
while sleep 0.05; do echo $((i + 1)) 1<>data/n && i=$((i + 1)) && echo $i >>"$ACKS"; [ "$told" ] && exit; done`;

describe.skipIf(lacks('soak', 'root'))('a full disk on one of two machines', { timeout: 240_000 }, () => {
  const cluster = new TestCluster();
  const reserveOf = (node: number): number =>
    statSync(join(cluster.dataDir(node), 'reserve'), { throwIfNoEntry: false })?.size ?? 0;

  /** Takes every free byte until the test ends. */
  function keepFull(node: number): void {
    const filler = join(cluster.dataDir(node), 'filler');
    const script = `trap 'rm "$0"; exit' TERM; while :; do cat /dev/zero >>"$0"; sleep 0.05; done`;
    const eater = spawn('sh', ['-c', script, filler], { stdio: 'ignore' });
    onTestFinished(() => new Promise<void>((resolve) => void eater.once('exit', () => resolve()).kill()));
  }

  beforeAll(async () => {
    for (const node of [1, 2]) {
      mkdirSync(cluster.dataDir(node), { recursive: true });
      execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=128m,mode=700', 'data', cluster.dataDir(node)]);
    }
    cluster.extras.set(1, { args: ['--priority', '10'] });
    await cluster.fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    await until('the reserves', WAIT_MS, () => reserveOf(1) > 0 && reserveOf(2) > 0);
  }, WAIT_MS);
  afterAll(() => cluster.dispose());

  test.each(['automatic', 'migrate'])("the only voter's: its task moves and loses no write (%s)", async (how) => {
    await until('node1 is ok', WAIT_MS, async () => (await cluster.node(2, 1))?.condition === 'ok', 500);
    const file = join(cluster.dir, how);
    const acks = (): string[] => readFileSync(file, 'utf8').trim().split('\n');
    const nodeOf = async () => (await cluster.untilRunning(2, how)).slots[0]?.node;
    await cluster.fleet.submit({
      name: how,
      runtime: 'process',
      command: ['sh', '-c', `trap told=1 TERM; ${COUNTER}`],
      env: { ACKS: file },
      volumes: [{ name: 'count', path: '/data' }],
      backup: { every: '1h' },
    });
    if ((await nodeOf()) !== 'node1') await cluster.cli(1, ['migrate', how]);
    const agent = cluster.agentPid(1);
    keepFull(1);
    if (how === 'migrate') {
      await until('backups fail', WAIT_MS, async () => (await cluster.cli(2, ['backup', 'now', how])).code !== 0);
      expect(await cluster.cli(2, ['migrate', how])).toMatchObject({ code: 0 });
    }
    await until('it has moved', WAIT_MS, async () => (await nodeOf()) === 'node2', 500);
    const before = acks().length;
    await until('it counts on', WAIT_MS, () => acks().length > before);
    expect(acks().filter((n, i, all) => all.indexOf(n) < i)).toEqual([]);
    expect(cluster.agentPid(1)).toBe(agent);
    await cluster.cli(1, ['rm', '--force', '--volumes', how]);
  });

  test("the other one's: changes commit without it, and it follows them in memory", async () => {
    await until('node1 is ok', WAIT_MS, async () => (await cluster.node(2, 1))?.condition === 'ok', 500);
    const agent = cluster.agentPid(2);
    keepFull(2);
    await until('node2 is full', WAIT_MS, async () => (await cluster.node(1, 2))?.condition?.includes('is full'), 500);
    const large = (name: string) => sleeper(name, { env: { A: 'a'.repeat(23_000) }, constraints: ['node.name==none'] });
    // More than the preallocated log and the reserve together.
    for (let i = 0; i < 200; i++) await cluster.call(1, 'POST', '/v1/tasks', large(`task${i}`));
    await until('node2 knows the last task', WAIT_MS, async () => await cluster.task(2, 'task199'), 500);
    expect(cluster.peer(2).text).toContain('the store cannot be written');
    await until('its reserve is used up', WAIT_MS, () => reserveOf(2) === 0);
    expect(cluster.agentPid(2)).toBe(agent);
  });

  test('and stores them when space returns', async () => {
    await until('node2 is ok', WAIT_MS, async () => (await cluster.node(1, 2))?.condition === 'ok', 500);
    await until('its reserve is back', WAIT_MS, () => reserveOf(2) > 0);
    await cluster.kill(1);
    await cluster.kill(2);
    await cluster.launch(2);
    await until('it has the last task', WAIT_MS, () => cluster.task(2, 'task199').catch(() => undefined), 500);
  });
});
