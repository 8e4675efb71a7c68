import { once } from 'node:events';
import { rmSync, statSync } from 'node:fs';
import { createServer, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { handOver, hasSuccessor, takeOver, tellPredecessor } from './handover.ts';

/** How long a replaced helper serves its open connections. */
const DRAIN_MS = 3_600_000;
const HANDOVER_RETRY_MS = 60_000;

/** What a HelperLink adds to each request. */
export interface Envelope {
  readonly id: number;
  /** The agent's release. */
  readonly version?: string;
  /** Starts the helper of that release. */
  readonly command?: readonly string[];
}

interface Handlers<Request, Status> {
  /** One call at a time. The first call in a successor gets the predecessor's last status. */
  apply(request: Request, inherited?: Status): Promise<void>;
  onDisconnect?(): void;
  /** Aborts the connections that a replaced helper still has when it must exit. */
  abort?(): Promise<unknown>;
}

/**
 * A helper's end of a HelperLink, for a program with the arguments `SOCKET RELEASE`. The newest connection is the agent. A helper that
 * has been replaced exits once nothing keeps its event loop running, so its timers must be unreferenced.
 */
export class AgentConnection<Request extends Envelope, Status extends object> {
  readonly #socketPath = process.argv[2] ?? '';
  readonly #handlers: Handlers<Request, Status>;
  readonly #server = createServer((socket) => this.#accept(socket));
  #agent: Socket | undefined;
  #inode: number | undefined;
  #status: Status | undefined;
  #queue = Promise.resolve();
  #retryAt = 0;

  constructor(handlers: Handlers<Request, Status>) {
    this.#handlers = handlers;
  }

  /** Makes this process's files private. */
  async listen(): Promise<void> {
    process.umask(0o077);
    await takeOver<{ request: Request; status: Status }>(({ request, status }) =>
      this.#handlers.apply(request, status),
    );
    rmSync(this.#socketPath, { force: true });
    await once(this.#server.listen(this.#socketPath), 'listening');
    this.#inode = statSync(this.#socketPath).ino;
    tellPredecessor({ isServing: true });
  }

  /** Dropped while no agent is connected. */
  send(status: Status): void {
    this.#status = status;
    this.#agent?.write(`${JSON.stringify(status)}\n`);
  }

  /** Directly, or through a successor. */
  isConnected(): boolean {
    return hasSuccessor() || this.#agent?.destroyed === false;
  }

  /** The socket was removed with the data directory, or a helper other than a successor has taken it over. */
  isReplaced(): boolean {
    if (hasSuccessor() || this.#inode === undefined) return false;
    return statSync(this.#socketPath, { throwIfNoEntry: false })?.ino !== this.#inode;
  }

  #accept(socket: Socket): void {
    this.#agent?.destroy();
    this.#agent = socket.on('error', () => {}).on('close', () => this.#handlers.onDisconnect?.());
    this.#retryAt = 0;
    createInterface({ input: socket })
      .on('line', (line) => {
        try {
          this.#onRequest(JSON.parse(line) as Request);
        } catch {
          // The agent died in the middle of a line.
        }
      })
      .on('error', () => {});
  }

  #onRequest(request: Request): void {
    const { version, command } = request;
    const isOutdated = version !== undefined && version !== process.argv[3];
    tellPredecessor({ request });
    this.#queue = this.#queue.then(async () => {
      await this.#handlers.apply(request);
      if (isOutdated && command && !hasSuccessor() && performance.now() >= this.#retryAt)
        void this.#replace(command, request);
    });
  }

  async #replace(command: readonly string[], request: Request): Promise<void> {
    try {
      const child = await handOver(command, { request, status: this.#status }, (next) =>
        this.#onRequest(next as Request),
      );
      const exit = (): void => void Promise.resolve(this.#handlers.abort?.()).finally(() => process.exit(0));
      // Without the successor, this process would not learn that a replica has moved.
      child.once('disconnect', exit);
      setTimeout(exit, DRAIN_MS).unref();
      // Closing the server, as a normal exit does too, would remove the successor's socket file.
      process.once('beforeExit', exit);
      this.#server.unref();
      this.#agent?.destroy();
    } catch (error) {
      this.#retryAt = performance.now() + HANDOVER_RETRY_MS;
      this.#agent?.write(`${JSON.stringify({ ...this.#status, handoverError: String(error) })}\n`);
    }
  }
}
