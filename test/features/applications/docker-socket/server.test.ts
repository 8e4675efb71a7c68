import { execFile } from 'node:child_process';
import { once } from 'node:events';
import { linkSync, mkdirSync, mkdtempSync, rmSync, statSync } from 'node:fs';
import { type IncomingMessage, request } from 'node:http';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { text } from 'node:stream/consumers';
import { promisify } from 'node:util';
import { afterEach, beforeEach, describe, expect, it, onTestFinished } from 'vitest';
import {
  VIEW_DIRECTORY,
  VIEW_LIMITS,
  type ViewConfig,
  type ViewContainer,
  type ViewStatus,
} from '#features/applications/docker-socket/model.ts';
import { ReaderSocket } from '#features/applications/docker-socket/server/reader-socket.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { HelperLink } from '#services/helper-link.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const container = (name: string, digit: number, networks: string[], more = {}): ViewContainer => ({
  id: `ab${digit}`.padEnd(64, '0'),
  taskId: name,
  name,
  image: 'shop:1',
  startedAt: 1_700_000_000_000 - digit,
  health: 'none',
  address: `10.200.0.${digit}`,
  networks: networks.map((network) => ({ name: network, aliases: [] })),
  labels: {},
  exposed: ['80/tcp'],
  ...more,
});
const web = container('web-1', 1, ['front', 'back'], { health: 'healthy', labels: { rule: 'a=b', on: '' } });
const api = container('api-1', 2, ['front'], { labels: { on: '' } });
const db = container('db-1', 3, ['back']);
const reader = { socket: 'proxy.sock', taskId: 'proxy', networks: ['front'] };

let dir: string;
let socketPath: string;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), 'toview-'));
  mkdirSync(join(dir, VIEW_DIRECTORY));
  socketPath = join(dir, VIEW_DIRECTORY, reader.socket);
});
afterEach(() => rmSync(dir, { recursive: true }));

async function open(path: string, method = 'GET', body?: string): Promise<IncomingMessage> {
  const [response] = await once(request({ socketPath, path, method, agent: false }).end(body), 'response');
  return response as IncomingMessage;
}
const get = async <T>(path: string): Promise<T> => JSON.parse(await text(await open(path))) as T;
const filtered = (path: string, filters: unknown): string =>
  `${path}?filters=${encodeURIComponent(JSON.stringify(filters))}`;
const names = async (path = '/v1.44/containers/json'): Promise<string[]> =>
  (await get<{ Names: string[] }[]>(path)).flatMap(({ Names }) => Names);

/** Each call of the result reads that many events. */
async function events(path: string): Promise<(count: number) => Promise<string[]>> {
  const lines = createInterface({ input: (await open(path)).on('error', () => {}) }).on('error', () => {});
  const iterator = lines[Symbol.asyncIterator]();
  return async (count) => {
    const read: string[] = [];
    while (read.length < count) {
      const { Action, Actor } = JSON.parse(String((await iterator.next()).value));
      read.push(`${Action} ${Actor.Attributes.name}`);
    }
    return read;
  };
}

