import { rmSync } from 'node:fs';
import { createServer, type Server, type Socket } from 'node:net';
import { createInterface } from 'node:readline';
import { setTimeout as delay } from 'node:timers/promises';
import { BLOCK_BYTES, type Change, contentOf, type Found, Ledger, type Problem } from './oracle.ts';

const WRITE_PAUSE_MS = 20;
const ERROR_PAUSE_MS = 250;
/** Written once, in the middle of an allocated file, so that no later write falls into the same 16 MiB of the volume. */
export const OLD = { file: 'old', firstBlock: 4096, blocks: 256, fileBlocks: 2 * 4096 + 256 };
const REWRITTEN_BLOCKS = 32;
const NEW_FILES = 24;
const BLOCKS_PER_FILE = 16;

/** Appends to new files, removes the oldest, and overwrites one file in place. */
function* changes(): Generator<Change, never> {
  let version = 0;
  for (let n = 0; ; n++) {
    if (n >= NEW_FILES) yield { type: 'remove', file: `new-${n - NEW_FILES}` };
    for (let block = 0; block < BLOCKS_PER_FILE; block++) {
      yield { type: 'write', file: `new-${n}`, block, version: ++version };
      const rewritten = ((n * BLOCKS_PER_FILE + block) / 4) % REWRITTEN_BLOCKS;
      if (block % 4 === 0) yield { type: 'write', file: 'rewritten', block: rewritten, version: ++version };
    }
  }
}

class Disconnected extends Error {}
type Ask = <T>(command: object) => Promise<T>;

/**
 * The only client of test/fixtures/block-store.mjs, each instance of which connects to it. It uses the newest, and reads all data
 * before it writes there.
 */
export class Client {
  readonly ledger = new Ledger();
  readonly problems: Problem[] = [];
  /** One line for each command, with its answer. */
  readonly history: string[] = [];
  /** Of the instance in use. */
  hostname: string | undefined;
  instances = 0;
  connectedAt = 0;
  acknowledged = 0;
  readings = 0;
  /** When the last reading began, and the last one without an error. */
  readAt = 0;
  readWholeAt = 0;
  /** Readings and changes that failed while `allowsErrors` was set. Any other is a problem. */
  allowedErrors = 0;
  allowsErrors = false;
  /** `requested` becomes `flushed` once the file system has nothing left to write. Nothing is written until it is `no` again. */
  pause: 'no' | 'requested' | 'flushed' = 'no';
  readonly #server: Server;
  readonly #changes = changes();
  #socket: Socket | undefined;
  #served: Promise<void> = Promise.resolve();
  #readAfter = 0;
  #isFilled = false;

  constructor(socketPath: string) {
    rmSync(socketPath, { force: true });
    this.#server = createServer((socket) => {
      this.#socket?.destroy();
      this.#socket = socket.on('error', () => {}); // `ask` reports the end
      this.#served = this.#served.then(() => this.#serve(socket));
    }).listen(socketPath);
  }

  /** `readAt` reaches the returned time when it is done. It is repeated until `readWholeAt` does too. */
  requestReading(): number {
    this.#readAfter = Date.now() + 1;
    return this.#readAfter;
  }

  async stop(): Promise<void> {
    this.#server.close();
    this.#socket?.destroy();
    await this.#served;
  }

  async #serve(socket: Socket): Promise<void> {
    if (socket.destroyed) return;
    const reader = createInterface({ input: socket }).on('error', () => {});
    socket.once('close', () => reader.close());
    const lines = reader[Symbol.asyncIterator]();
    const ask: Ask = async (command) => {
      socket.write(`${JSON.stringify(command)}\n`);
      const line = await lines.next().catch(() => undefined);
      if (line === undefined || line.done) throw new Disconnected();
      const { value, error } = JSON.parse(line.value);
      if (error !== undefined) throw new Error(error);
      return value;
    };
    this.instances++;
    this.connectedAt = Date.now();
    this.requestReading();
    while (!socket.destroyed && this.problems.length === 0)
      try {
        this.hostname ??= await ask<string>({ type: 'hostname' });
        await this.#step(ask);
        await delay(WRITE_PAUSE_MS);
      } catch (error) {
        // A process that is killed may leave half a line.
        if (error instanceof Disconnected || error instanceof SyntaxError) break;
        this.#onError((error as Error).message);
        await delay(ERROR_PAUSE_MS);
      }
    this.#note('disconnected');
    this.hostname = undefined;
  }

  async #step(ask: Ask): Promise<void> {
    if (!this.#isFilled) await this.#fill(ask);
    const isRetryDue = this.readWholeAt < this.#readAfter && Date.now() > this.readAt + 4 * ERROR_PAUSE_MS;
    if (this.readAt < this.#readAfter || isRetryDue) await this.#read(ask);
    else if (this.pause === 'no') await this.#change(ask);
    else if (this.pause === 'requested') {
      await ask({ type: 'sync' });
      this.pause = 'flushed';
    }
  }

  async #fill(ask: Ask): Promise<void> {
    const { file, firstBlock, blocks, fileBlocks } = OLD;
    const writes = Array.from({ length: blocks }, (_, i) => ({ file, block: firstBlock + i, version: 0 }));
    await ask({ type: 'allocate', file, bytes: fileBlocks * BLOCK_BYTES });
    await ask({
      type: 'write',
      file,
      block: firstBlock,
      data: Buffer.concat(writes.map(contentOf)).toString('base64'),
    });
    await ask({ type: 'sync' });
    for (const write of writes) this.ledger.acknowledge({ type: 'write', ...write });
    this.#isFilled = true;
  }

  async #change(ask: Ask): Promise<void> {
    const change = this.ledger.pending ?? this.#changes.next().value;
    this.ledger.pending = change;
    await ask(change.type === 'write' ? { ...change, data: contentOf(change).toString('base64') } : change);
    this.ledger.acknowledge(change);
    this.acknowledged++;
    this.#note(`acknowledged ${Object.values(change).join(' ')}`);
  }

  async #read(ask: Ask): Promise<void> {
    const startedAt = Date.now();
    const reading = await ask<Found[]>({ type: 'read' }).catch((error) => {
      if (!(error instanceof Disconnected)) this.readAt = startedAt;
      throw error;
    });
    const problems = this.ledger.compare(reading);
    for (const { kind, text } of problems) this.problems.push({ kind, text: `on ${this.hostname}, ${text}` });
    const errors = reading.filter(({ error }) => error !== undefined);
    this.#note(`read ${reading.length} blocks: ${problems.length} problems, ${errors.length} errors`);
    this.readings++;
    this.readAt = startedAt;
    if (errors.length === 0) this.readWholeAt = startedAt;
    else this.#onError(`${errors.length} reads failed, such as ${JSON.stringify(errors[0])}`);
  }

  #onError(text: string): void {
    this.#note(`error: ${text}`);
    if (this.allowsErrors) this.allowedErrors++;
    else
      this.problems.push({ kind: 'io-error', text: `on ${this.hostname}, with the good copy's machine on: ${text}` });
  }

  #note(text: string): void {
    this.history.push(`${new Date().toISOString()} ${this.hostname} ${text}`);
  }
}
