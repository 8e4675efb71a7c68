import { realpathSync, rmSync, statSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { setTimeout as delay } from 'node:timers/promises';
import { writeText } from '#adapters/host/sysfs.ts';
import { trimHeap, trimHeapWhenQuiet } from '#adapters/host/trim-heap.ts';
import { readProcStat } from '#adapters/process/proc-fs.ts';
import {
  isRunning,
  killNamed,
  nameProcess,
  type ProcessName,
  readProcessFile,
  writeProcessFile,
} from '#adapters/process/process-file.ts';
import { Channel } from './channel.ts';
import { type AgentCalls, type ServerCalls, controlSocket, serverPidFile } from './control.ts';
import { abortConnections, waitsInReclaim } from './deadlock.ts';
import { becomeIoFlusher, isIoFlusher } from './libc.ts';
import { VolumeServer } from './volume-server.ts';
import { Writeback } from './writeback.ts';

// The volume server's program: `volume-server.js DATA-DIR BUILD`. See ../README.md.

const TICK_MS = 1000;
/**
 * A flush that has waited this long while the agent was silent is aborted. Its task has lost its lease by then, and the agent itself
 * may be waiting for the volume, where no signal reaches it.
 */
const ABANDONED_MS = 30_000;
/** A killed server that still waits in memory reclaim after this time is deadlocked. */
const DEADLOCK_MS = 5000;
/** With nothing to serve, it exits after this time. */
const IDLE_MS = 60_000;
/** Memory is released in the first quiet tick after this much CPU time, and again once the connections have shrunk their buffers. */
const RELEASE = { afterMs: 500, quietMs: 20, againMs: 15_000 };

// The threads of libuv and V8 exist already, and writes wait for them too. Only a new start gives them the flag.
if (!isIoFlusher() && becomeIoFlusher())
  process.execve?.(process.execPath, [process.execPath, ...process.execArgv, ...process.argv.slice(1)], process.env);

const dataDir = realpathSync(process.argv[2] ?? '');
const socketPath = controlSocket(process.argv[2] ?? '');
let agent: { readonly socket: Socket; readonly channel: Channel<AgentCalls> } | undefined;
const firstConnection = Promise.withResolvers<void>();
let heardAt = performance.now();
let busyAt = performance.now();
let reported = '';
const writeback = new Writeback();
const cpuMs = { atTick: 0, atRelease: 0 };
let releaseAgainAt = Number.POSITIVE_INFINITY;

async function endProcess(name: ProcessName | undefined): Promise<void> {
  if (name === undefined || !killNamed(name)) return;
  const watch = setInterval(async () => {
    if (!waitsInReclaim(name.pid)) return;
    const error = await abortConnections(dataDir).catch(String);
    const message = 'the volume server deadlocked at a memory limit, so its volumes are aborted; see task-org doctor';
    void calls.log({ level: 'error', fields: { error }, message });
  }, DEADLOCK_MS);
  while (isRunning(name) && readProcStat(name.pid)?.state !== 'Z') await delay(5);
  clearInterval(watch);
}

const callAgent =
  <Method extends keyof AgentCalls>(method: Method) =>
  (request: Parameters<AgentCalls[Method]>[0]) =>
    (agent?.channel.call(method, request) ?? Promise.reject(new Error('the agent is not running'))) as ReturnType<
      AgentCalls[Method]
    >;
const calls: AgentCalls = {
  report: callAgent('report'),
  propose: callAgent('propose'),
  offer: callAgent('offer'),
  // What goes wrong during the start is logged once the agent has connected.
  log: (entry) => firstConnection.promise.then(() => callAgent('log')(entry)).catch(() => {}),
};
const server = new VolumeServer(dataDir, calls, report);

const hello: ServerCalls['hello'] = async () => ({
  build: process.argv[3] ?? '',
  pid: process.pid,
  mounts: server.views(),
});

const prefetch: ServerCalls['prefetch'] = (request) => {
  writeback.expectMount(performance.now());
  return server.calls.prefetch(request);
};

function report(): void {
  const dirs = server.mounts().flatMap(({ phase, dir }) => (phase === 'mounted' ? [dir] : []));
  writeback.update(dirs, performance.now());
  const mounts = server.views();
  // The periodic writeback flushes idle volumes too, which is no news.
  const text = JSON.stringify(mounts, (key, value) => (key === 'flushes' ? undefined : value));
  if (text === reported) return;
  reported = text;
  calls.report({ mounts }).then(
    () => (heardAt = performance.now()),
    () => {},
  );
}

/** Bulk writes leave about 50 MB of buffers that are garbage, or free in the C heap. */
function releaseMemory(now: number): void {
  const { user, system } = process.cpuUsage();
  const usedMs = (user + system) / 1000;
  const hasWorked = usedMs - cpuMs.atRelease > RELEASE.afterMs;
  if (usedMs - cpuMs.atTick < RELEASE.quietMs && (hasWorked || now > releaseAgainAt)) {
    globalThis.gc?.();
    // Buffers are freed on another thread.
    setTimeout(trimHeap, TICK_MS / 4);
    cpuMs.atRelease = usedMs;
    releaseAgainAt = hasWorked ? now + RELEASE.againMs : Number.POSITIVE_INFINITY;
  }
  cpuMs.atTick = usedMs;
}

function tick(): void {
  const now = performance.now();
  releaseMemory(now);
  for (const volume of server.mounts()) {
    void volume.maintain();
    if (volume.stalledMs() > ABANDONED_MS && now - heardAt > ABANDONED_MS) void volume.abort();
  }
  report();
  if (!server.isIdle()) busyAt = now;
  if (now - busyAt > IDLE_MS) process.exit(0);
}

// Only one server may have a copy open.
await endProcess(readProcessFile(serverPidFile(dataDir)));
try {
  writeProcessFile(serverPidFile(dataDir), nameProcess(process.pid));
} catch (error) {
  // The disk is full, and the mounts must be served nevertheless.
  void calls.log({ level: 'warn', fields: { error: String(error) }, message: 'the volume server has no pid file' });
}
if (!isIoFlusher()) {
  const message = 'without CAP_SYS_RESOURCE, volumes can hang when memory runs out; see task-org doctor';
  void calls.log({ level: 'warn', fields: {}, message });
}
writeText('/proc/self/oom_score_adj', '-1000');
trimHeapWhenQuiet();
await server.adoptMounts();
const umask = process.umask(0o077);
rmSync(socketPath, { force: true });
createServer((socket) => {
  agent?.socket.destroy();
  agent = { socket, channel: new Channel(socket, { ...server.calls, hello, prefetch }) };
  firstConnection.resolve();
  reported = '';
  report();
}).listen(socketPath, () => {
  process.umask(umask);
  const inode = (): number | undefined => statSync(socketPath, { throwIfNoEntry: false })?.ino;
  const own = inode();
  setInterval(() => {
    if (inode() === own) tick();
    // The data directory has been removed.
    else void Promise.all(server.mounts().map((volume) => volume.abort())).finally(() => process.exit(0));
  }, TICK_MS);
});