describe("a reader's socket", () => {
  let server: ReaderSocket;
  const show = (...containers: ViewContainer[]): void => server.update(reader, { machine: 'one', containers });
  beforeEach(async () => {
    server = new ReaderSocket();
    show(web, api, db);
    await server.listen(socketPath);
  });
  afterEach(() => server.close());

  it("finds a container by its slot's host name, within the reader's networks", async () => {
    show({ ...web, hostname: 'c0ffee' }, api, { ...db, hostname: 'decade' });
    expect(await get('/containers/c0ffee/json')).toMatchObject({ Id: web.id, Config: { Hostname: 'c0ffee' } });
    expect(await names(filtered('/containers/json', { id: ['c0ffee', 'decade'] }))).toEqual(['/web-1']);
    expect((await open('/containers/decade/json')).statusCode).toBe(404);
  });

  it('shows only the containers and networks that the reader shares, to any user', async () => {
    expect(statSync(socketPath).mode & 0o777).toBe(0o666);
    expect(await names()).toEqual(['/web-1', '/api-1']);
    const details = await get('/containers/ab1/json');
    expect(details).toMatchObject({
      State: { Running: true, Health: { Status: 'healthy' } },
      Config: { Labels: web.labels, Env: [] },
      NetworkSettings: { Ports: { '80/tcp': null }, Networks: { front: { IPAddress: web.address } } },
    });
    expect(JSON.stringify([details, await get('/networks')])).not.toContain('back');
    expect(await get('/info')).toMatchObject({ Containers: 2 });
    for (const path of ['/containers/db-1/json', `/containers/${db.id}/json`, '/networks/back'])
      expect((await open(path)).statusCode).toBe(404);
  });

  it.each([
    [{ label: ['on', 'rule=a=b'] }, ['/web-1']],
    [{ label: { on: true } }, ['/web-1', '/api-1']],
    [{ label: ['constructor'] }, []],
    [{ name: ['^/api-1$', 'nothing'] }, ['/api-1']],
    [{ health: ['healthy'], status: ['running'] }, ['/web-1']],
    [{ status: ['exited'] }, []],
    [{ network: ['back'] }, []],
    [{ id: ['ab2'], ancestor: ['shop'], expose: ['80'] }, ['/api-1']],
  ])('filters by %j', async (filters, expected) => {
    expect(await names(filtered('/containers/json', filters))).toEqual(expected);
  });

  it.each([
    ['POST', '/v1.47/containers/web-1/stop', 403, 'read-only'],
    ['DELETE', '/containers/web-1', 403, 'read-only'],
    ['GET', '/containers/web-1/logs', 403, 'socketView: false'],
    ['GET', '/containers/web-1/archive?path=/', 403, 'read-only'],
    ['GET', '/images/json', 403, 'read-only'],
    ['GET', '/containers/ab/json', 400, 'multiple IDs'],
    ['GET', '/containers/%ff/json', 400, 'malformed'],
    ['GET', '/containers/json?filters=%7B', 400, 'expected JSON'],
    ['GET', filtered('/containers/json', { volume: ['a'] }), 400, 'this view supports'],
    ['GET', filtered('/containers/json', { name: ['(a+)+b'] }), 400, 'part of a name'],
    ['GET', filtered('/events', { type: [1] }), 400, 'expected JSON'],
    ['GET', '/events?since=yesterday', 400, 'since'],
  ])('refuses %s %s', async (method, path, status, message) => {
    const response = await open(path, method, method === 'POST' ? '{}' : undefined);
    expect(response.statusCode).toBe(status);
    expect(JSON.parse(await text(response))).toEqual({ message: expect.stringContaining(message) });
  });

  it('streams the changes of visible containers', async () => {
    const next = await events(filtered('/v1.47/events', { type: { container: true } }));
    show({ ...web, health: 'unhealthy' }, api);
    expect(await next(1)).toEqual(['health_status: unhealthy web-1']);
    show(container('web-1', 4, ['front'], { health: 'starting' }), api);
    expect(await next(4)).toEqual(['die web-1', 'stop web-1', 'destroy web-1', 'start web-1']);
    show(container('web-1', 4, ['front'], { health: 'healthy' }), { ...api, address: '10.200.0.9' });
    expect(await next(3)).toEqual(['die api-1', 'start api-1', 'health_status: healthy web-1']);
  });

  it('loses no change between a list and the stream that follows it', async () => {
    show(web, api, container('early-1', 5, ['front']));
    await names();
    show(web, api, container('early-1', 5, ['front']), container('late-1', 6, ['front']));
    expect(await (await events('/events'))(1)).toEqual(['start late-1']);
  });

  it('keeps a limited number of past events', async () => {
    for (let i = 0; i < VIEW_LIMITS.events; i++) show({ ...web, startedAt: i });
    const past = await text(await open(`/events?since=0&until=${Date.now() / 1000 + 0.01}`));
    expect(past.trim().split('\n')).toHaveLength(VIEW_LIMITS.events);
  });

  it('closes a stream that is not read', async () => {
    await open('/events').then((response) => response.on('error', () => {}));
    const labels = { large: 'x'.repeat(100_000) };
    for (let i = 0; i < 20; i++) show({ ...web, labels, startedAt: i });
    await expect.poll(() => server.isInUse).toBe(false);
  });

  it('limits the size of a request, queued requests, and connections', async () => {
    expect((await open(`/version?${'x'.repeat(VIEW_LIMITS.requestBytes)}`)).statusCode).toBe(431);
    const eager = connect(socketPath).on('error', () => {});
    eager.resume().write('GET /events HTTP/1.1\r\n\r\n'.repeat(2));
    await once(eager, 'close');
    await expect.poll(() => server.isInUse).toBe(false);
    for (let i = 0; i < VIEW_LIMITS.connections; i++) (await open('/events')).on('error', () => {});
    await expect(open('/_ping')).rejects.toThrow();
  });

  it.skipIf(lacks('program:docker'))("serves Docker's own client", async () => {
    const docker = async (...args: string[]): Promise<string> =>
      (await promisify(execFile)('docker', ['-H', `unix://${socketPath}`, ...args])).stdout;
    show(web);
    const [ps, inspect, past, networks, version, info] = await Promise.all([
      docker('ps', '-f', 'label=on'),
      docker('inspect', '-f', '{{.NetworkSettings.Networks.front.IPAddress}}', 'web-1'),
      docker('events', '--since', '1h', '--until', (Date.now() / 1000 + 0.01).toFixed(3), '-f', 'event=die'),
      docker('network', 'ls'),
      docker('version'),
      docker('info'),
    ]);
    expect(ps).toMatch(/ab1000000000 +shop:1 .*Up \d+ days \(healthy\) +80\/tcp +web-1/);
    expect(inspect).toBe(`${web.address}\n`);
    expect(past).toContain(`container die ${api.id}`);
    expect(networks).toMatch(/front +bridge/);
    expect(version).toContain('read-only view');
    expect(info).toContain('Running: 1');
    await expect(docker('stop', 'web-1')).rejects.toThrow("task-org's read-only view");
  });
});

