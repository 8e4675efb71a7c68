import { once } from 'node:events';
import { assertNever, type NodeId } from '../../../model/ids.ts';
import { type Digest, type FromCopy, GEOMETRY, type ToCopy, type Write } from '../core/messages.ts';
import {
  PRIMARY_CONFIG,
  type PrimaryEffect,
  type PrimaryEvent,
  type PrimaryState,
  type Proposal,
} from '../core/primary-state.ts';
import { createPrimary, nextTick, stepPrimary } from '../core/primary.ts';
import { dial } from './connections.ts';
import type { Offer, OpenRequest } from './control.ts';
import { type CopyFiles, hashOf } from './copy-files.ts';
import { CopyRunner } from './copy-runner.ts';
import { FrameStream } from './frame-stream.ts';
import { decodeFromCopy, encodeToCopy } from './wire.ts';

declare const TEST_BUILD: boolean | undefined;
/** Lets the power-cut campaign show that it can fail. Released builds do not contain it. */
const ACKNOWLEDGES_EARLY =
  typeof TEST_BUILD !== 'undefined' && TEST_BUILD && process.env.TASKORG_TEST_VOLUME_DEFECT === 'early-ack';
const EARLY_ACK_DELAY_MS = 200;

export interface PrimaryHandlers {
  offer(node: NodeId): Promise<Offer>;
  propose(proposal: Proposal): void;
  /** `node` has the damaged copy. */
  onRepaired(node: NodeId, piece: number): void;
  onLinkDown(node: NodeId, error: string): void;
  /** A sync of its own disk has failed. No flush will complete any more. */
  onDiskFailed(): void;
}

interface Connection {
  readonly end: AbortController;
  stream: FrameStream | undefined;
  /** Of the pieces whose data has been requested. */
  readonly digests: Map<number, Digest>;
}

/** Runs the primary core of one term on this machine's copy, a timer and the connections to the other copies. */
export class PrimaryRunner {
  /** Why its own disk takes no writes. Empty if it does. */
  diskError = '';
  state!: PrimaryState;
  readonly #id: string;
  readonly #copy: CopyRunner;
  readonly #handlers: PrimaryHandlers;
  readonly #events: PrimaryEvent[] = [];
  readonly #answers = new Map<number, () => void>();
  readonly #connections = new Map<NodeId, Connection>();
  /** Reused while they work, so that a connection can be restored without the agents. */
  readonly #offers = new Map<NodeId, Offer>();
  readonly #greeted = Promise.withResolvers<void>();
  #requests = 0;
  #timer: { readonly at: number; readonly handle: NodeJS.Timeout } | undefined;
  #isClosed = false;
  #hasFailed = false;

