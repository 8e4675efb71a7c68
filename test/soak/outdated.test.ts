import { existsSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { UpdateView } from '#features/applications/images/model.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Registry, REGISTRY_LOGIN, REGISTRY_NEEDS } from '#test/fixtures/registry.ts';

const CLI = new URL('../../dist/task-org.js', import.meta.url).pathname;
const WAIT_MS = 90_000;
const POLL = { timeout: WAIT_MS, interval: 1000 };
const RECEIVER = `require('node:http').createServer(async (request, response) => {
  require('node:fs').appendFileSync(process.argv[1], (await request.toArray()).join('') + '\\n');
  response.end();
}).listen(8099)`;
/** Settings that an engine and a registry write in different ways. */
const config = { ExposedPorts: { '80/tcp': {} }, Labels: { b: '1', a: '2' }, User: '', StopSignal: 'SIGKILL' };
const release = (version: string) => ({ files: { version }, config });

it.skipIf(lacks('lab', REGISTRY_NEEDS))('finds newer images in real registries', { timeout: 420_000 }, async () => {
  const [prefix, subnet] = ['tooutd', '10.171.78.0/24'];
  const engineArgs = ['--insecure-registry', subnet];
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet, docker: true, engineArgs });
  const [registry, fleet] = [await Registry.start(), fleetOnHosts(lab)];
  onTestFinished(async () => {
    fleet.close();
    await lab.down().finally(() => registry.stop());
  });
  await lab.up();
  const spawn = lab.spawn.bind(lab);
  lab.spawn = (host, name, command, options) =>
    spawn(host, name, command, { env: { ...options?.env, TASKORG_IMAGES_REGISTRY: 'fallback' } });
  await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  await until('version 11', WAIT_MS, async () => (await fleet.client(1).cluster()).version.current >= 11);
  const master = await until('a master', WAIT_MS, () => fleet.master());
  const host = (master % 3) + 1;
  const env = { TASKORG_DATA_DIR: join(lab.homeInside, 'task-org') };
  const exec = (args: string[], input = '') => lab.exec(host, [process.execPath, CLI, ...args], { input, env });
  const cli = (args: string[], input = '') => lab.run(host, [process.execPath, CLI, ...args], { input, env });
  async function outdated(...flags: string[]): Promise<string[]> {
    const lines = (await exec(['outdated', '--format', 'json', ...flags])).stdout.trim().split('\n');
    return lines.map((line) => JSON.parse(line) as UpdateView).map((one) => `${one.name} ${one.reason ?? one.state}`);
  }

  const open = await registry.serve(lab, host);
  const closed = await registry.serve(lab, host, { port: 5001, needsLogin: true });
  const alertFile = join(lab.paths(host).log, 'alerts');
  await lab.spawn(host, 'receiver', [process.execPath, '-e', RECEIVER, alertFile]);
  const alerts = (): string[] =>
    existsSync(alertFile) ? (readFileSync(alertFile, 'utf8').match(/(?<="message":")a newer \S+/g) ?? []) : [];
  await cli(['webhook', 'add', 'test', `http://${lab.address(host)}:8099`, '--event', 'update.available']);
  const login = `${REGISTRY_LOGIN.username}:${REGISTRY_LOGIN.password}`;
  await cli(['secret', 'create', '--registry', closed.address, 'login'], login);
  const first = await registry.push('shop:1', release('one'));
  await registry.push('wiki:1', release('one'));
  const images = { shop: `${open.address}/shop:1`, wiki: `${closed.address}/wiki:1` };
  for (const [name, image] of Object.entries(images))
    await cli(['apply', '-f', '-'], JSON.stringify({ name, image, constraints: [`node.name==node${host}`] }));
  const states = async () => (await fleet.client(host).tasks()).items.map(({ state }) => state);
  await expect.poll(states, POLL).toEqual(['running', 'running']);

  const pulled = open.requests().length;
  await exec(['status']);
  expect(await outdated('--status')).toEqual(['shop not-asked', 'wiki not-asked']);
  expect(await outdated()).toEqual(['shop current', 'wiki current']);
  expect(open.requests().slice(pulled)).toEqual(['HEAD /v2/shop/manifests/1']);

  await registry.pushIndex('shop:1', [await registry.push('shop:arm', { architecture: 's390x' }), first]);
  await registry.push('wiki:1', release('two'));
  expect(await outdated()).toEqual(['shop current', 'wiki newer']);
  expect(await cli(['outdated', '--status'])).toMatch(/wiki:1 +newer available/);
  expect(await cli(['status'])).toMatch(/Images +newer for wiki[\s\S]*No problem found/);
  await expect.poll(alerts, POLL).toEqual([`a newer ${images.wiki}`]);

  await registry.push('shop:1', release('two'));
  const due = new Date(Date.now() + 20_000);
  await cli(['outdated', '--schedule', `${due.getUTCSeconds()} ${due.getUTCMinutes()} * * * *`]);
  await lab.kill(master);
  await expect.poll(() => outdated('--status'), POLL).toEqual(['shop newer', 'wiki newer']);
  await expect.poll(alerts, POLL).toEqual([`a newer ${images.wiki}`, `a newer ${images.shop}`]);

  await lab.run(host, ['docker', 'pull', images.shop]);
  await cli(['restart', 'shop']);
  await expect.poll(() => outdated('--status'), POLL).toEqual(['shop current', 'wiki newer']);

  await cli(['secret', 'rm', 'login']);
  await open.stop();
  expect(await outdated()).toEqual(['shop unreachable', 'wiki denied']);
  expect((await exec(['outdated'])).code).toBe(1);
  expect(alerts()).toHaveLength(2);
});
