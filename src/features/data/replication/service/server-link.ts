import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { statSync } from 'node:fs';
import { readdir } from 'node:fs/promises';
import { connect, type Socket } from 'node:net';
import { dirname } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { RELEASE } from '#adapters/host/own-release.ts';
import { TaskOrgError } from '#model/errors.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { VolumeStatus } from '#model/volume-status.ts';
import type { TakeConnection } from '#ports/fast-route.ts';
import type { Log } from '#ports/log.ts';
import { Channel } from '../server/channel.ts';
import { type AgentCalls, controlSocket, type MountView, mountsDir, type ServerCalls } from '../server/control.ts';

const POLL_MS = 10;
/** A server that does not answer for this long is replaced. Its thread may wait for a slow disk. */
const ANSWER_MS = 15_000;
/** The timeout of a start doubles whenever it is missed, so that a slow machine gets a server in the end. */
const START_MS = { first: 30_000, longest: 240_000 };
const WATCHDOG_MS = 3000;
const STALL_MS = 1000;
const RESTART_PAUSE_MS = 500;
/** An outdated server goes on serving until this agent has reached the cluster and finished starting, or at most the longer time. */
const REPLACE_MS = { afterReady: 1000, latest: 10_000 };
/** The threads of a parallel collection spin while one of them waits for a core, which stopped commits for 5 ms each time. */
const NODE_FLAGS = ['--max-semi-space-size=4', '--no-parallel-scavenge', '--expose-gc'];
const PROGRAM = fileURLToPath(
  new URL(import.meta.url.endsWith('.ts') ? '../server/main.ts' : './volume-server.js', import.meta.url),
);

/** The agent's end of the control socket. It starts the volume server on demand, and replaces one that dies, hangs or is outdated. */
export class ServerLink {
  /** As last reported. */
  mounts: readonly MountView[] = [];
  /** The last attempt to start the server has failed. */
  hasFailed = false;
  /** Answers the server's calls. */
  handlers: Pick<AgentCalls, 'propose' | 'offer'> & { onChange(): void; explain(status: VolumeStatus): VolumeStatus } =
    {
      propose: async () => {},
      offer: () => Promise.reject(new Error('the peer is starting')),
      onChange: () => {},
      explain: (status) => status,
    };
  readonly #dataDir: string;
  readonly #log: Log;
  #build: string | undefined;
  #connected: { readonly socket: Socket; readonly channel: Channel<ServerCalls> } | undefined;
  #starting: Promise<Channel<ServerCalls>> | undefined;
  /** The last server that did not start in time. It may still be loading. */
  #overdue: ChildProcess | undefined;
  #startMs = START_MS.first;
  /** When the watchdog asked the question that is still open. */
  #askedAt: number | undefined;
  #isClosed = false;
  /** Set while an outdated server still runs, and `mounts` is what its successor will find. */
  #replacement: PromiseWithResolvers<void> | undefined;

  constructor(dataDir: string, log: Log) {
    this.#dataDir = dataDir;
    this.#log = log;
  }

  /** False while `mounts` may be out of date. */
  get isSettled(): boolean {
    return this.#starting === undefined && (this.#connected !== undefined || this.mounts.length === 0);
  }

