import { createHash, randomBytes } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { cpSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { Agent, createServer as createHttpServer, type IncomingMessage, request } from 'node:http';
import { connect, createServer, type Server, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';
import { pathToFileURL } from 'node:url';
import dnsPacket from 'dns-packet';
import { beforeEach, expect, it, onTestFinished, vi } from 'vitest';
import { readProcStat } from '#adapters/process/proc-fs.ts';
import { buildZone } from '#features/network/dns/core.ts';
import type { SidecarConfig, SidecarRequest, SidecarStatus } from '#features/network/sidecar/model.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { HelperLink } from '#services/helper-link.ts';
import { listen } from '#services/listeners.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { LONG_TIMEOUTS_OPTION } from '#test/fixtures/long-timeouts.ts';

const HOST = '127.0.0.1';
const DIST = join(import.meta.dirname, '../../../../dist');
const NXDOMAIN = 3;
const WAIT = { interval: 20 };
const machine = { name: 'node1', addresses: ['192.0.2.1'] };

let dir: string;
let config: SidecarConfig;
let ports: { tcp: number; http: number; dns: number };
let link: HelperLink<Omit<SidecarRequest, 'id'>, SidecarStatus> | undefined;
let logged: unknown[];

async function backend(server: Server): Promise<{ host: string; port: number }> {
  onTestFinished(() => void server.close());
  return { host: HOST, port: await listen(server, { host: HOST, port: 0 }, 1000) };
}

/** A DNS server that is slow enough for queries to be open at every moment. */
async function slowUpstream(): Promise<{ host: string; port: number }> {
  const socket = createSocket('udp4').on('message', (query, from) => {
    query.writeUInt16BE(0x8183, 2); // A response, NXDOMAIN.
    setTimeout(() => isOpen && socket.send(query, from.port, from.address), 30);
  });
  let isOpen = true;
  onTestFinished(() => {
    isOpen = false;
    socket.close();
  });
  await once(socket.bind(0, HOST), 'listening');
  return { host: HOST, port: socket.address().port };
}

beforeEach(async () => {
  // The sidecar's backends and its upstream run in this process, which may stall.
  vi.stubEnv('NODE_OPTIONS', LONG_TIMEOUTS_OPTION);
  dir = mkdtempSync(join(tmpdir(), 'toside-'));
  writeFileSync(join(dir, 'package.json'), '{"type":"module"}');
  logged = [];
  onTestFinished(() => {
    link?.close();
    // This also ends the sidecar.
    rmSync(dir, { recursive: true });
  });
  ports = { tcp: await freePort(), http: await freePort(), dns: await freePort() };
  const echo = await backend(createServer((socket) => socket.on('error', () => {}).pipe(socket)));
  const web = await backend(createHttpServer((incoming, response) => incoming.pipe(response)));
  const zone = buildZone({ domain: 'a.test', master: machine, machines: [machine], tasks: [], clients: [] });
  config = {
    dns: { zone, listen: [{ host: HOST, port: ports.dns }], upstreams: [await slowUpstream()], clusters: [] },
    proxy: [
      { task: 'echo', listen: { host: HOST, port: ports.tcp }, backends: [echo], draining: [] },
      { task: 'web', http: true, listen: { host: HOST, port: ports.http }, backends: [web], draining: [] },
    ],
  };
});

async function configure(next = config): Promise<SidecarStatus> {
  link?.send({ supervisorPid: process.pid, config: next });
  return (await link?.applied()) as SidecarStatus;
}

/** Stands for a restart of the peer. Returns the first answer, which a running sidecar gives before it is replaced. */
async function startAgent(release: string, programs = DIST, next = config): Promise<SidecarStatus> {
  link?.close();
  const program = pathToFileURL(join(programs, 'sidecar.js'));
  const log = { ...SILENT_LOG, error: (fields: object) => void logged.push(fields) };
  link = new HelperLink({ name: 'sidecar', program, release, socketPath: join(dir, 'net.sock') }, log);
  await link.connect();
  return configure(next);
}

/** Returns the pid of the sidecar that was replaced. */
async function switchTo(release: string): Promise<number> {
  const { pid } = await startAgent(release);
  await expect.poll(async () => (await link?.applied())?.pid, WAIT).not.toBe(pid);
  return pid;
}

const isRunning = (pid: number): boolean => (readProcStat(pid)?.state ?? 'Z') !== 'Z';

async function openEcho(): Promise<Socket> {
  const socket = connect(ports.tcp, HOST);
  onTestFinished(() => void socket.destroy());
  socket.write('x');
  await once(socket, 'data');
  return socket;
}

/** A POST, which neither the client nor the proxy repeats. */
async function post(agent: Agent | false): Promise<void> {
  const body = randomBytes(8).toString('hex');
  const [response] = await once(request({ host: HOST, port: ports.http, method: 'POST', agent }).end(body), 'response');
  expect(await text(response)).toBe(body);
}

/** The addresses, or the error code. Node's resolver would give up after a stall of this process. */
async function resolve(name: string): Promise<unknown> {
  const socket = createSocket('udp4');
  socket.send(dnsPacket.encode({ id: 7, questions: [{ name, type: 'A' }] }), ports.dns, HOST);
  const [reply] = await once(socket, 'message', { signal: AbortSignal.timeout(50_000) }).finally(() => socket.close());
  const { flags = 0, answers = [] } = dnsPacket.decode(reply);
  return flags & 0xf || answers.map((one) => 'data' in one && one.data);
}

/** Starts clients that never retry. The function that it returns stops them, and throws the first failure. */
async function startClients(): Promise<() => Promise<void>> {
  const [busy, idle] = [new Agent({ keepAlive: true }), new Agent({ keepAlive: true })];
  const stream = connect(ports.tcp, HOST);
  const upload = request({ host: HOST, port: ports.http, method: 'POST', agent: false });
  const sent = createHash('sha256');
  const sendMore = async (): Promise<void> => {
    const piece = randomBytes(2048).toString('hex');
    sent.update(piece);
    stream.write(piece);
    upload.write(piece);
    await delay(5);
  };
  const steps = [
    sendMore,
    async () => expect(await text(connect(ports.tcp, HOST).end('hello'))).toBe('hello'),
    () => post(false),
    () => post(busy),
    async () => expect(await resolve('node1.a.test')).toEqual(machine.addresses),
    async () => expect(await resolve('other.test')).toBe(NXDOMAIN),
  ];
  const echoed = [text(stream), once(upload, 'response').then(([response]) => text(response as IncomingMessage))];
  await Promise.all([post(idle), ...steps.map((step) => step())]);
  let isStopped = false;
  const loops = steps.map(async (step) => {
    while (!isStopped) await step();
  });
  const failures: unknown[] = [];
  for (const client of [...loops, ...echoed]) client.catch((error: unknown) => failures.push(error));
  return async () => {
    isStopped = true;
    await Promise.allSettled(loops);
    expect(failures).toEqual([]);
    expect(Object.keys(idle.freeSockets)).toHaveLength(1);
    // A connection ends with its first request after the handover. The busy one's last may have begun before that.
    await Promise.all([post(idle), post(busy)]);
    stream.end();
    upload.end();
    const digests = (await Promise.all(echoed)).map((all) => createHash('sha256').update(all).digest('hex'));
    expect(digests).toEqual(Array(2).fill(sent.digest('hex')));
  };
}

it('loses no request in an upgrade and a rollback, and the replaced processes exit after their last connection', async () => {
  const deleted = join(dir, 'dist');
  cpSync(DIST, deleted, { recursive: true, filter: (path) => path === DIST || path.endsWith('.js') });
  await startAgent('one', deleted, { ...config, proxy: [] });
  rmSync(deleted, { recursive: true });
  await configure();
  const stopClients = await startClients();
  const replaced = [await switchTo('two'), await switchTo('one')];
  expect(replaced.map(isRunning)).toEqual([true, true]);
  await stopClients();
  await expect.poll(() => replaced.filter(isRunning), WAIT).toEqual([]);
  const { pid } = await configure();
  expect(await startAgent('one')).toMatchObject({ pid, dns: [{ port: ports.dns }] });
  await post(false);
  expect(logged).toEqual([]);
});

it('keeps serving, and follows the new agent, if its successor does not start', async () => {
  const { pid } = await startAgent('one');
  const stopClients = await startClients();
  writeFileSync(join(dir, 'sidecar.js'), 'process.exit(3)');
  await startAgent('broken', dir);
  await expect.poll(() => logged, WAIT).toEqual([{ helper: 'sidecar', error: 'Error: ended with 3' }]);
  const added = { host: HOST, port: await freePort() };
  const status = await configure({ ...config, dns: { ...config.dns, listen: [...config.dns.listen, added] } });
  expect([status.pid, status.dns.at(-1)]).toEqual([pid, added]);
  expect(await switchTo('two')).toBe(pid);
  await stopClients();
});

it('resets a connection through a replaced sidecar when its replica has moved', async () => {
  await startAgent('one');
  const socket = await openEcho();
  const replaced = [await switchTo('two'), await switchTo('three')];
  const failed = once(socket, 'error');
  await configure({ ...config, proxy: config.proxy.map((route) => ({ ...route, backends: [] })) });
  expect(await failed).toMatchObject([{ code: 'ECONNRESET' }]);
  await expect.poll(() => replaced.filter(isRunning), WAIT).toEqual([]);
});

it('a replaced sidecar resets its connections and exits when its successor ends', async () => {
  await startAgent('one');
  const socket = await openEcho();
  const replaced = await switchTo('two');
  const failed = once(socket, 'error');
  process.kill((await configure()).pid, 'SIGKILL');
  link?.close();
  expect(await failed).toMatchObject([{ code: 'ECONNRESET' }]);
  await expect.poll(() => isRunning(replaced), WAIT).toBe(false);
});
