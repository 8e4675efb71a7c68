import { rmSync, statSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { readProcStat } from '../../adapters/process/proc-fs.ts';
import { VERSION } from '../../model/version.ts';
import { createListenerSet, endpointKey, statusOf } from '../../services/listeners.ts';
import { listenDns, Resolver } from '../dns/sidecar.ts';
import { listenOnRoute } from '../proxy/sidecar.ts';
import type { SidecarRequest, SidecarStatus } from './model.ts';

// The sidecar's program: `sidecar.js SOCKET`. See README.md.

const CHECK_MS = 200;
/** Containers run on while the whole peer is restarted, and still need their DNS server. */
const LINGER_MS = 60_000;
/** Set by `task-org service install`. A service that stops is usually being restarted. */
const IS_SERVICE = process.env.TASK_ORG_SERVICE === '1';
const FIRST_REQUEST_TIMEOUT_MS = 10_000;

const socketPath = process.argv[2] ?? '';
let agent: Socket | undefined;
let request: SidecarRequest | undefined;
let status: SidecarStatus | undefined;
let resolver: Resolver;
let queue = Promise.resolve();
let supervisedAt = performance.now();
const syncDns = createListenerSet(endpointKey, ({ listen }) => listenDns(listen, resolver));
const syncProxy = createListenerSet(endpointKey, listenOnRoute);

function reconcile(): void {
  queue = queue.then(async () => {
    if (request === undefined) return;
    const { id, config } = request;
    const dns = (await syncDns(config.dns.listen.map((listen) => ({ listen })))).map(statusOf);
    const next = { id, pid: process.pid, dns, proxy: (await syncProxy(config.proxy)).map(statusOf) };
    if (JSON.stringify(next) !== JSON.stringify(status)) agent?.write(`${JSON.stringify(next)}\n`);
    status = next;
  });
}

function onRequest(line: string): void {
  try {
    request = JSON.parse(line) as SidecarRequest;
  } catch {
    return; // The agent died in the middle of a line.
  }
  if (request.version !== VERSION) process.exit(0);
  if (resolver) resolver.configure(request.config.dns);
  else resolver = new Resolver(request.config.dns);
  status = undefined;
  reconcile();
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0) && readProcStat(pid)?.state !== 'Z';
  } catch {
    return false;
  }
}

function isOrphaned(): boolean {
  const now = performance.now();
  if (agent?.destroyed === false || (request && isRunning(request.supervisorPid))) supervisedAt = now;
  if (request === undefined) return now - supervisedAt > FIRST_REQUEST_TIMEOUT_MS;
  return now - supervisedAt > (IS_SERVICE || request.config.dns.zone.clients.length > 0 ? LINGER_MS : 0);
}

process.umask(0o077);
rmSync(socketPath, { force: true });
createServer((socket) => {
  agent?.destroy();
  agent = socket.on('error', () => {});
  createInterface({ input: socket })
    .on('line', onRequest)
    .on('error', () => {});
}).listen(socketPath, () => {
  const inode = (): number | undefined => statSync(socketPath, { throwIfNoEntry: false })?.ino;
  const own = inode();
  setInterval(() => {
    // Another inode: the data directory was removed, or a newer sidecar took over.
    if (isOrphaned() || inode() !== own) process.exit(0);
    if (status && [...status.dns, ...status.proxy].some(({ error }) => error)) reconcile();
  }, CHECK_MS);
});
