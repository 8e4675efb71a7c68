import { once } from 'node:events';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { type AddressInfo, connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { versionOf } from '#adapters/docker/images/image-catalog.ts';
import type { ClusterLogin } from '#adapters/docker/images/registry-credentials.ts';
import { type EngineInfo, registryEndpoints } from '#adapters/docker/images/registry-endpoints.ts';
import { referencedImages } from '#core/state/image-references.ts';
import { LIMITED_ROUTES } from '#features/cluster/api-access/scope-routes.ts';
import { imageChecks, scheduleProblem, viewUpdates } from '#features/applications/images/core/updates.ts';
import { updateRoutes } from '#features/applications/images/routes-updates.ts';
import { pinOf } from '#features/applications/images/service/choose-pins.ts';
import { compareWithRegistry } from '#features/applications/images/service/registry-comparison.ts';
import { createUpdateChecks, type UpdateChecks } from '#features/applications/images/service/update-checks.ts';
import { newerImageAlerts } from '#features/monitoring/alerts/conditions.ts';
import type { ImagePin } from '#model/image-pin.ts';
import { repositoryOf } from '#model/image-reference.ts';
import { createApi } from '#services/api/server.ts';
import { HOUR, remove, START, submit } from '#test/core/state/fixtures.ts';
import { withEnvironment } from '#test/fixtures/environment.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { type Descriptor, Registry, REGISTRY_NEEDS } from '#test/fixtures/registry.ts';
import { selfSigned } from '#test/features/network/https-domains/certificate-fixtures.ts';
import { listen, mockHub } from '../mock-hub.ts';

const INSECURE: EngineInfo = { RegistryConfig: { InsecureRegistryCIDRs: ['127.0.0.0/8'] } };
const LOGIN = { username: 'me', password: 'secret' };
const BASIC = `Basic ${btoa('me:secret')}`;
const { signal } = new AbortController();
let registry: Registry;

const settings = (release: string) => ({ Cmd: [release], Env: [] });
const push = (name: string, release: string, architecture = 'amd64') =>
  registry.push(name, { layers: [], config: settings(release), architecture });

/** As an engine describes that release, after a pull of `from`. */
function pin(image: string, release: string, from?: Descriptor, Architecture = 'amd64'): ImagePin {
  const RepoDigests = from ? [`${repositoryOf(image)}@${from.digest}`] : [];
  return pinOf(versionOf(image, { Id: 'any', Architecture, Config: settings(release), RepoDigests }), 'n1');
}

function scratch(): string {
  const dir = mkdtempSync(join(tmpdir(), 'update-checks-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  return dir;
}

/** n1 and n2 share the real records. A secure engine cannot reach the mock, which speaks plain HTTP. */
async function cluster(version = 11) {
  const { ctx, state, run } = await recordsApi(version);
  const hub = await mockHub(registry);
  const world = { wall: START, leader: 'n1', engines: ['n1', 'n2'], asked: [] as string[], engineDigest: '' };
  const clock = { wall: () => world.wall };
  const machines = new Map<string, UpdateChecks>();
  function start(self: string, { mayPull = true, info = INSECURE } = {}): UpdateChecks {
    const facts = () => new Map(world.engines.map((id) => [id, { runtimes: ['docker'] }]));
    const transport = {
      connected: () => [...machines.keys()].filter((id) => id !== self),
      request: (to: string, method: string, payload: Uint8Array) =>
        machines.get(to)?.onRequest(method, payload, signal),
    };
    const checks = createUpdateChecks({
      driver: { ...ctx.driver, peer: { self, state: () => state, facts, leader: () => world.leader } },
      engineInfo: async () => world.asked.push(self) && info,
      engineDigest: async () => world.engineDigest,
      ...{ transport, clock, mayPull, login: () => LOGIN },
    } as never);
    machines.set(self, checks);
    return checks;
  }
  const [n1, n2] = [start('n1'), start('n2')];
  const app = await createApi(ctx, [{ routes: (routes) => updateRoutes(routes, ctx, n1) }]);
  onTestFinished(() => app.close());
  return {
    ...{ hub, world, state, run, start, n1, n2 },
    call: async (method: 'GET' | 'POST' | 'PUT' | 'DELETE', path = '', payload?: object) =>
      (await app.inject({ method, url: `/v1/images/updates${path}`, ...(payload && { payload }) })).body,
    deploy(name: string, image: string, imagePins: ImagePin[], stack = 'shop'): void {
      run(remove(name));
      state.verdicts.clear();
      const spec = { runtime: 'docker', image, stack, ...(imagePins.length > 0 && { imagePins }) } as const;
      expect(run(submit(name, spec))).toMatchObject({ ok: true });
    },
    check: () => machines.get('n1')?.check(undefined, signal),
    states: () => viewUpdates(state).map((one) => [one.state, one.reason].join(' ').trim()),
  };
}

/** With one task, which runs what the registry has. */
async function running(name: string, version?: number) {
  const site = await cluster(version);
  const [image, first] = [`${site.hub.address}/${name}:1`, await push(`${name}:1`, 'one')];
  site.deploy('web', image, [pin(image, 'one', first)]);
  return { ...site, image, first };
}

describe.skipIf(lacks(REGISTRY_NEEDS))('checks for newer images', () => {
  beforeAll(async () => {
    registry = await Registry.start();
  });
  afterAll(() => registry.stop());

  it('contacts nothing until asked, then sends one HEAD for each image and uses no pull', async () => {
    const { hub, world, image, first, deploy, call, n1, states } = await running('quiet');
    deploy('worker', image, [pin(image, 'one', first)]);
    world.wall += 1000 * HOUR;
    await n1.checkIfDue(signal);
    await call('GET');
    expect([hub.requests, states()]).toEqual([[], ['unchecked not-asked', 'unchecked not-asked']]);
    await call('POST', '', {});
    expect(states()).toEqual(['current', 'current']);
    const head = 'HEAD /v2/quiet/manifests/1';
    expect(hub.requests).toEqual([head, 'GET /token?service=hub&scope=repository%3Aquiet%3Apull', head]);
  });

  it('asks nothing about an image that is pinned by digest, or did not come from a registry', async () => {
    const { hub, deploy, check, states } = await cluster();
    const [image, first] = [`${hub.address}/own`, await push('own', 'one')];
    deploy('a', `${image}@${first.digest}`, [pin(image, 'one', first)]);
    deploy('b', image, [pin(image, 'two')]);
    deploy('c', image, []);
    await check();
    deploy('d', 'shop-web', [pin('shop-web', 'one')]);
    expect(states()).toEqual(['pinned', 'no-digest', 'no-digest', 'local'].map((reason) => `unchecked ${reason}`));
    expect(hub.requests).toEqual([]);
  });

  it('reports a newer image until the task runs it, at the cost of one pull, and alerts once', async () => {
    const { hub, state, image, first, deploy, check, states } = await running('moved');
    const second = await push('moved:1', 'two');
    await check();
    await check();
    expect([states(), hub.remaining]).toEqual([['newer'], 99]);
    const alerts = newerImageAlerts(state, 0);
    expect(alerts).toMatchObject([{ key: `update.available/${image}@${second.digest}`, subject: image }]);
    expect(hub.logins).toMatchObject({ tokens: [BASIC, BASIC], blobs: [] });
    expect(hub.logins.registry).not.toContain(BASIC);

    // A copy from another machine has no registry digest.
    deploy('web', image, [pin(image, 'two')]);
    expect(states()).toEqual(['current']);
    deploy('web', image, [pin(image, 'two', second)]);
    await check();
    expect(newerImageAlerts(state, 0).map(({ key }) => key)).toEqual([alerts[0]?.key]);
    expect(newerImageAlerts(state, state.applied)).toEqual([]);
    deploy('web', image, [pin(image, 'one', first)]);
    expect(states()).toEqual(['newer']);
    deploy('web', image, [pin(image, 'three', await push('moved:1', 'three'))]);
    expect(states()).toEqual(['unchecked not-asked']);
  });

  it("compares the task's own platforms, whatever else changes the tag's digest", async () => {
    const { hub, image, first, deploy, check, states } = await running('multi');
    const arm = await push('multi:arm', 'one', 'arm64');
    const index = await registry.pushIndex('multi:1', [arm, first]);
    deploy('wide', image, [pin(image, 'one', index), pin(image, 'one', index, 'arm64')]);
    await check();
    expect(states()).toEqual(['current', 'current']);
    const attestation = await push('multi:other', 'provenance', 'unknown');
    const rebuilt = await push('multi:other', 'one');
    expect(rebuilt.digest).not.toBe(first.digest);
    await registry.pushIndex('multi:1', [attestation, await push('multi:arm', 'two', 'arm64'), rebuilt]);
    await check();
    expect(states()).toEqual(['current', 'newer']);
    const { remaining } = hub;
    await check();
    expect([states(), hub.remaining]).toEqual([['current', 'newer'], remaining]);
    await registry.pushIndex('multi:1', [arm]);
    await check();
    expect(states()[0]).toBe('unchecked missing');
  });

  it('leaves half of the pull limit to real pulls', async () => {
    const { hub, check, states } = await running('scarce');
    hub.remaining = 50;
    await check();
    expect(states()).toEqual(['current']);
    await push('scarce:1', 'two');
    await check();
    expect([states(), hub.remaining]).toEqual([['unchecked rate-limited'], 50]);
  });

  it('sends a registry nothing, from any machine, until its Retry-After has passed', async () => {
    const { hub, world, deploy, check, n2, states } = await running('busy');
    const other = `${hub.address}/busy:2`;
    deploy('worker', other, [pin(other, 'two', await push('busy:2', 'two'))]);
    hub.override = (_, response) => response.writeHead(429, { 'retry-after': '7200' }).end();
    await check();
    hub.override = undefined;
    world.wall += 2 * HOUR - 1;
    await n2.check(undefined, signal);
    expect([hub.requests.length, states()]).toEqual([1, ['unchecked rate-limited', 'unchecked rate-limited']]);
    world.wall += 1;
    await check();
    expect(states()).toEqual(['current', 'current']);
  });

  it('repeats a request after a sporadic 429', async () => {
    const { hub, check, states } = await running('sporadic');
    hub.override = (_, response) => {
      hub.override = undefined;
      return response.writeHead(429).end();
    };
    await check();
    expect(states()).toEqual(['current']);
  });

  it('asks the engine when a gateway keeps refusing, and compares the images later', async () => {
    const { hub, world, first, state, check, states } = await running('gateway', 12);
    hub.override = (_, response) => response.writeHead(429).end();
    world.engineDigest = first.digest;
    await check();
    expect(states()).toEqual(['current']);
    // The same image, in an index with a further platform.
    world.engineDigest = (
      await registry.pushIndex('gateway:1', [first, await push('gateway:arm', 'one', 'arm64')])
    ).digest;
    await check();
    expect(viewUpdates(state)).toMatchObject([{ state: 'newer', detail: expect.stringContaining('tag has moved') }]);
    hub.override = undefined;
    await check();
    expect(states()).toEqual(['current']);
  });

  it('is not up to date after a failed check, but keeps a notice', async () => {
    const { hub, first, check, states } = await running('failing');
    await check();
    const answers = [
      ['denied', 403, ''],
      ['unreachable', 500, ''],
      ['unreachable', 200, 'a sign-in page'],
      ['unreachable', 200, 'x'.repeat(5 << 20)],
    ] as const;
    for (const [reason, status, body] of answers) {
      hub.override = (_, response) => response.writeHead(status).end(body);
      await check();
      expect(states()).toEqual([`unchecked ${reason}`]);
    }
    hub.override = undefined;
    await registry.remove('failing', first);
    await check();
    expect(states()).toEqual(['unchecked missing']);
    await push('failing:1', 'two');
    await check();
    hub.override = (request) => request.destroy();
    await check();
    expect(states()).toEqual(['newer unreachable']);
  });

  it('lets another machine ask if one may not, has no engine, or does not reach the registry', async () => {
    const { hub, world, start, check, states } = await running('relayed');
    const outcome = async () => check()?.then(() => [...states(), ...world.asked.splice(0)]);
    start('n1', { info: {} });
    expect(await outcome()).toEqual(['current', 'n1', 'n2']);
    world.engines = ['n2'];
    expect(await outcome()).toEqual(['current', 'n2']);
    world.engines = ['n1', 'n2'];
    start('n1', { mayPull: false });
    expect(await outcome()).toEqual(['current', 'n2']);
    start('n2', { mayPull: false });
    hub.requests.length = 0;
    expect([await outcome(), hub.requests]).toEqual([['unchecked no-machine'], []]);
  });

  it('stops asking a registry that is down, and forgets the images of removed tasks', async () => {
    const { world, state, run, first, deploy, check, states } = await running('down');
    const down = `127.0.0.1:${await freePort()}`;
    await check();
    run(remove('web'));
    for (const name of 'abcde') deploy(name, `${down}/${name}`, [pin(`${down}/${name}`, 'one', first)]);
    world.asked.length = 0;
    await check();
    expect([world.asked.length, states()]).toEqual([4, Array(5).fill('unchecked unreachable')]);
    expect(imageChecks.all(state).size).toBe(5);
    run(remove('a'));
    expect(referencedImages(state, [])).not.toContain(`${down}/a:latest`);
  });

  it('follows a schedule on whichever machine is master, and says when that keeps failing', async () => {
    const { hub, world, state, call, n1, n2, states } = await running('scheduled');
    const after = async (ms: number): Promise<number> => {
      world.wall += ms;
      hub.requests.length = 0;
      for (const machine of [n1, n2, n1, n2]) await machine.checkIfDue(signal);
      return hub.requests.length;
    };
    expect(await call('PUT', '/schedule', { cron: '* * * * *', timezone: 'UTC' })).toContain('once an hour');
    await call('PUT', '/schedule', { cron: '0 * * * *', timezone: 'UTC' });
    expect([await after(0), await after(HOUR), states()]).toEqual([0, 3, ['current']]);
    world.leader = 'nobody';
    expect([await after(5 * HOUR), scheduleProblem(state, world.wall)]).toEqual([
      0,
      expect.stringContaining('overdue'),
    ]);
    world.leader = 'n2';
    expect(await after(0)).toBe(3);
    hub.override = (_, response) => response.writeHead(403).end();
    await after(HOUR);
    expect(scheduleProblem(state, world.wall)).toBeUndefined();
    await after(HOUR);
    expect(scheduleProblem(state, world.wall)).toContain('keeps failing for web: access denied');
    await call('DELETE', '/schedule');
    expect([await after(HOUR), scheduleProblem(state, world.wall)]).toEqual([0, undefined]);
  });

  it("checks only a limited token's stacks", async () => {
    const { hub, first, deploy, call, states } = await running('scoped');
    deploy('wiki', `${hub.address}/wiki`, [pin(`${hub.address}/wiki`, 'one', first)], 'wiki');
    const body = {};
    LIMITED_ROUTES['POST /v1/images/updates']?.check?.({ stacks: ['shop'] } as never, { body } as never);
    await call('POST', '', body);
    expect([states(), hub.requests.join().includes('wiki')]).toEqual([['current', 'unchecked not-asked'], false]);
  });

  describe("the engine's settings", () => {
    async function ask(host: string, info: EngineInfo, certsDir: string, login: ClusterLogin = () => LOGIN) {
      const reference = `${host}/settings:1`;
      const question = { reference, pins: [pin(reference, 'one', await push('settings:1', 'one'))] };
      return compareWithRegistry(question, await registryEndpoints(host, info, certsDir), { login, wall: 0 }, signal);
    }
    async function trustedHub(host: string) {
      const [certsDir, { chain, key }] = [scratch(), selfSigned(`IP:${host}`)];
      const hub = await mockHub(registry, { cert: chain, key }, host);
      mkdirSync(join(certsDir, hub.address));
      writeFileSync(join(certsDir, hub.address, 'ca.crt'), chain);
      return { hub, certsDir };
    }

    it('sends no login without a verified certificate, unless the registry is insecure', async () => {
      const { hub, certsDir } = await trustedHub('127.0.0.1');
      expect(await ask(hub.address, {}, scratch())).toMatchObject({ detail: expect.stringContaining('SELF_SIGNED') });
      expect(hub.requests).toEqual([]);
      expect(await ask(hub.address, {}, certsDir)).toHaveProperty('digest');
      const named = { RegistryConfig: { IndexConfigs: { [hub.address]: { Secure: false } } } };
      expect(await ask(hub.address, named, scratch())).toHaveProperty('digest');

      const plain = await mockHub(registry);
      hub.realm = plain.realm;
      expect(await ask(hub.address, {}, certsDir)).toMatchObject({ detail: expect.stringContaining('without HTTPS') });
      expect(await ask(plain.address, {}, certsDir)).toMatchObject({ reason: 'unreachable' });
      expect(plain.requests).toEqual([]);
    });

    it('does not log in where a redirect leads', async () => {
      const [hub, other] = [await mockHub(registry), await mockHub(registry)];
      hub.override = ({ url }, response) =>
        response.writeHead(307, { location: `http://${other.address}${url}` }).end();
      expect(await ask(hub.address, INSECURE, scratch())).toMatchObject({ reason: 'denied' });
      expect(other.logins).toEqual({ registry: [], tokens: [], blobs: [] });
    });

    it('uses an identity token of docker login', async () => {
      const [hub, dir] = [await mockHub(registry), scratch()];
      writeFileSync(
        join(dir, 'config.json'),
        JSON.stringify({ auths: { [hub.address]: { identitytoken: 'refresh' } } }),
      );
      const outcome = await withEnvironment({ DOCKER_CONFIG: dir }, () =>
        ask(hub.address, INSECURE, dir, () => undefined),
      );
      expect([outcome, hub.logins.tokens]).toEqual([expect.objectContaining({ different: [] }), ['refresh']]);
    });

    it('goes through the proxy', async () => {
      const { hub, certsDir } = await trustedHub('127.0.0.2');
      const tunnels: string[] = [];
      const proxy = createServer().on('connect', ({ url = '' }, client) => {
        tunnels.push(url);
        const server = connect(Number(url.split(':')[1]), '127.0.0.2', () => client.write('HTTP/1.1 200 OK\r\n\r\n'));
        client
          .on('error', () => server.destroy())
          .pipe(server.on('error', () => client.destroy()))
          .pipe(client);
      });
      await once(proxy.listen(0, '127.0.0.1'), 'listening');
      onTestFinished(() => void proxy.close());
      const HttpsProxy = `http://127.0.0.1:${(proxy.address() as AddressInfo).port}`;
      const outcome = await withEnvironment({ HTTPS_PROXY: '' }, () => ask(hub.address, { HttpsProxy }, certsDir));
      expect([outcome, tunnels.length]).toEqual([expect.objectContaining({ different: [] }), 3]);
    });

    it("asks Docker Hub's mirrors first, without its login", async () => {
      const [broken, mirror] = [await listen((_, response) => response.writeHead(404).end()), await mockHub(registry)];
      const info = { RegistryConfig: { Mirrors: [`http://${broken}/`, `http://${mirror.address}/`] } };
      const endpoints = await registryEndpoints('docker.io', info, scratch());
      // Taken out, so that no outcome of this test contacts it.
      expect(endpoints.pop()).toMatchObject({ url: 'https://registry-1.docker.io', isInsecure: false });
      const first = await push('library/redis:7', 'one');
      const question = { reference: 'redis:7', pins: [pin('redis:7', 'one', first)] };
      const outcome = await compareWithRegistry(question, endpoints, { login: () => LOGIN, wall: 0 }, signal);
      expect([outcome, mirror.logins.tokens]).toEqual([expect.objectContaining({ digest: first.digest }), []]);
    });
  });
});