  /** Owns the files. Nothing else may be called before `ready` has resolved. */
  constructor(files: CopyFiles, { id, term, self, record, plan }: OpenRequest, handlers: PrimaryHandlers) {
    this.#id = id;
    this.#handlers = handlers;
    this.#copy = new CopyRunner(files, {
      onReply: (message) => {
        if (message.type === 'flushed') this.post({ type: 'reply', node: self, message });
        if (message.type !== 'state') return;
        const init = {
          config: PRIMARY_CONFIG,
          self,
          term,
          record,
          plan,
          stamps: files.stamps,
          checkpoint: message.checkpoint,
        };
        this.state = createPrimary(init, performance.now());
        this.#greeted.resolve();
      },
      onWritten: () => {
        if (!this.#hasFailed) this.diskError = '';
        this.post({ type: 'written' });
      },
      onError: (error, isRetried) => {
        this.diskError = describeDiskError(error);
        this.#hasFailed ||= !isRetried;
        if (!isRetried) handlers.onDiskFailed();
        this.#greeted.reject(error);
      },
    });
    this.#copy.receive({ type: 'hello', term });
  }

  get ready(): Promise<void> {
    return this.#greeted.promise;
  }

  read(into: Buffer, offset: number): Promise<void> {
    return this.#isClosed ? Promise.reject(new Error('closed')) : this.#copy.track(this.#copy.files.read(into, offset));
  }

  write(write: Write, done: () => void): void {
    if (write.data === undefined) this.#discard(write.offset, write.offset + write.length, done);
    else this.post({ type: 'write', request: this.#request(done), write });
  }

  /** One extent at a time, skipping those that were never written: `fstrim` would otherwise mark the whole volume as changed. */
  #discard(from: number, to: number, done: () => void): void {
    const { extentBytes } = GEOMETRY;
    let extent = Math.floor(from / extentBytes);
    while (extent * extentBytes < to && !this.state.stamps.has(extent)) extent++;
    const [offset, end] = [Math.max(from, extent * extentBytes), Math.min(to, (extent + 1) * extentBytes)];
    if (offset >= end) done();
    else {
      const request = this.#request(() => this.#discard(end, to, done));
      this.post({ type: 'write', request, write: { offset, length: end - offset, data: undefined } });
    }
  }

  flush(done: () => void): void {
    this.post({ type: 'flush', request: this.#request(ACKNOWLEDGES_EARLY ? () => {} : done) });
    if (ACKNOWLEDGES_EARLY) done();
  }

  /** Never settles if the runner is closed first. No write may be in progress. */
  checkpoint(): Promise<void> {
    return new Promise((resolve) => this.post({ type: 'checkpoint', request: this.#request(resolve) }));
  }

  /** Resolves when the files are closed. */
  close(): Promise<void> {
    this.#isClosed = true;
    clearTimeout(this.#timer?.handle);
    for (const { end } of this.#connections.values()) end.abort();
    return this.#copy.close();
  }

  #request(done: () => void): number {
    this.#answers.set(++this.#requests, done);
    return this.#requests;
  }

  post(event: PrimaryEvent): void {
    if (this.#isClosed || this.#events.push(event) > 1) return;
    let now = 0;
    for (let next = this.#events[0]; next !== undefined; next = this.#events[0]) {
      now = performance.now();
      for (const effect of stepPrimary(this.state, next, now)) if (!this.#isClosed) this.#run(effect);
      this.#events.shift();
    }
    this.#arm(nextTick(this.state, now), now);
  }

  /** A timer that is too early is left alone, because deadlines move with every flush. */
  #arm(at: number, now: number): void {
    if (this.#isClosed || at >= (this.#timer?.at ?? Number.POSITIVE_INFINITY)) return;
    clearTimeout(this.#timer?.handle);
    // Replies that arrived while this process was not running are read first.
    const tick = (): void =>
      void setImmediate(() => {
        this.#timer = undefined;
        this.post({ type: 'tick' });
      });
    this.#timer = { at, handle: setTimeout(tick, Math.ceil(at - now)) };
  }

  #run(effect: PrimaryEffect): void {
    switch (effect.type) {
      case 'send':
        if (effect.node === this.state.local.node) this.#copy.receive(effect.message);
        else this.#send(effect.node, effect.message);
        break;
      case 'send-piece':
        this.#sendPiece(effect);
        break;
      case 'connect':
        void this.#connect(effect.node);
        break;
      case 'disconnect':
        this.#drop(effect.node, effect.error);
        break;
      case 'propose':
        this.#handlers.propose(effect.proposal);
        break;
      case 'answer': {
        const done = this.#answers.get(effect.request);
        this.#answers.delete(effect.request);
        done?.();
        break;
      }
      default:
        assertNever(effect, 'primary effect');
    }
  }

  #send(node: NodeId, message: ToCopy): void {
    const stream = this.#connections.get(node)?.stream;
    if (stream === undefined) return;
    const frame = encodeToCopy(message);
    if (ACKNOWLEDGES_EARLY) setTimeout(() => stream.send(frame), EARLY_ACK_DELAY_MS);
    else stream.send(frame, message.type === 'write');
  }

  #sendPiece({ node, piece, period }: Extract<PrimaryEffect, { type: 'send-piece' }>): void {
    // A resync's pieces have no period.
    if (period > 0) this.#handlers.onRepaired(node, piece);
    try {
      this.#send(node, { type: 'write', period, ...this.#copy.files.pieceAsWrite(piece) });
    } catch (error) {
      this.#fail(node, `the primary cannot read its own copy: ${(error as Error).message}`);
    }
  }

  #drop(node: NodeId, error: string): void {
    const connection = this.#connections.get(node);
    this.#connections.delete(node);
    connection?.end.abort();
    if (connection?.stream !== undefined) this.#handlers.onLinkDown(node, error);
  }

  #fail(node: NodeId, error: string): void {
    this.#drop(node, error);
    this.post({ type: 'disconnected', node, error: error.slice(0, 400) });
  }

  async #connect(node: NodeId): Promise<void> {
    const connection: Connection = { end: new AbortController(), stream: undefined, digests: new Map() };
    const { signal } = connection.end;
    this.#connections.set(node, connection);
    let error = 'it closed the connection';
    try {
      const known = this.#offers.get(node);
      this.#offers.delete(node);
      const offer = known ?? (await this.#handlers.offer(node));
      signal.throwIfAborted();
      const socket = await dial(offer, this.#id, signal);
      signal.throwIfAborted();
      connection.stream = new FrameStream(socket, (body) => {
        const message = decodeFromCopy(body);
        // After a failure the agent on the other side is asked again, and tells why.
        if (known === undefined && message.type === 'flushed') this.#offers.set(node, offer);
        this.#onReply(node, connection, message);
        return true;
      });
      this.post({ type: 'connected', node });
      if (!socket.destroyed) await once(socket, 'close');
    } catch (cause) {
      error = (cause as Error).message;
    }
    if (!signal.aborted) this.#fail(node, error);
  }

  #onReply(node: NodeId, { digests }: Connection, message: FromCopy): void {
    const { files } = this.#copy;
    if (message.type === 'digest') {
      const ours = files.digest(message.piece);
      if (ours.isDamaged && ours.hash !== message.hash) digests.set(message.piece, message);
      this.post({ type: 'compared', node, piece: message.piece, ours, theirs: message });
    } else if (message.type === 'data') {
      const { piece, data } = message;
      const theirs = { hash: hashOf(data), isDamaged: digests.get(piece)?.isDamaged ?? false };
      digests.delete(piece);
      const hasHealed = files.heal(piece, data);
      if (hasHealed) this.#handlers.onRepaired(this.state.local.node, piece);
      this.post({ type: 'compared', node, piece, ours: files.digest(piece), theirs, hasHealed });
    } else this.post({ type: 'reply', node, message });
  }
}

export function describeDiskError(error: Error): string {
  const { code } = error as NodeJS.ErrnoException;
  return code === 'ENOSPC' || code === 'EDQUOT' ? 'its disk is full' : `its disk fails: ${error.message}`.slice(0, 400);
}
