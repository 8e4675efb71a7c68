import { once } from 'node:events';
import { finished } from 'node:stream/promises';
import { setTimeout as delay } from 'node:timers/promises';
import type { TLSSocket } from 'node:tls';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import type { Log } from '#ports/log.ts';
import type { ByteStream, Transport } from '#ports/transport.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';
import { encodeFrame, type Frame, frameParts, frameReader, readFrames } from '../frames.ts';
import { Message, NO_BODY } from '../model/messages.ts';
import { connect, METHODS, preciseNow } from './cluster.ts';
import { connectDirect, DirectListener, Offer } from './direct-link.ts';

// One outgoing stream per peer carries the messages of all chains. Nothing is acknowledged: a broken stream is reported, and the
// packets' entries send them again. Where it can, a stream continues on a direct connection (see the README).

const MAX_QUEUED_BYTES = 128 * 1024 * 1024;
/** What a message counts for besides its body. */
const MESSAGE_BYTES = 2048;
const BATCH_BYTES = 60_000;
const IDLE_MS = 60_000;
const DIRECT_RETRY_MS = 60_000;
/** The payload of every stream. A peer of 0.8.0 makes no offer without it. */
const WANTS_OFFER = Uint8Array.of(1);
/** The header of a stream's last frame if the rest follows on the direct connection. */
const SWITCH = 'direct';
const checkMessage = checker(Message);
const checkOffer = checker(Offer);

interface Dependencies {
  readonly transport: Transport;
  readonly log: Log;
  readonly fast: Pick<FastConnections, 'connect' | 'expect'>;
}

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
  direct?: TLSSocket;
}

/** Sets the `sent` time of the handler that has just finished. */
function withSendTime(message: Message): Message {
  if (message.kind !== 'work' && message.kind !== 'result') return message;
  const last = message.spans.at(-1);
  return last ? { ...message, spans: message.spans.with(-1, { ...last, sent: preciseNow() }) } : message;
}

export class PeerStreams {
  readonly #transport: Transport;
  readonly #log: Log;
  readonly #fast: Dependencies['fast'];
  readonly #listener: DirectListener;
  readonly #events: StreamEvents;
  readonly #outgoing = new Map<NodeId, Outgoing>();
  /** Peers whose last direct connection went silent. */
  readonly #silent = new Set<NodeId>();

  constructor({ transport, log, fast }: Dependencies, events: StreamEvents) {
    this.#transport = transport;
    this.#log = log;
    this.#fast = fast;
    this.#listener = new DirectListener(fast);
    this.#events = events;
  }

  /** False if too much is queued for that peer. A message to this peer is delivered after the caller returns. */
  send(to: NodeId, message: Message, body: Uint8Array): boolean {
    if (to === this.#transport.self) {
      queueMicrotask(() => this.#events.onMessage(to, withSendTime(message), body));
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

  /** `signal` must abort when the stream ends or breaks. */
  async serve(from: NodeId, stream: ByteStream, signal: AbortSignal): Promise<void> {
    const deliver = ({ header, body }: Frame): void => {
      if (!checkMessage(header).ok) {
        this.#transport.blame(from);
        throw new TaskOrgError('invalid_input', 'malformed chain message');
      }
      this.#events.onMessage(from, header as Message, body);
    };
    try {
      const direct = await this.#listener.offer(signal);
      if (direct) await stream.write(encodeFrame(direct.offer, NO_BODY));
      for await (const frame of readFrames(stream.source))
        if (direct && frame.header === SWITCH) await receive(await direct.socket, deliver);
        else deliver(frame);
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
    const stream = await this.#transport.openStream(to, METHODS.packets, WANTS_OFFER, out.abort.signal);
    const ended = new AbortController();
    // Reading also notices a broken stream early.
    const read = async (): Promise<void> => {
      let isFirst = true;
      for await (const { header } of readFrames(stream.source)) {
        if (!isFirst || !checkOffer(header).ok) throw new TaskOrgError('invalid_input', 'malformed offer');
        isFirst = false;
        this.#connectDirect(to, out, header as Offer, ended.signal).catch(() => {});
      }
    };
    await Promise.all([this.#write(to, out, stream), read()]).finally(() => ended.abort());
  }

  /** Tries until it succeeds or `signal` aborts. */
  async #connectDirect(to: NodeId, out: Outgoing, offer: Offer, signal: AbortSignal): Promise<void> {
    const report = (error: string): void =>
      this.#log.info({ peer: to, port: offer.port, error }, 'no direct connection: packets take more CPU time');
    const onSilent = (): void => {
      report('the connection went silent; check the firewall');
      this.#silent.add(to);
      out.abort.abort();
    };
    if (this.#silent.delete(to)) await delay(DIRECT_RETRY_MS, undefined, { signal });
    for (let failures = 0; out.direct === undefined; failures++)
      try {
        const connection = await this.#fast.connect(to);
        if (connection === undefined) throw new TaskOrgError('unreachable', 'neither fast port can be reached');
        out.direct = await connectDirect(connection, offer, signal, onSilent);
      } catch (error) {
        signal.throwIfAborted();
        if (failures === 0) report(String(error));
        await delay(DIRECT_RETRY_MS, undefined, { signal });
      }
  }

  async #write(to: NodeId, out: Outgoing, stream: ByteStream): Promise<void> {
    const { signal } = out.abort;
    let socket: TLSSocket | undefined;
    while (this.#outgoing.get(to) === out) {
      if (out.queue.length === 0)
        await new Promise<void>((resolve) => {
          out.wake = resolve;
        });
      else if (socket) {
        socket.cork();
        for (const part of takeBatch(out)) socket.write(part);
        socket.uncork();
        if (socket.writableNeedDrain) await once(socket, 'drain', { signal });
      } else if (out.direct) {
        socket = out.direct;
        // Only we end it, and only after the stream is forgotten.
        finished(socket)
          .catch(() => {})
          .then(() => this.#outgoing.get(to) === out && out.abort.abort());
        await stream.write(encodeFrame(SWITCH, NO_BODY));
      } else await stream.write(Buffer.concat(takeBatch(out)));
    }
    socket?.end();
    await stream.end();
  }
}

function takeBatch(out: Outgoing): Uint8Array[] {
  const parts: Uint8Array[] = [];
  for (let bytes = 0; bytes < BATCH_BYTES && out.queue.length > 0;) {
    const { message, body } = out.queue.shift() as Outgoing['queue'][number];
    out.queuedBytes -= body.length + MESSAGE_BYTES;
    bytes += body.length + MESSAGE_BYTES;
    parts.push(...frameParts(withSendTime(message), body));
  }
  return parts;
}

/** Resolves when the sender has ended the connection. */
async function receive(socket: TLSSocket, deliver: (frame: Frame) => void): Promise<void> {
  const reader = frameReader(deliver);
  socket.on('data', (bytes: Buffer) => {
    try {
      reader.push(bytes);
    } catch (error) {
      socket.destroy(error as Error);
    }
  });
  await finished(socket, { writable: false });
  if (reader.pendingBytes > 0) throw new TaskOrgError('unreachable', 'the direct connection ended within a frame');
}
