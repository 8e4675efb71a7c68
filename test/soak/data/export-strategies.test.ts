import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { expect, onTestFinished, test, vi } from 'vitest';
import { TaskOrgClient } from '#entry/index.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';

const eventually = <T>(check: () => Promise<T>) => vi.waitFor(check, { timeout: WAIT_MS, interval: 100 });
const HANDLER = new URL('../../fixtures/chain-handler.mjs', import.meta.url).pathname;
/** Keeps the path of a POST in its volume, and answers with it, a variable and a file of its data set. */
const SERVER = `http.createServer((q, r) => {
  if (q.method === 'POST') fs.writeFileSync('db/note', q.url);
  r.end([fs.readFileSync('db/note'), process.env.WORD, fs.readFileSync('models/model')].join(' '));
}).on('listening', () => fs.appendFileSync('db/note', '')).listen(process.env.PORT)`;

/** Prints how often it has started on its volume. */
const COUNTER = {
  command: ['sh', '-c', 'echo >> db/starts; echo starts $(wc -l < db/starts); exec sleep 600'],
  volumes: ['db:/db'],
  backup: { every: '1h', copies: 1 },
};

const untilStarts = (client: TaskOrgClient, name: string, count: number) =>
  eventually(async () => {
    const output = await client.stream('GET', `/v1/tasks/${name}/logs`);
    expect(await text(output)).toContain(`starts ${count}`);
  });

async function startCluster() {
  const cluster = await TestCluster.start(2);
  onTestFinished(() => cluster.dispose());
  await eventually(async () => expect((await cluster.cluster(1)).version.current).toBeGreaterThanOrEqual(9));
  const ok = async (...args: string[]) => expect(await cluster.cli(1, args)).toMatchObject({ code: 0 });
  return { cluster, ok, client: new TaskOrgClient({ dataDir: cluster.dataDir(1) }) };
}

test('chains, architectures and strategies run again from an export, with their data', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-export-'));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  mkdirSync(join(dir, 'models'));
  const [port, chainPort] = [await freePort(), await freePort()];
  const ask = async (to: number, path = '', init = {}) =>
    (await fetch(`http://127.0.0.1:${to}/${path}`, { ...init, headers: { connection: 'close' } })).text();
  const chainOf = (TAG: string) => ({
    handlers: { only: { command: [process.execPath, 'chain-handler.mjs'], files: HANDLER, env: { TAG } } },
  });
  const packet = { body: Buffer.from('x'), type: 'text/plain' };

  const old = await startCluster();
  const { architectures, strategies, chains } = old.client;
  // Volumes that have no replica when they are exported.
  await architectures.add({ name: 'parked', tasks: [{ ...COUNTER, name: 'db' }] });
  for (const call of ['configure', 'associate', 'deploy'] as const) await architectures[call]('parked');
  await old.cluster.fleet.submit({ ...COUNTER, name: 'scaled' });
  const api = { name: 'api', command: [process.execPath, '-e', SERVER], volumes: ['db:/db'], data: '/models' };
  for (const [name, model] of Object.entries({ spare: 'small', notes: 'large' })) {
    await architectures.add({
      name,
      parameters: { word: null },
      endpoint: { port: 80 },
      tasks: [{ ...api, env: { WORD: `\${word}` }, backup: { every: '1h', copies: 1 } }],
    });
    writeFileSync(join(dir, 'models', 'model'), model);
    await architectures.addData(name, 'day', { deploy: join(dir, 'models') });
  }
  await architectures.add({ name: 'tagger', chain: { name: 'tagger', ...chainOf('s') } });
  const whileGood = { command: ['sh', '-c', '! grep -q bad db/note'], interval: '200ms', window: 1, timeout: '30s' };
  await strategies.define({
    ...{ name: 'web', port, watch: { settle: 0, drain: 0 } },
    main: { architecture: 'notes', parameters: { word: 'hidden' }, quality: [whileGood] },
    replacements: [{ architecture: 'spare', parameters: { word: 'spare' } }],
  });
  await strategies.define({ name: 'tags', port: chainPort, main: 'tagger' });
  await old.ok('strategy', 'start', 'web', '--serve', '--data', 'day');
  await old.ok('strategy', 'start', 'tags', '--serve');
  await architectures.add({ name: 'idle', tasks: [{ name: 'sleeper', command: ['sleep', '600'] }] });
  for (const verb of ['configure', 'associate', 'deploy', 'serve']) await old.ok('architecture', verb, 'idle');
  const tasks = [
    { name: 'reader', command: 'grep large model', files: join(dir, 'models', 'model'), restart: 'no' as const },
  ];
  await architectures.add({ name: 'later', tasks });
  await chains.apply({ name: 'plain', ...chainOf('p') });
  await old.ok('chain', 'start', 'plain');
  await eventually(async () => expect(await ask(port, 'kept', { method: 'POST' })).toBe('/kept hidden large'));
  for (const name of ['parked-db', 'scaled']) await untilStarts(old.client, name, 1);
  await Promise.all([old.ok('architecture', 'undeploy', 'parked'), old.ok('scale', 'scaled=0')]);
  await old.cluster.call(1, 'POST', '/v1/network', { domain: 'home.internal' });
  const key = ['--key-file', join(dir, 'key')];
  await old.ok('backup', 'export', '--all', '--to', join(dir, 'disk'), ...key);
  await old.cluster.dispose();
  rmSync(join(dir, 'models'), { recursive: true });

  const { cluster, ok, client } = await startCluster();
  await ok('cluster', 'restore', '--from', join(dir, 'disk'), ...key);
  await eventually(async () => expect(await ask(port)).toBe('/kept hidden large'));
  await eventually(async () => expect(await ask(chainPort, '', { method: 'POST', body: 'x' })).toBe('x>s'));
  expect(Buffer.from((await client.chains.send('plain', packet)).body).toString()).toBe('x>p');
  expect(await client.architectures.status('idle')).toMatchObject({ state: 'serving' });
  await client.architectures.configure('notes', { name: 'second', parameters: { word: 'readable' } });

  // A second run changes nothing.
  const ids = async () => (await client.tasks.list({ all: true })).map(({ id }) => id).sort();
  const before = await ids();
  expect(before).toHaveLength(5);
  expect(await ask(port, 'newer', { method: 'POST' })).toBe('/newer hidden large');
  await ok('cluster', 'restore', '--from', join(dir, 'disk'), ...key);
  expect([await ids(), await ask(port)]).toEqual([before, '/newer hidden large']);

  for (const verb of ['configure', 'associate', 'deploy', 'status']) await ok('architecture', verb, 'later');

  // The replacement was never deployed in the old cluster.
  await ask(port, 'bad', { method: 'POST' });
  await Promise.all([client.architectures.deploy('parked'), client.tasks.scale('scaled', 1)]);
  await eventually(async () => expect(await ask(port)).toBe(' spare small'));
  for (const name of ['parked-db', 'scaled']) await untilStarts(client, name, 2);
  expect(await cluster.call(1, 'GET', '/v1/network')).toMatchObject({ domain: 'home.internal' });
}, 240_000);
