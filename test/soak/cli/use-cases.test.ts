import { execFile } from 'node:child_process';
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import type { SessionView } from '#features/compute/chains/schemas.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { stopStrategy, untilOnlyMain } from '#test/fixtures/strategy-lab.ts';

// A chain with a source, replicas that know each other, and examples/learning, on one cluster of three peers.

const cluster = new TestCluster();
const client = new TaskOrgClient({ dataDir: cluster.dataDir(1) });
const { chains, architectures, strategies } = client;
const path = (name: string) => join(cluster.dir, name);
const ref = (name: string) => `\${${name}}`;
const lines = (name: string) =>
  existsSync(path(name)) ? readFileSync(path(name), 'utf8').split('\n').slice(0, -1) : [];

/** Runs the first shell block after a heading of the manual. */
async function runBlock(page: string, heading: string): Promise<string> {
  const [, block] = /```sh\n(.*?)```/s.exec(readFileSync(page, 'utf8').split(heading)[1] ?? '') ?? ['', 'false'];
  const program = `task-org() { node ${resolve('dist/task-org.js')} --data-dir ${cluster.dataDir(1)} "$@"; }`;
  return (await promisify(execFile)('bash', ['-ec', `${program}\n${block}`], { cwd: cluster.dir })).stdout;
}

beforeAll(async () => {
  cluster.extras.set(3, { args: ['--label', 'type=strong'] });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  await until('records version 12', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 12);
});
afterAll(() => cluster.dispose());

