import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { Agent, get } from 'node:http';
import { dirname, join } from 'node:path';
import { text } from 'node:stream/consumers';
import { expect, test, vi } from 'vitest';
import { TaskOrgClient } from '#entry/index.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { clusterForTests, rows } from '#test/e2e/cli/cluster.ts';

const { cluster, cli, ok } = clusterForTests();
const client = () => new TaskOrgClient({ dataDir: join(cluster().dir, 'n1') });
const eventually = <T>(check: () => Promise<T>) => vi.waitFor(check, { timeout: 60_000, interval: 50 });

function write(name: string, content: string | object): string {
  const path = join(cluster().dir, name);
  mkdirSync(dirname(path), { recursive: true });
  writeFileSync(path, typeof content === 'string' ? content : JSON.stringify(content));
  return path;
}

/** Answers with $ANSWER, and /quality with the content of the file $QUALITY. */
const SERVER = [
  process.execPath,
  '-e',
  `require('http').createServer((q, r) => r.end(q.url === '/quality' ? require('fs').readFileSync(process.env.QUALITY) : process.env.ANSWER)).listen(process.env.PORT)`,
];

test('an architecture goes through its lifecycle, with data, an address and an output', async () => {
  const result = join(cluster().dir, 'result');
  write('models/word', 'secret-word\n');
  write('inputs/greeting', 'hello');
  const visit = `fetch('http://' + process.argv[1]).then((r) => r.text()).then((t) => fs.writeFileSync(process.argv[2], fs.readFileSync('in/greeting') + ' ' + t))`;
  const file = write('shop.json', {
    name: 'shop',
    parameters: { result: null, suffix: 'unused' },
    tasks: [
      { name: 'init', command: ['cat', 'models/word'], data: '/models' },
      { name: 'api', command: SERVER, ports: [80], env: { ANSWER: `\${init.output} \${suffix}` }, volumes: ['db:/db'] },
      {
        name: 'visitor',
        phase: 'serve',
        data: '/in',
        restart: 'no',
        command: [process.execPath, '-e', visit, `\${api.address}`, `\${result}`],
      },
    ],
  });
  const refusal = async (...args: string[]) => (await cli(1, 'architecture', ...args)).err;
  await ok(1, 'architecture', 'add', file);
  expect(await refusal('configure', 'shop')).toContain('parameters.result: is required by shop');
  await ok(2, 'architecture', 'configure', 'shop', '--set', `result=${result}`, '--set', 'suffix=1.10');
  expect(await refusal('deploy', 'shop')).toContain('cannot deploy shop: it is configured; the next step is associate');
  const { architectures } = client();
  await architectures.associate('shop', { constraints: ['node.labels.zone==z2'] });
  await expect(architectures.deploy('shop')).rejects.toThrow('init of shop needs files at /models');
  await ok(1, 'architecture', 'data', 'add', 'shop', 'day', '--deploy', 'models');
  await ok(1, 'architecture', 'deploy', 'shop', '--data', 'day');
  expect(rows(await ok(1, 'architecture', 'mapping', 'shop', '--format', 'json'))).toMatchObject([
    { entity: 'api', node: 'n2', state: 'healthy' },
    { entity: 'init', node: 'n2', state: 'finished' },
    { entity: 'visitor', node: 'n2', state: 'planned' },
  ]);
  await expect(architectures.serve('shop')).rejects.toThrow('the data set day has no serve files, which visitor needs');
  await architectures.addData('shop', 'day', { serve: join(cluster().dir, 'inputs') });
  await architectures.serve('shop');
  await eventually(async () => expect(readFileSync(result, 'utf8')).toBe('hello secret-word 1.10'));
  await expect(architectures.removeData('shop', 'day')).rejects.toThrow('the instance shop uses it');
  await ok(1, 'architecture', 'undeploy', 'shop');
  await expect(architectures.remove('shop')).rejects.toThrow('add --data to delete them too');
  await architectures.remove('shop', { data: true });
  expect((await client().tasks.list({ all: true })).map(({ name }) => name)).toEqual(['talk']);
  expect((await ok(1, 'volume', 'ls', '-q')).trim()).toBe('shop-api.0');
}, 120_000);

