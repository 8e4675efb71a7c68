import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { connect, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { TaskOrgError } from '../../model/errors.ts';
import { VERSION } from '../../model/version.ts';
import type { Log } from '../../ports/log.ts';
import type { SidecarConfig, SidecarRequest, SidecarStatus } from './model.ts';

const POLL_MS = 20;
const TIMEOUT_MS = 10_000;
const MIN_START_INTERVAL_MS = 1000;
const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? './main.ts' : './sidecar.js', import.meta.url);

/** The agent's end: starts the sidecar or adopts a running one, restarts it, and keeps its configuration current. */
export class SidecarLink {
  readonly #socketPath: string;
  readonly #log: Log;
  readonly #onStatus: (status: SidecarStatus) => void;
  #socket: Socket | undefined;
  #request: SidecarRequest | undefined;
  #status: SidecarStatus | undefined;
  #sent: SidecarRequest | undefined;
  #closed = false;

  constructor(socketPath: string, log: Log, onStatus: (status: SidecarStatus) => void = () => {}) {
    this.#socketPath = socketPath;
    this.#log = log;
    this.#onStatus = onStatus;
  }

  /** Connects to a running sidecar, without changing what it serves. False if there is none. */
  async connect(): Promise<boolean> {
    const socket = connect(this.#socketPath).on('error', () => {});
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

  configure(config: SidecarConfig, supervisorPid: number): void {
    const id = (this.#request?.id ?? 0) + 1;
    this.#request = { version: VERSION, id, supervisorPid, config };
    if (id === 1) void this.#keepRunning();
    this.#flush();
  }

  /** Waits until the configuration given so far is in effect. Throws timeout. */
  async applied(): Promise<SidecarStatus> {
    const id = this.#request?.id ?? 1;
    for (const deadline = performance.now() + TIMEOUT_MS; performance.now() < deadline; await delay(POLL_MS))
      if (this.#status && this.#status.id >= id) return this.#status;
    throw new TaskOrgError('timeout', 'the DNS server of this peer does not respond', {
      retryable: true,
      hint: "see the peer's log",
    });
  }

  /** The sidecar keeps running. */
  close(): void {
    this.#closed = true;
    this.#socket?.destroy();
  }

  #onLine(line: string): void {
    try {
      this.#status = JSON.parse(line) as SidecarStatus;
    } catch {
      return; // The sidecar died in the middle of a line.
    }
    this.#onStatus(this.#status);
  }

  /** A slow sidecar skips configurations instead of queueing them. */
  #flush(): void {
    if (!this.#socket || this.#socket.writableNeedDrain || this.#sent === this.#request) return;
    this.#sent = this.#request;
    this.#socket.write(`${JSON.stringify(this.#request)}\n`);
  }

  async #keepRunning(): Promise<void> {
    while (!this.#closed) {
      const earliestRetry = delay(MIN_START_INTERVAL_MS, undefined, { ref: false });
      if (!this.#socket && !(await this.connect()))
        await this.#start().catch((error: unknown) =>
          this.#log.error({ error: String(error) }, 'network sidecar did not start'),
        );
      const socket = this.#socket;
      if (socket) await new Promise((resolve) => socket.once('close', resolve));
      if (!this.#closed) this.#log.warn({}, 'network sidecar is not running; restarting it');
      await earliestRetry;
    }
  }

  async #start(): Promise<void> {
    const args = ['--max-semi-space-size=2', fileURLToPath(PROGRAM), this.#socketPath];
    // No inherited output: whoever reads the peer's would wait for the sidecar to exit, too.
    const child = spawn(process.execPath, args, { detached: true, stdio: 'ignore' });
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