describe('a chain with a source and two last handlers', () => {
  const fixture = (name: string, ...args: string[]) => [
    process.execPath,
    resolve(`test/fixtures/${name}.mjs`),
    ...args,
  ];
  const last = (name: string) => ({
    after: 'detect',
    node: ref('machine'),
    command: fixture('chain-source', path(`${ref('label')}.${name}`)),
  });
  const document = {
    name: 'door',
    rate: 15,
    parameters: { label: null, count: 1e6, machine: 'node1' },
    handlers: {
      camera: {
        source: true,
        files: ['LICENSE'],
        command: fixture('chain-source', ref('label'), ref('count')),
        env: { BROKEN: path('broken') },
        constraints: ['node.name!=node1'],
      },
      detect: { after: 'camera', node: 'node1', command: fixture('chain-handler'), env: { TAG: 'd', DELAY_MS: 20 } },
      show: last('show'),
      record: last('record'),
    },
  };
  const session = async (name = 'main') =>
    (await chains.get('door')).sessions.find((one) => one.name === name) as SessionView;
  beforeAll(() => chains.apply(document));
  afterAll(() => chains.remove('door', { force: true }));

  test('checks its parameters, and ends with its stream', async () => {
    const start = (...args: string[]) => cluster.cli(1, ['chain', 'start', 'door', '-s', 'clip', ...args]);
    expect((await start('--set', 'lable=x')).stderr).toMatch(/label: is required.*did you mean label/s);
    await chains.init('door', 'clip', { label: 'a clip', machine: 'node2' });
    const started = await start('--set', 'count=12', '--detach');
    expect(started.stdout).toMatch(/record +default +node2/);
    await until('the session has ended', WAIT_MS, async () => (await session('clip')).ended);
    expect(await session('clip')).toMatchObject({
      state: 'stopped',
      message: expect.stringContaining('12 packets ok, 0'),
    });
    for (const name of ['show', 'record'])
      expect(new Set(lines(`a clip.${name}`).map((line) => line.split(' ').at(-1)))).toEqual(
        new Set(Array.from({ length: 12 }, (_, i) => `${i + 1}>d`)),
      );
  });

  test.skipIf(lacks('program:sqlite3'))(
    "goes on without its source's machine, and its tables join",
    async () => {
      const joined = async () =>
        (await runBlock('docs/monitoring.md', '### Join the tables'))
          .trim()
          .split('\n')
          .slice(2)
          .map((line) => line.split(/ +/));
      const untilJoined = (count: number) =>
        until(`${count} rows`, WAIT_MS, () => joined().then((rows) => rows.length >= count && rows), 2000);
      const { stages } = await chains.start('door', 'main', { label: 'live' });
      const victim = Number(stages[0]?.node.slice(4));
      await untilJoined(4);
      await cluster.kill(victim);
      onTestFinished(() => cluster.restart(victim));
      const rows = await untilJoined(5);
      expect(rows.map(([handler, node]) => `${handler}@${node}`).join()).toBe(
        'camera@node2,camera@node3,detect@node1,record@node1,show@node1',
      );
      const [packets, latencyMs, handlerCpu = 0, machineCpu = 0] = rows[2]?.slice(2).map(Number) ?? [];
      expect(packets).toBeLessThanOrEqual(lines('live.record').length);
      expect(latencyMs).toBeGreaterThanOrEqual(19);
      expect(Math.min(handlerCpu, machineCpu)).toBeGreaterThan(0);
      for (const name of ['show', 'record']) {
        const seen = [...new Set(lines(`live.${name}`))].sort().map((line) => line.split(/[ >]/));
        const runs = [...Map.groupBy(seen, ([, , pid]) => pid).values()];
        expect(runs).toHaveLength(2);
        expect(new Set(seen.map(([sequence]) => sequence)).size).toBe(seen.length);
        for (const run of runs) expect(run.map(([, , , n]) => Number(n) - 1)).toEqual([...run.keys()]);
      }
      const { body, type } = await chains.send('door', { body: Buffer.from('test') });
      const form = await new Response(body, { headers: { 'content-type': type } }).formData();
      expect(await Promise.all(['show', 'record'].map((name) => (form.get(name) as File).text()))).toEqual([
        'test>d',
        'test>d',
      ]);
      await expect(chains.apply({ ...document, parameters: { ...document.parameters, count: 1 } })).rejects.toThrow(
        'cannot change while session main runs',
      );
      await chains.stop('door');
    },
    180_000,
  );

  test.skipIf(lacks('soak'))(
    'is degraded while its source or its packets fail',
    async () => {
      const untilSays = (name: string, pattern: RegExp) =>
        until(`${pattern}`, WAIT_MS, () => session(name).then((one) => !one.healthy && pattern.test(one.message)));
      writeFileSync(path('broken'), '');
      await chains.start('door', 'dark', { label: 'dark' });
      await untilSays('dark', /source camera fails: status 500: no signal/);
      rmSync(path('broken'));
      await until('it is healthy', WAIT_MS, async () => (await session('dark')).healthy);
      await chains.start('door', 'bad', { label: 'flaky' });
      await untilSays('bad', /on node1: status 500: disk full/);
      expect((await cluster.cli(1, ['status', '--format', 'json'])).stdout).toContain('disk full');
      for (const name of ['dark', 'bad']) await chains.stop('door', name);
    },
    180_000,
  );

  test.skipIf(lacks('soak'))('loses no packet in a drain or a stop, and reports an interruption', async () => {
    const recorded = (label: string) => new Set(lines(`${label}.record`)).size;
    const machine = (await chains.start('door', 'slow', { label: 'slow' })).stages[0]?.node ?? '';
    await until('packets arrive', WAIT_MS, () => recorded('slow') > 3);
    expect(await cluster.cli(1, ['node', 'drain', machine])).toMatchObject({ code: 0 });
    await until('the source has moved', WAIT_MS, async () =>
      (await session('slow')).stages.every(({ node }) => node !== machine),
    );
    await chains.stop('door', 'slow');
    expect(recorded('slow')).toBe(lines('broken.slow').length);
    await cluster.cli(1, ['node', 'undrain', machine]);
    const { stages } = await chains.start('door', 'cut', { label: 'slow cut', count: 25 });
    await until('packets arrive', WAIT_MS, () => recorded('slow cut') > 3);
    cluster.killAgent(Number(stages[0]?.node.slice(4)));
    await until('the session has ended', WAIT_MS, async () => (await session('cut')).ended);
    expect((await session('cut')).message).toContain('may have lost packets');
  });
});

