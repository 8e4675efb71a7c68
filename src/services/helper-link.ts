import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { pollUntil } from '#driver/retry.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Log } from '#ports/log.ts';
import type { Envelope } from './helper-process.ts';

// A helper is a process that outlives the agent. They exchange lines of JSON over a Unix socket; helper-process.ts is its end.

const POLL_MS = 20;
const TIMEOUT_MS = 10_000;
const MIN_START_INTERVAL_MS = 1000;

export interface Helper {
  /** For messages. */
  readonly name: string;
  /** Gets the socket's path and the release as its arguments. */
  readonly program: URL;
  /** A running helper of another release hands its sockets over to `program`. */
  readonly release: string;
  readonly socketPath: string;
}

/** The agent's end: starts the helper or adopts a running one, restarts it, and keeps its configuration current. */
export class HelperLink<Request extends object, Status extends { readonly id: number }> {
  readonly #helper: Helper;
  readonly #command: readonly [string, ...string[]];
  readonly #log: Log;
  readonly #onStatus: (status: Status) => void;
  #socket: Socket | undefined;
  #request: (Request & Envelope) | undefined;
  #status: Status | undefined;
  #sent: Request | undefined;
  #closed = false;

  constructor(helper: Helper, log: Log, onStatus: (status: Status) => void = () => {}) {
    this.#helper = helper;
    const { program, socketPath, release } = helper;
    this.#command = [process.execPath, '--max-semi-space-size=2', fileURLToPath(program), socketPath, release];
    this.#log = log;
    this.#onStatus = onStatus;
  }

  /** Connects to a running helper, without changing what it serves. False if there is none. */
  async connect(): Promise<boolean> {
    const socket = connect(this.#helper.socketPath).on('error', () => {});
    if (!(await once(socket, 'connect').catch(() => false))) return false;
    this.#socket = socket.on('drain', () => this.#flush());
    this.#sent = undefined;
    socket.once('close', () => {
      this.#socket = undefined;
      this.#status = undefined;
    });
    createInterface({ input: socket })
      .on('line', (line) => this.#onLine(line))
      .on('error', () => {});
    if (this.#closed) socket.destroy();
    else this.#flush();
    return true;
  }

  /** Replaces the configuration. The first call starts the helper. */
  send(request: Request): void {
    const id = (this.#request?.id ?? 0) + 1;
    this.#request = { ...request, id, version: this.#helper.release, command: this.#command };
    if (id === 1) void this.#keepRunning();
    this.#flush();
  }

  /** Waits until the configuration given so far is in effect. Throws timeout. */
  async applied(): Promise<Status> {
    const id = this.#request?.id ?? 1;
    const applied = () => this.#status && this.#status.id >= id && this.#status;
    const status = await pollUntil(applied, { everyMs: POLL_MS, timeoutMs: TIMEOUT_MS });
    if (status) return status;
    throw new TaskOrgError('timeout', `the ${this.#helper.name} of this peer does not respond`, {
      retryable: true,
      hint: "see the peer's log",
    });
  }

  /** The helper keeps running. */
  close(): void {
    this.#closed = true;
    this.#socket?.destroy();
  }

  #onLine(line: string): void {
    try {
      this.#status = JSON.parse(line) as Status;
    } catch {
      return; // The helper died in the middle of a line.
    }
    if ('handoverError' in this.#status)
      this.#log.error(
        { helper: this.#helper.name, error: this.#status.handoverError },
        'helper process of this release did not start; that of the previous release keeps serving',
      );
    this.#onStatus(this.#status);
  }

  /** A slow helper skips configurations instead of queueing them. */
  #flush(): void {
    if (!this.#socket || this.#socket.writableNeedDrain || this.#sent === this.#request) return;
    this.#sent = this.#request;
    this.#socket.write(`${JSON.stringify(this.#request)}\n`);
  }

  async #keepRunning(): Promise<void> {
    // An adopted process of another release disconnects once it is replaced.
    for (let isAdopted = this.#socket !== undefined; !this.#closed; isAdopted = false) {
      const earliestRetry = isAdopted ? undefined : delay(MIN_START_INTERVAL_MS, undefined, { ref: false });
      if (!this.#socket && !(await this.connect()))
        await this.#start().catch((error: unknown) =>
          this.#log.error({ helper: this.#helper.name, error: String(error) }, 'helper process did not start'),
        );
      const socket = this.#socket;
      if (socket) await new Promise((resolve) => socket.once('close', resolve));
      if (!this.#closed && !(await this.connect()))
        this.#log.warn({ helper: this.#helper.name }, 'helper process is not running; restarting it');
      await earliestRetry;
    }
  }

  async #start(): Promise<void> {
    const [node, ...args] = this.#command;
    // No inherited output: whoever reads the peer's would wait for the helper to exit, too.
    const child = spawn(node, args, { detached: true, stdio: 'ignore' });
    // A failed start is reported below, and a failed kill changes nothing.
    child.on('error', () => {}).unref();
    await once(child, 'spawn');
    const deadline = performance.now() + TIMEOUT_MS;
    while (!this.#closed && !(await this.connect())) {
      if (child.exitCode !== null || performance.now() > deadline) {
        child.kill('SIGKILL');
        throw new Error(child.exitCode === null ? 'timed out' : `exit code ${child.exitCode}`);
      }
      await delay(POLL_MS);
    }
  }
}
