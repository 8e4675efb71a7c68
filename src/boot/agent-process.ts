import { type ChildProcess, spawn } from 'node:child_process';
import { join } from 'node:path';
import { backoffMs } from '#model/backoff.ts';
import { EXIT_CONFIGURATION } from '#model/boot-protocol.ts';
import type { Log } from '#ports/log.ts';
import type { BootOptions } from './options.ts';
import { isRunnable } from '#adapters/process/proc-fs.ts';
import { nameProcess, writeProcessFile } from '#adapters/process/process-file.ts';

export const FIRST_RESTART_MS = 100;
export const LONGEST_RESTART_MS = 5_000;
/** An agent that ran this long is healthy: its next death counts as the first. */
export const HEALTHY_AFTER_MS = 30_000;

export interface AgentProcessDependencies {
  readonly options: BootOptions;
  readonly pidFile: string;
  readonly onMessage: (message: unknown) => void;
  /** The agent will not be restarted: the supervisor exits with this code. */
  readonly onFinished: (code: number) => void;
  readonly log: Log;
}

/** Restarts without delay. Only for an agent that had sent a message: it was probably killed, and is not broken. */
export const QUICK_RESTARTS = 5;

/**
 * The supervisor's child process, the agent. Restarts it when it dies, after 100 ms, doubling up to 5 s. The first
 * QUICK_RESTARTS restarts of a working agent are immediate, because its leases (4 s) are running out.
 */
export class AgentProcess {
  readonly #deps: AgentProcessDependencies;
  #child: ChildProcess | undefined;
  #delayedRestarts = 0;
  #startedAt = 0;
  #hasSentMessage = false;
  #hasStarted = false;
  #quickRestarts = 0;
  #timer: NodeJS.Timeout | undefined;
  #stopping = false;
  #shuttingDown = false;
  #finished = false;
  starts = 0;

  constructor(deps: AgentProcessDependencies) {
    this.#deps = deps;
  }

  /** Whether the running agent has sent a message yet. */
  get spoke(): boolean {
    return this.up && this.#hasSentMessage;
  }

  /** Whether the agent has yet to finish its start, and runs or waits for a core. */
  get isBusyStarting(): boolean {
    return !this.#hasStarted && this.#child?.pid !== undefined && isRunnable(this.#child.pid);
  }

  markStarted(): void {
    this.#hasStarted = true;
  }

  get up(): boolean {
    return this.#child?.pid !== undefined && this.#child.exitCode === null && this.#child.signalCode === null;
  }

  start(): void {
    // Stopped while the supervisor was still starting.
    if (this.#finished) return;
    const { options, log } = this.#deps;
    this.starts++;
    this.#startedAt = performance.now();
    this.#hasSentMessage = false;
    this.#hasStarted = false;
    // In its own session, the agent gets a Ctrl-C only once, through the supervisor.
    const child = spawn(process.execPath, [...options.agentNodeArgs, options.agentPath, ...options.agentArgs], {
      stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
      detached: true,
      // Without V8's compile cache, a start takes a quarter more CPU time. With the default four pool threads, writes
      // that wait for a replicated volume could starve the log write that would release them. Without the arena limit,
      // glibc would keep freed memory for each of these threads.
      env: {
        MALLOC_ARENA_MAX: '2',
        NODE_COMPILE_CACHE: join(options.dataDir, 'run', 'compiled'),
        UV_THREADPOOL_SIZE: '24',
        ...process.env,
      },
    });
    this.#child = child;
    let ended = false;
    const end = (code: number | null, signal: NodeJS.Signals | null): void => {
      if (ended) return;
      ended = true;
      this.#ended(child, code, signal);
    };
    child.on('error', (error) => {
      log.error({ error: error.message }, 'the agent could not be started');
      if (child.pid === undefined) end(1, null);
    });
    child.on('exit', end);
    child.on('message', (message) => {
      if (child !== this.#child) return;
      this.#hasSentMessage = true;
      this.#deps.onMessage(message);
    });
    if (child.pid === undefined) return;
    try {
      writeProcessFile(this.#deps.pidFile, nameProcess(child.pid));
    } catch (error) {
      log.warn({ error: String(error) }, 'the pid file of the agent could not be written');
    }
    log.info({ agentPid: child.pid, start: this.starts }, 'agent started');
  }

  send(message: object): void {
    if (this.#child?.connected === true) this.#child.send(message, () => undefined);
  }

  #ended(child: ChildProcess, code: number | null, signal: NodeJS.Signals | null): void {
    if (child !== this.#child || this.#finished) return;
    const { log } = this.#deps;
    const upMs = Math.round(performance.now() - this.#startedAt);
    if (code === 0 || code === EXIT_CONFIGURATION || this.#stopping) {
      this.#finished = true;
      clearTimeout(this.#timer);
      log.info({ code, signal, upMs }, 'agent ended; it is not started again');
      this.#deps.onFinished(this.#stopping && signal !== null ? 0 : (code ?? 1));
      return;
    }
    if (upMs >= HEALTHY_AFTER_MS) {
      this.#delayedRestarts = 0;
      this.#quickRestarts = 0;
    }
    const quick = this.#hasSentMessage && this.#quickRestarts < QUICK_RESTARTS;
    if (quick) this.#quickRestarts += 1;
    const restartInMs = quick ? 0 : backoffMs(FIRST_RESTART_MS, LONGEST_RESTART_MS, this.#delayedRestarts++);
    log.warn({ code, signal, upMs, restartInMs }, 'agent died; it is started again');
    this.#timer = setTimeout(() => this.start(), restartInMs);
  }

  /** Kills a hung agent, which is then restarted as after any crash. */
  kill(): void {
    this.#child?.kill('SIGKILL');
  }

  /** Forwards a stop signal (SIGUSR2: shutdown). Sends SIGKILL after the grace period, or on a second request. */
  stop(signal: NodeJS.Signals): void {
    // A shutdown may take minutes. Asking for it again, or the machine's own SIGTERM meanwhile, must not cut it short.
    if (this.#shuttingDown && signal !== 'SIGINT') return;
    this.#shuttingDown = signal === 'SIGUSR2';
    const again = this.#stopping && !this.#shuttingDown;
    this.#stopping = true;
    clearTimeout(this.#timer);
    if (!this.up) {
      if (this.#finished) return;
      this.#finished = true;
      this.#deps.onFinished(0);
      return;
    }
    this.#child?.kill(again ? 'SIGKILL' : signal);
    if (!again) this.#timer = setTimeout(() => this.#child?.kill('SIGKILL'), this.#deps.options.stopGraceMs);
  }
}
