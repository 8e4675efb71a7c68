import {
  type ClientHttp2Session,
  type ClientHttp2Stream,
  connect,
  constants,
  type OutgoingHttpHeaders,
} from 'node:http2';
import { setTimeout as delay } from 'node:timers/promises';
import { RcloneFailure } from './failures.ts';
import { type Launch, type LogEntry, type RcloneProcess, startRclone } from './process.ts';

export const MAX_READ_BYTES = 1 << 30;
const WINDOW_BYTES = 8 << 20;
const FRAME_BYTES = 1 << 20;
/** rclone logs a failure before it answers, but through another pipe. */
const LOG_WAIT_MS = 2_000;
const LOG_POLL_MS = 2;
const LISTING = { ':method': 'GET', accept: 'application/vnd.x.restic.rest.v2' };
const REQUEST_FAILED = /^(?:\w+ request (?:\w+ )?error|list failed|Didn't finish writing GET request[^:]*): (.*)/is;

export interface Request {
  readonly method: 'GET' | 'HEAD' | 'POST' | 'DELETE' | 'LIST';
  readonly name: string;
  readonly headers?: OutgoingHttpHeaders;
  readonly body?: readonly Uint8Array[];
}

interface Response {
  readonly status: number;
  readonly sizeBytes: number;
  /** Empty if there are more than `MAX_READ_BYTES`. */
  readonly data: Uint8Array;
}

/** One `rclone serve restic --stdio`: HTTP/2 over its standard input and output. It exits when they close. */
export class RcloneServer {
  readonly #process: RcloneProcess;
  readonly #session: ClientHttp2Session;
  /** The requests under way, each with the last failure that rclone has logged for its object. */
  readonly #pending = new Set<{ readonly name: string; reason?: string }>();
  readonly #stall: NodeJS.Timeout;
  #endReason: string | undefined;

  constructor(launch: Launch, root: string, stallMs: number) {
    // Only the debug log tells a missing object from a failed request.
    const args = ['serve', 'restic', '--stdio', '--cache-objects=false', '-vv', root];
    // HTTP/2 on one socket runs in native code. Over two pipes it takes several times the CPU.
    const redirect = ['-c', 'exec "$0" "$@" <&4 >&4', launch.program];
    this.#process = startRclone({ ...launch, program: '/bin/sh' }, [...redirect, ...args], (entry) =>
      this.#onLog(entry),
    );
    this.#session = connect('http://rclone', {
      createConnection: () => this.#process.socket,
      settings: { initialWindowSize: WINDOW_BYTES, maxFrameSize: FRAME_BYTES },
      maxSessionMemory: 256,
    });
    this.#session.on('connect', () => this.#session.setLocalWindowSize(WINDOW_BYTES));
    this.#session.on('error', () => {});
    this.#session.on('close', () => this.#process.socket.destroy());
    this.#stall = setTimeout(() => {
      if (this.#pending.size > 0)
        void this.stop(`timeout: nothing was transferred for ${Math.round(stallMs / 1_000)} s`);
    }, stallMs).unref();
    void this.#process.ended.then(({ error }) => this.stop(error));
  }

  get hasEnded(): boolean {
    // A response that is shorter than it announced can end the whole session.
    return this.#session.closed || this.#session.destroyed;
  }

  /** Requests under way fail with `reason`. */
  async stop(reason: string): Promise<void> {
    this.#endReason ??= reason;
    clearTimeout(this.#stall);
    this.#process.child.kill('SIGKILL');
    this.#session.destroy();
    // A process that waits for a dead network mount may not end even now.
    await Promise.race([this.#process.ended, delay(LOG_WAIT_MS, undefined, { ref: false })]);
  }

  /** Throws RcloneFailure. */
  async request(request: Request, signal: AbortSignal): Promise<Response> {
    const pending: { readonly name: string; reason?: string } = { name: request.name };
    if (this.#pending.size === 0) this.#stall.refresh();
    this.#pending.add(pending);
    try {
      const response = await this.#exchange(request, signal).catch(() => undefined);
      if (response !== undefined && response.status < 300) return response;
      for (let waitedMs = 0; waitedMs < LOG_WAIT_MS; waitedMs += LOG_POLL_MS) {
        signal.throwIfAborted();
        const reason = pending.reason ?? this.#endReason;
        if (reason !== undefined) throw new RcloneFailure(reason);
        await delay(LOG_POLL_MS);
      }
      // It may still be at work on the object, and remove what the next attempt writes.
      const reason = response ? `rclone answered ${response.status} without a reason` : 'unexpected EOF';
      await this.stop(reason);
      throw new RcloneFailure(reason);
    } finally {
      this.#pending.delete(pending);
    }
  }

  #exchange({ method, name, headers, body }: Request, signal: AbortSignal): Promise<Response> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const stream = this.#session.request(
        method === 'LIST'
          ? { ...LISTING, ':path': `/${name}/` }
          : { ':method': method, ':path': `/${name}`, ...headers },
        { endStream: body === undefined, signal },
      );
      let response: Response | undefined;
      let receivedBytes = 0;
      // A long listing does not announce its length.
      const listing: Buffer[] = [];
      stream.on('response', ({ ':status': status = 0, 'content-length': length }) => {
        const sizeBytes = Math.max(0, Number(length ?? 0));
        const hasData = method === 'GET' && status < 300 && sizeBytes <= MAX_READ_BYTES;
        response = { status, sizeBytes, data: Buffer.allocUnsafeSlow(hasData ? sizeBytes : 0) };
        if (hasData || (method === 'LIST' && status < 300)) return;
        resolve(response);
        stream.close(constants.NGHTTP2_CANCEL);
      });
      stream.on('data', (chunk: Buffer) => {
        if (response !== undefined && receivedBytes < response.data.length) chunk.copy(response.data, receivedBytes);
        receivedBytes += chunk.length;
        if (method === 'LIST') listing.push(chunk);
        this.#stall.refresh();
      });
      stream.on('end', () => {
        if (response !== undefined && method === 'LIST') resolve({ ...response, data: Buffer.concat(listing) });
        else if (response?.sizeBytes === receivedBytes) resolve(response);
      });
      stream.on('error', reject);
      stream.on('close', () => reject(new Error('closed')));
      if (body !== undefined) void this.#send(stream, body);
    });
  }

  /** In batches, so that a slow upload is seen to make progress. */
  async #send(stream: ClientHttp2Stream, parts: readonly Uint8Array[]): Promise<void> {
    for (const part of parts)
      for (let at = 0; at < part.length && stream.writable; at += FRAME_BYTES) {
        const written = new Promise((resolve) => stream.write(part.subarray(at, at + FRAME_BYTES), resolve));
        if (stream.writableLength < FRAME_BYTES) continue;
        await written;
        this.#stall.refresh();
      }
    stream.end();
  }

  #onLog({ object, msg }: LogEntry): void {
    const reason = REQUEST_FAILED.exec(msg)?.[1];
    if (reason !== undefined) for (const pending of this.#pending) if (pending.name === object) pending.reason = reason;
  }
}