test('poor quality switches a strategy and back, and no request on an open connection fails', async () => {
  const port = await freePort();
  const quality = write('quality.json', { score: 0.9 });
  const { architectures, strategies } = client();
  const server = {
    name: 'server',
    parameters: { answer: null },
    endpoint: { port: 80 },
    tasks: [{ name: 'api', command: SERVER, env: { ANSWER: `\${answer}`, QUALITY: quality } }],
  };
  expect((await architectures.add(server)).warnings).toEqual([]);
  const probe = { field: 'score', min: 0.5, interval: '100ms', timeout: '1m', window: 2 };
  const member = (name: string) => ({ architecture: 'server', name, parameters: { answer: name } });
  const file = write('web.json', {
    name: 'web',
    port,
    main: {
      ...member('best'),
      quality: [
        { http: '/quality', ...probe },
        { command: ['cat', quality], ...probe },
      ],
    },
    replacements: [member('spare')],
    watch: { settle: '100ms', drain: '2s', backoff: '200ms', backoffCap: '200ms' },
  });
  await ok(1, 'strategy', 'define', file);
  await ok(1, 'strategy', 'start', 'web', '--serve');
  await eventually(async () => expect(await ok(2, 'resolve', '--type', 'SRV', 'web')).toContain(String(port)));
  const agent = new Agent({ keepAlive: true });
  const ask = () =>
    new Promise<string>((resolve, reject) =>
      get({ host: '127.0.0.1', port, agent }, (answer) => resolve(text(answer))).on('error', reject),
    );
  const untilAnswer = async (wanted: string, before: string): Promise<void> => {
    for (let answer = await ask(); answer !== wanted; answer = await ask()) expect(answer).toBe(before);
  };
  await eventually(async () => expect(await ask()).toBe('best'));
  write('quality.json', { score: 0.2 });
  await untilAnswer('spare', 'best');
  write('quality.json', { score: 0.9 });
  await untilAnswer('best', 'spare');
  while ((await strategies.get('web')).members[1]?.instance.state !== 'undeployed') await untilAnswer('best', 'spare');
  agent.destroy();
  const why = await ok(1, 'strategy', 'why', 'web');
  expect(why).toContain('needs-replacement: switched from web-best to web-spare');
  expect(why).toMatch(/web-best: (GET \/quality|command cat): score 0.2 \(below 0.5\)/);
  expect(why).toContain('main-ready: switched from web-spare to web-best');
  await expect(architectures.undeploy('web-best')).rejects.toThrow('strategy web controls it');
  await ok(1, 'strategy', 'stop', 'web');
  expect(await strategies.list()).toMatchObject([{ state: 'defined', active: null }]);
  expect((await architectures.add(server)).warnings).toEqual([
    'strategy web keeps the earlier server until you stop it and repeat task-org strategy define',
  ]);
}, 120_000);

const answerAt = async (port: number, init: RequestInit = {}): Promise<string> =>
  (await fetch(`http://127.0.0.1:${port}`, { ...init, headers: { connection: 'close' } })).text();

test.skipIf(lacks('soak'))(
  "an entity is restarted when an auxiliary's address changes",
  async () => {
    const port = await freePort();
    const { architectures, strategies, tasks } = client();
    const db = {
      name: 'db',
      command: SERVER,
      ports: [80],
      env: { ANSWER: '{"key":"k1"}' },
      output: { http: '/', field: 'key' },
    };
    await architectures.add({ name: 'store', tasks: [db] });
    const env = { ANSWER: `\${store.db.output} \${store.db.port}` };
    await architectures.add({ name: 'front', endpoint: { port: 80 }, tasks: [{ name: 'api', command: SERVER, env }] });
    await strategies.define({ name: 'app', port, protocol: 'tcp', main: 'front', auxiliaries: ['store'] });
    await ok(1, 'strategy', 'start', 'app', '--serve');
    const followsDb = () =>
      eventually(async () => {
        const [key, dbPort] = (await answerAt(port)).split(' ');
        expect([key, await answerAt(Number(dbPort))]).toEqual(['k1', '{"key":"k1"}']);
        return dbPort;
      });
    const before = await followsDb();
    const { node } = await tasks.get('app-store-db');
    await ok(1, 'migrate', 'app-store-db', '--to', node === 'n1' ? 'n2' : 'n1');
    await eventually(async () => expect(await followsDb()).not.toBe(before));
    await ok(1, 'strategy', 'stop', 'app');
  },
  120_000,
);

test.skipIf(lacks('soak'))(
  'a chain file is an architecture, by hand and in a strategy that probes its handler',
  async () => {
    const port = await freePort();
    const { architectures, strategies, chains } = client();
    const env = { ANSWER: `\${answer}`, QUALITY: write('score', '1') };
    write('chain/chain.yaml', { name: 'ignored', handlers: { only: { command: SERVER, env } } });
    await ok(
      1,
      'architecture',
      'add',
      write('chain/piped.yaml', { name: 'piped', parameters: { answer: 'first' }, chain: 'chain.yaml' }),
    );
    for (const verb of ['configure', 'associate', 'deploy', 'serve', 'status'])
      await ok(1, 'architecture', verb, 'piped');
    expect(Buffer.from((await chains.send('piped', { body: Buffer.from('x') })).body).toString()).toBe('first');
    await ok(1, 'architecture', 'undeploy', 'piped');
    await strategies.define({
      name: 'pipe',
      port,
      main: { architecture: 'piped', quality: [{ http: '/quality', min: 1, interval: '100ms', window: 2 }] },
      replacements: [{ architecture: 'piped', name: 'spare', parameters: { answer: 'second' } }],
      watch: { settle: '100ms' },
    });
    await ok(1, 'strategy', 'start', 'pipe', '--serve');
    const answers = (wanted: string) =>
      eventually(async () => expect(await answerAt(port, { method: 'POST', body: 'x' })).toBe(wanted));
    await answers('first');
    write('score', '0');
    await answers('second');
    await ok(1, 'strategy', 'stop', 'pipe');
    await strategies.remove('pipe');
    await architectures.remove('piped');
    expect(await chains.list()).toEqual([]);
  },
  120_000,
);