test.skipIf(lacks('soak'))(
  'each address and each part follows its replica, and scaling extends the list',
  async () => {
    mkdirSync(path('parts'));
    for (const slot of [0, 1, 2]) writeFileSync(path(`parts/${slot}`), `part${slot}`);
    const program = `fs.appendFileSync(process.argv[1], process.argv[2] + '\\n');
    http.createServer((q, r) => r.end(fs.readFileSync('part'))).listen(process.env.PORT, '127.0.0.1')`;
    const command = [process.execPath, '-e', program, path('starts'), ref('edge.addresses:80')];
    const edge = { name: 'edge', command, replicas: 3, data: '/part', dataPart: '$TASKORG_SLOT', backup: 'off' };
    await architectures.add({ name: 'ring', tasks: [edge] });
    await architectures.addData('ring', 'all', { deploy: path('parts') });
    await architectures.configure('ring');
    await architectures.associate('ring');
    await architectures.deploy('ring', { data: 'all' });
    const list = await until('a start', WAIT_MS, () => lines('starts')[0]);
    const ask = async (address: string) => (await fetch(`http://${address}`)).text();
    const answers = () => until('all answer', WAIT_MS, () => Promise.all(list.split(',').map(ask)));
    expect(await answers()).toEqual(['part0', 'part1', 'part2']);
    const rival = await cluster.cli(1, [
      'run',
      '--runtime',
      'process',
      '-p',
      `${list.split(':').at(-1)}:80`,
      '--',
      'true',
    ]);
    expect(rival.stderr).toContain('is taken by architecture instance ring');
    await cluster.kill(2);
    expect(await answers()).toEqual(['part0', 'part1', 'part2']);
    expect(lines('starts')).toEqual([list, list, list, list]);
    await cluster.restart(2);
    expect(await cluster.cli(1, ['scale', 'ring-edge=4'])).toMatchObject({ code: 0 });
    await until(
      'a longer list',
      WAIT_MS,
      () => lines('starts').filter((one) => one.startsWith(`${list},`)).length === 3,
    );
    await until('the missing part is named', WAIT_MS, async () =>
      (await cluster.cli(1, ['ps', '--wide'])).stdout.includes('has no 3'),
    );
    expect(await cluster.cli(1, ['architecture', 'undeploy', 'ring'])).toMatchObject({ code: 0 });
  },
  180_000,
);

test("the learning example predicts held-out pictures throughout the loss of its coordinator's machine", async () => {
  const port = await freePort();
  cpSync('examples/learning', cluster.dir, { recursive: true });
  writeFileSync(path('strategy.yaml'), readFileSync(path('strategy.yaml'), 'utf8').replace('8600', `${port}`));
  await runBlock('examples/learning/README.md', '## On your machines');
  await untilOnlyMain(client, 'digits');
  const heldOut: { digit: number; pixels: number[] }[] = (await import(path('digits.mjs'))).makePictures(30);
  const answers: { method: string; accuracy?: number }[] = [];
  const stop = new AbortController();
  onTestFinished(() => stop.abort());
  async function predict() {
    const body = JSON.stringify(heldOut.map(({ pixels }) => pixels));
    const { method, digits } = JSON.parse(
      await (await fetch(`http://127.0.0.1:${port}/predict`, { method: 'POST', body })).text(),
    );
    return { method, accuracy: heldOut.filter(({ digit }, i) => digit === digits[i]).length / heldOut.length };
  }
  void (async () => {
    for (; !stop.signal.aborted; await delay(100)) answers.push(await predict().catch(() => ({ method: 'none' })));
  })();
  const untilLearned = (method: string) =>
    until(
      `${method} reaches 85%`,
      2 * WAIT_MS,
      () => answers.at(-1)?.method === method && Number(answers.at(-1)?.accuracy) > 0.85,
    );
  await untilLearned('federated');
  await cluster.kill(3);
  await untilLearned('gossip');
  await cluster.restart(3);
  await untilLearned('federated');
  stop.abort();
  // Chance is 10%, and an edge that learned alone would reach at most 40%.
  expect(answers.filter(({ accuracy }) => accuracy !== undefined && accuracy < 0.45)).toEqual([]);
  const phases = answers.map(({ method }) => method).filter((method, i, all) => method !== all[i - 1]);
  expect(phases.join()).toMatch(/^federated,(none,)?gossip,federated$/);
  expect((await strategies.get('digits')).history.at(-1)?.event).toBe('main-ready');
  await stopStrategy(client, 'digits');
}, 300_000);