  /** A server that hangs or is being restarted serves no write, whatever it reported last. */
  statuses(): VolumeStatus[] {
    if (this.#replacement !== undefined) return [];
    const silentMs = Math.round(performance.now() - (this.#askedAt ?? Number.POSITIVE_INFINITY));
    const silence = silentMs >= STALL_MS && { stalledMs: silentMs, error: 'its volume server does not answer' };
    return this.mounts.map(({ status }) => ({ ...this.handlers.explain(status), ...silence }));
  }

  /** Takes over a running server, or starts one if an earlier one may have left mounts. */
  async adopt(): Promise<void> {
    const hasMounts = (await readdir(mountsDir(this.#dataDir)).catch(() => [])).length > 0;
    const found = await this.#connect(2000);
    if (typeof found === 'object') {
      // Writes pause from the replacement until the new server has terms and connections, which it gets from this agent.
      this.mounts = found.mounts.map((mount) => ({ ...mount, phase: 'orphaned' }));
      this.#replacement = Promise.withResolvers();
      setTimeout(this.#replacement.resolve, REPLACE_MS.latest).unref();
      void this.#keepRunning(1);
    } else if (found === 'silent' || (found === 'absent' && hasMounts)) await this.#keepRunning(1);
  }

  /** Call when the agent's records are current. */
  agentIsReady(): void {
    if (this.#replacement !== undefined) setTimeout(this.#replacement.resolve, REPLACE_MS.afterReady).unref();
  }

  async call<Method extends keyof ServerCalls>(
    method: Method,
    request: Parameters<ServerCalls[Method]>[0],
  ): Promise<Awaited<ReturnType<ServerCalls[Method]>>> {
    const channel = this.#connected?.channel ?? (await this.#ensure());
    return (await channel.call(method, request)) as Awaited<ReturnType<ServerCalls[Method]>>;
  }

  /** A call whose answer nobody waits for. A failure is logged. */
  send<Method extends 'close' | 'update'>(method: Method, request: Parameters<ServerCalls[Method]>[0]): void {
    this.call(method, request).catch((error: unknown) => {
      if (!this.#isClosed) this.#log.warn({ method, error: String(error) }, 'a call to the volume server failed');
    });
  }

  readonly take: TakeConnection = (handover) => this.call('take', handover);

  /** The server keeps running. */
  close(): void {
    this.#isClosed = true;
    this.#replacement?.resolve();
    this.#connected?.socket.destroy();
  }

  #ensure(): Promise<Channel<ServerCalls>> {
    this.#starting ??= this.#start().finally(() => {
      if (this.#replacement !== undefined && this.#connected === undefined) this.mounts = [];
      this.#starting = this.#replacement = undefined;
      this.hasFailed = this.#connected === undefined && !this.#isClosed;
      this.handlers.onChange();
    });
    return this.#starting;
  }

  #ownBuild(): string {
    // With the path, because the server starts further programs from its directory, which may be deleted once the peer has left it.
    this.#build ??= `${RELEASE} ${dirname(PROGRAM)} ${statSync(PROGRAM).mtimeMs}`;
    return this.#build;
  }

  /** The new server ends the old one. */
  async #start(): Promise<Channel<ServerCalls>> {
    if (this.#replacement !== undefined) await this.#replacement.promise;
    if (this.#isClosed) throw new TaskOrgError('busy', 'the peer is shutting down', { retryable: true });
    const args = [...NODE_FLAGS, PROGRAM, this.#dataDir, this.#ownBuild()];
    const env = { ...process.env, UV_THREADPOOL_SIZE: '64' };
    // The new server cannot find one that has not written its pid file yet, and both would run.
    this.#overdue?.kill('SIGKILL');
    const child = spawn(process.execPath, args, { detached: true, stdio: ['ignore', 'ignore', 'pipe'], env });
    let errors = '';
    (child.stderr as Socket).unref().on('data', (data) => (errors = `${errors}${data}`.slice(0, 2000)));
    child.on('error', () => {}).unref();
    child.on('close', (code) => code && this.#log.error({ code, errors }, 'the volume server has failed'));
    const began = performance.now();
    const isLate = (): boolean => performance.now() - began > this.#startMs;
    for (; !this.#isClosed; await delay(POLL_MS)) {
      // At first, the socket may be that of a hanging predecessor. A server that is slow to start is also slow to answer.
      await this.#connect(200 + Math.round((performance.now() - began) / 4), child.pid);
      if (this.#connected !== undefined) return this.#connected.channel;
      if (child.exitCode !== null || child.signalCode !== null || isLate()) break;
    }
    if (isLate()) this.#startMs = Math.min(2 * this.#startMs, START_MS.longest);
    this.#overdue = child;
    throw new TaskOrgError('runtime_failed', 'the volume server did not start', {
      retryable: true,
      hint: "see the peer's log",
    });
  }

  /** Returns the answer of a server that is not the wanted one. */
  async #connect(
    timeoutMs: number,
    pid?: number,
  ): Promise<'connected' | 'silent' | 'absent' | { mounts: readonly MountView[] }> {
    const socket = connect(controlSocket(this.#dataDir)).on('error', () => {});
    if (!(await once(socket, 'connect').catch(() => false))) return 'absent';
    let isOwn = false;
    const onReport = (mounts: readonly MountView[]): void => {
      this.mounts = mounts;
      this.handlers.onChange();
    };
    const calls: AgentCalls = {
      report: async ({ mounts }) => void (isOwn && onReport(mounts)),
      propose: (request) => this.handlers.propose(request),
      offer: (request) => this.handlers.offer(request),
      log: async ({ level, fields, message }) => this.#log[level]({ ...fields }, message),
    };
    const channel = new Channel<ServerCalls>(socket, calls);
    const hello = (ms: number) =>
      unlessAborted(channel.call('hello', {}), AbortSignal.timeout(ms)).catch(() => undefined);
    const first = await hello(timeoutMs);
    isOwn = first?.build === this.#ownBuild() && (pid ?? first.pid) === first.pid;
    // Asked again, because a report may have followed the first answer.
    const answer = isOwn ? await hello(ANSWER_MS) : undefined;
    if (answer === undefined || socket.destroyed) {
      socket.destroy();
      return first === undefined || isOwn ? 'silent' : first;
    }
    this.#askedAt = undefined;
    const watchdog = setInterval(async () => {
      if (this.#askedAt !== undefined) return;
      this.#askedAt = performance.now();
      if ((await hello(ANSWER_MS)) === undefined) socket.destroy();
      else this.#askedAt = undefined;
    }, WATCHDOG_MS).unref();
    this.#connected = { socket, channel };
    socket.once('close', () => {
      clearInterval(watchdog);
      this.#connected = undefined;
      this.#askedAt ??= performance.now();
      if (this.#isClosed || this.mounts.length === 0) return;
      this.#log.warn({}, 'the volume server is not running; restarting it');
      void this.#keepRunning(Number.POSITIVE_INFINITY);
    });
    onReport(answer.mounts);
    return 'connected';
  }

  async #keepRunning(attempts: number): Promise<void> {
    try {
      if (this.#connected === undefined) await this.#ensure();
    } catch (error) {
      if (this.#isClosed) return;
      this.#log.error({ error: String(error) }, 'the volume server did not start');
      if (attempts > 1) setTimeout(() => void this.#keepRunning(attempts - 1), RESTART_PAUSE_MS).unref();
    }
  }
}
