import { pipe } from 'it-pipe';
import { TaskOrgError } from '../../../model/errors.ts';
import type { NodeId } from '../../../model/ids.ts';
import { checker } from '../../../model/record-schemas.ts';
import type { ByteStream, Transport } from '../../../ports/transport.ts';
import { encodeFrame, readFrames } from '../frames.ts';
import { Message } from '../model/messages.ts';
import { connect, METHODS, preciseNow } from './cluster.ts';

// One outgoing stream per peer carries the messages of all chains. Nothing is acknowledged: a broken stream is reported, and the
// packets' entries send them again.

const MAX_QUEUED_BYTES = 128 * 1024 * 1024;
/** What a message counts for besides its body. */
const MESSAGE_BYTES = 2048;
const BATCH_BYTES = 60_000;
const IDLE_MS = 60_000;
const checkMessage = checker(Message);

export interface StreamEvents {
  onMessage(from: NodeId, message: Message, body: Uint8Array): void;
  /** `entries`: the machines whose packets it carried. */
  onBroken(peer: NodeId, entries: ReadonlySet<NodeId>): void;
}

interface Outgoing {
  readonly queue: { readonly message: Message; readonly body: Uint8Array }[];
  readonly entries: Set<NodeId>;
  readonly abort: AbortController;
  queuedBytes: number;
  isUsed: boolean;
  wake: (() => void) | undefined;
}

/** Sets the `sent` time of the handler that has just finished. */
function stamped(message: Message): Message {
  if (message.kind !== 'work' && message.kind !== 'result') return message;
  const last = message.spans.at(-1);
  return last ? { ...message, spans: message.spans.with(-1, { ...last, sent: preciseNow() }) } : message;
}

export class PeerStreams {
  readonly #transport: Transport;
  readonly #events: StreamEvents;
  readonly #outgoing = new Map<NodeId, Outgoing>();

  constructor(transport: Transport, events: StreamEvents) {
    this.#transport = transport;
    this.#events = events;
  }

  /** False if too much is queued for that peer. A message to this peer is delivered after the caller returns. */
  send(to: NodeId, message: Message, body: Uint8Array): boolean {
    if (to === this.#transport.self) {
      queueMicrotask(() => this.#events.onMessage(to, stamped(message), body));
      return true;
    }
    const out = this.#outgoing.get(to) ?? this.#open(to);
    // Messages without a body have more room, so that a refusal can still be reported.
    if (out.queuedBytes > (body.length > 0 ? 1 : 2) * MAX_QUEUED_BYTES) return false;
    out.queue.push({ message, body });
    out.queuedBytes += body.length + MESSAGE_BYTES;
    out.isUsed = true;
    if (message.kind !== 'link-lost') out.entries.add(message.kind === 'work' ? message.entry : to);
    out.wake?.();
    return true;
  }

  async serve(from: NodeId, stream: ByteStream): Promise<void> {
    try {
      for await (const { header, body } of readFrames(stream.source)) {
        if (!checkMessage(header).ok) {
          this.#transport.blame(from);
          throw new TaskOrgError('invalid_input', 'malformed chain message');
        }
        this.#events.onMessage(from, header as Message, body);
      }
    } catch (error) {
      this.#events.onBroken(from, new Set([this.#transport.self]));
      throw error;
    }
  }

  /** Without a peer: all streams. */
  close(peer?: NodeId): void {
    for (const [to, out] of this.#outgoing) if (to === (peer ?? to)) out.abort.abort();
  }

  #open(to: NodeId): Outgoing {
    const abort = new AbortController();
    const out: Outgoing = { queue: [], entries: new Set(), abort, queuedBytes: 0, isUsed: true, wake: undefined };
    this.#outgoing.set(to, out);
    const forget = (): void => {
      clearInterval(idle);
      if (this.#outgoing.get(to) === out) this.#outgoing.delete(to);
      out.wake?.();
    };
    const idle = setInterval(() => {
      if (!out.isUsed && out.queue.length === 0) forget();
      out.isUsed = false;
    }, IDLE_MS).unref();
    abort.signal.addEventListener('abort', () => {
      forget();
      this.#events.onBroken(to, out.entries);
    });
    this.#run(to, out).catch(() => abort.abort());
    return out;
  }

  async #run(to: NodeId, out: Outgoing): Promise<void> {
    await connect(this.#transport, to);
    const stream = await this.#transport.openStream(to, METHODS.packets, new Uint8Array(0), out.abort.signal);
    const write = pipe(this.#batches(to, out), async (batches) => {
      for await (const batch of batches) await stream.write(batch);
      await stream.end();
    });
    // The other end never writes: reading only notices a broken stream early.
    await Promise.all([write, stream.source[Symbol.asyncIterator]().next()]);
  }

  async *#batches(to: NodeId, out: Outgoing): AsyncGenerator<Uint8Array> {
    while (this.#outgoing.get(to) === out) {
      const frames: Uint8Array[] = [];
      for (let bytes = 0; bytes < BATCH_BYTES && out.queue.length > 0; ) {
        const { message, body } = out.queue.shift() as Outgoing['queue'][number];
        out.queuedBytes -= body.length + MESSAGE_BYTES;
        bytes += body.length + MESSAGE_BYTES;
        frames.push(encodeFrame(stamped(message), body));
      }
      if (frames.length > 0) yield frames.length === 1 ? (frames[0] as Uint8Array) : Buffer.concat(frames);
      else
        await new Promise<void>((resolve) => {
          out.wake = resolve;
        });
    }
  }
}