it('the server keeps its sockets and streams from one agent to the next, and exits with its data directory', async () => {
  const program = new URL('../../../../dist/view-server.js', import.meta.url);
  const helper = { name: 'view server', program, release: 'one', socketPath: join(dir, 'view.sock') };
  async function agent(...containers: ViewContainer[]): Promise<string> {
    const link = new HelperLink<ViewConfig, ViewStatus>(helper, SILENT_LOG);
    onTestFinished(() => link.close());
    link.send({ machine: 'one', readers: [reader], containers });
    const { instance } = await link.applied();
    link.close();
    return instance;
  }
  const instance = await agent(web);
  const next = await events('/events');
  expect(await names()).toEqual(['/web-1']);
  expect(await agent(web, api)).toBe(instance);
  expect(await next(1)).toEqual(['start api-1']);
  rmSync(helper.socketPath);
  await expect.poll(() => names().catch(() => 'gone')).toBe('gone');
});

it('the server of another release takes over the same socket file, and open streams go on', async () => {
  const program = new URL('../../../../dist/view-server.js', import.meta.url);
  const controlPath = join(dir, 'view.sock');
  const config = { machine: 'one', readers: [reader], containers: [web] };
  async function agent(release: string): Promise<HelperLink<ViewConfig, ViewStatus>> {
    const link = new HelperLink<ViewConfig, ViewStatus>(
      { name: 'view server', program, release, socketPath: controlPath },
      SILENT_LOG,
    );
    onTestFinished(() => link.close());
    await link.connect();
    link.send(config);
    return link;
  }
  const first = await agent('one');
  const { instance } = await first.applied();
  first.close();
  // Like a bind mount, a hard link keeps the file that it was made with.
  const original = socketPath;
  socketPath = join(dir, 'mounted.sock');
  linkSync(original, socketPath);
  const next = await events('/events');
  const control = statSync(controlPath).ino;
  const second = await agent('two');
  while (statSync(controlPath, { throwIfNoEntry: false })?.ino === control) expect(await names()).toEqual(['/web-1']);
  second.send({ ...config, containers: [web, api] });
  expect(await next(1)).toEqual(['start api-1']);
  await expect.poll(() => names()).toEqual(['/web-1', '/api-1']);
  expect((await second.applied()).instance).toBe(instance);
  expect(statSync(original).ino).toBe(statSync(socketPath).ino);
});
