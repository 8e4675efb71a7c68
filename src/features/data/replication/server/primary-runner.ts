import { once } from 'node:events';
import { setImmediate as nextTurn, setTimeout as delay } from 'node:timers/promises';
import { assertNever, type NodeId } from '#model/ids.ts';
import { type FromCopy, GEOMETRY, type ToCopy, type Write } from '../core/messages.ts';
import {
  PRIMARY_CONFIG,
  type PrimaryEffect,
  type PrimaryEvent,
  type PrimaryState,
  type Proposal,
} from '../core/primary-state.ts';
import { createPrimary, nextTick, stepPrimary } from '../core/primary.ts';
import { checksumsOf } from './checksum-tables.ts';
import { dial } from './connections.ts';
import type { Offer, OpenRequest } from './control.ts';
import { areIntact } from './copy-checks.ts';
import type { CopyFiles } from './copy-files.ts';
import { PIECE_BLOCKS } from './copy-image.ts';
import { DamagedCopy, LATEST_DAMAGED, ROLLED_BACK } from './copy-layout.ts';
import { CopyRunner } from './copy-runner.ts';
import { FrameStream } from './frame-stream.ts';
import { ACKNOWLEDGES_EARLY, SKIPS_CHECKS } from './planted-defects.ts';
import { decodeFromCopy, encodeToCopy } from './wire.ts';

const EARLY_ACK_DELAY_MS = 200;
const HELD_READ_RETRY_MS = 500;

export interface PrimaryHandlers {
  offer(node: NodeId): Promise<Offer>;
  propose(proposal: Proposal): void;
  /** `node` has the damaged copy. */
  onRepaired(node: NodeId, piece: number): void;
  /** After a crash, so many blocks did not match their checksums, and no other copy could say whether they are right. */
  onUnverified(blocks: number): void;
  onLinkDown(node: NodeId, error: string): void;
  /** Its own copy is damaged, or a sync of it has failed. No flush will complete any more. */
  onDiskFailed(error: Error): void;
}

interface Connection {
  readonly end: AbortController;
  stream: FrameStream | undefined;
  /** Pieces that are uncertain here, and that match their checksums there. */
  readonly verified: Set<number>;
}

/** Runs the primary core of one term on this machine's copy, a timer and the connections to the other copies. */
export class PrimaryRunner {
  /** Why its own disk takes no writes. Empty if it does. */
  diskError = '';
  state!: PrimaryState;
  /** Counts the times that a piece of its own copy was found damaged. */
  foundPieces = 0;
  readBytes = 0;
  /** A read of a block that no copy has waits for one that does, instead of failing. */
  holdsReads = false;
  isHoldingRead = false;
  /** Called before such a read fails. */
  onLostRead: (() => void) | undefined;
  readonly #id: string;
  readonly #copy: CopyRunner;
  readonly #handlers: PrimaryHandlers;
  readonly #events: PrimaryEvent[] = [];
  readonly #answers = new Map<number, () => void>();
  readonly #connections = new Map<NodeId, Connection>();
  /** Reused while they work, so that a connection can be restored without the agents. */
  readonly #offers = new Map<NodeId, Offer>();
  readonly #greeted = Promise.withResolvers<void>();
  readonly ready: Promise<void> = this.#greeted.promise;
  #requests = 0;
  #timer: { readonly at: number; readonly handle: NodeJS.Timeout } | undefined;
  #isClosed = false;
  #hasFailed = false;
  #isProving = false;
  #unverifiedBlocks = 0;

  /** Owns the files. Nothing else may be called before `ready` has resolved. */
  constructor(
    files: CopyFiles,
    { id, term, self, record, plan, mode, damaged }: OpenRequest,
    handlers: PrimaryHandlers,
  ) {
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
          marks: files.marks,
          own: message,
          hasCrashed: !files.wasClosed && mode !== 'resume',
          damaged,
        };
        this.state = createPrimary(init, performance.now());
        this.#greeted.resolve();
      },
      onWritten: () => {
        if (!this.#hasFailed && !files.image.isFailing) this.diskError = '';
        this.post({ type: 'written' });
      },
      onError: (error, isRetried) => {
        this.diskError = describeDiskError(error);
        this.#hasFailed ||= !isRetried;
        if (!isRetried) handlers.onDiskFailed(error);
        this.#greeted.reject(error);
      },
    });
    this.#copy.receive({ type: 'hello', term });
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Rejects unless every block matches its checksum, if need be after a repair. */
  async read(into: Buffer, offset: number): Promise<void> {
    this.readBytes += into.length;
    for (let isRetry = false; ; isRetry = true) {
      const damaged = await this.readChecked(into, offset);
      if (damaged.length === 0) return;
      if (isRetry && !this.holdsReads) {
        this.onLostRead?.();
        throw new Error('no copy has the block');
      }
      this.isHoldingRead ||= isRetry;
      if (isRetry) await delay(HELD_READ_RETRY_MS);
      const pieces = new Set(damaged.map((block) => Math.floor(block / PIECE_BLOCKS)));
      await Promise.all([...pieces].map((piece) => this.repair(piece)));
    }
  }

  /** Resolves with the damaged blocks. */
  async readChecked(into: Buffer, offset: number): Promise<readonly number[]> {
    if (this.#isClosed) throw new Error('closed');
    return await this.#copy.track(this.#copy.files.image.read(into, offset)).catch((error: Error) => {
      this.#copy.fail(error);
      throw error;
    });
  }

  /** Resolves when the piece is intact, or no copy can make it so. */
  repair(piece: number): Promise<void> {
    return new Promise((resolve) => {
      // A block of zeros needs no other copy.
      if (this.#withImage((image) => image.repair(piece))) this.#handlers.onRepaired(this.state.local.node, piece);
      if (!this.state.lost.has(piece)) this.foundPieces++;
      if (this.#damageIn(piece).length === 0) resolve();
      else this.post({ type: 'checked', piece, isDamaged: true, request: this.#request(resolve) });
    });
  }

  /** Reads a piece again, and returns its damaged blocks. */
  check(piece: number): readonly number[] {
    const damaged = this.#damageIn(piece);
    if (!this.#hasFailed) this.post({ type: 'checked', piece, isDamaged: damaged.length > 0 });
    return damaged;
  }

  #damageIn = (piece: number): readonly number[] => this.#withImage((image) => image.readPiece(piece).damaged) ?? [];

  /** Undefined if the copy is closed, or fails. */
  #withImage<T>(work: (image: CopyFiles['image']) => T): T | undefined {
    const { image } = this.#copy.files;
    try {
      return this.#isClosed ? undefined : work(image);
    } catch (error) {
      this.#copy.fail(error as Error);
      return undefined;
    } finally {
      if (image.isFailing) this.diskError ||= 'its disk fails: it does not keep blocks that were repaired';
    }
  }

  async #acceptUncertain(): Promise<void> {
    const { files } = this.#copy;
    for (const piece of files.image.uncertainPieces()) {
      this.#unverifiedBlocks += this.#withImage((image) => image.resolve(piece)) ?? 0;
      await nextTurn();
    }
    if (this.#isClosed || this.#hasFailed) return;
    await this.#copy.track(files.sync(undefined));
    if (this.#unverifiedBlocks > 0) this.#handlers.onUnverified(this.#unverifiedBlocks);
    this.post({ type: 'recovered' });
  }

  write(write: Write, done: () => void): void {
    if (write.data === undefined) this.#discard(write.offset, write.offset + write.length, done);
    else
      this.post({
        type: 'write',
        request: this.#request(done),
        write: { ...write, checksums: checksumsOf(write.data) },
      });
  }

  /** One extent at a time, skipping those that were never written: `fstrim` would otherwise mark the whole volume as changed. */
  #discard(from: number, to: number, done: () => void): void {
    const { extentBytes } = GEOMETRY;
    let extent = Math.floor(from / extentBytes);
    while (extent * extentBytes < to && !this.state.marks.has(extent)) extent++;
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
    return this.#copy.close(this.state?.recovery === 'done');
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
        void this.#propose(effect.proposal).catch((error: Error) => this.#copy.fail(error));
        break;
      case 'accept-uncertain':
        void this.#acceptUncertain().catch((error: Error) => this.#copy.fail(error));
        break;
      case 'give-up':
        if (!SKIPS_CHECKS) this.#copy.fail(new DamagedCopy(effect.cause === 'damaged' ? LATEST_DAMAGED : ROLLED_BACK));
        break;
      case 'repaired':
        this.#handlers.onRepaired(effect.node, effect.piece);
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

  /** A good member is dropped only by a copy that is intact, down to the writes that the member may lack. */
  async #propose(proposal: Proposal): Promise<void> {
    const { record, links, isOpen } = this.state;
    const isGood = (node: NodeId): boolean => links.get(node)?.isBehind === false;
    if (record.inSync.some((node) => isGood(node) && !proposal.inSync.includes(node))) {
      if (this.#isProving || !this.#copy.verify()) return;
      this.#isProving = true;
      // They have just been read if the volume is still being opened.
      if (isOpen && !(await this.#copy.track(areIntact(this.#copy.files)))) throw new DamagedCopy(LATEST_DAMAGED);
      this.#isProving = false;
    }
    this.#handlers.propose(proposal);
  }

  #send(node: NodeId, message: ToCopy): void {
    const stream = this.#connections.get(node)?.stream;
    if (stream === undefined) return;
    const frame = encodeToCopy(message);
    if (ACKNOWLEDGES_EARLY) setTimeout(() => stream.send(frame), EARLY_ACK_DELAY_MS);
    else stream.send(frame, message.type === 'write');
  }

  #sendPiece({ node, piece, period }: Extract<PrimaryEffect, { type: 'send-piece' }>): void {
    try {
      this.#send(node, { type: 'write', period, ...this.#copy.files.image.pieceAsWrite(piece) });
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
    const connection: Connection = { end: new AbortController(), stream: undefined, verified: new Set() };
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
        if (known === undefined && message.type === 'flushed' && 'port' in offer.route) this.#offers.set(node, offer);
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

  #onReply(node: NodeId, { verified }: Connection, message: FromCopy): void {
    if (message.type === 'state' || message.type === 'flushed') {
      this.post({ type: 'reply', node, message });
      return;
    }
    const { piece } = message;
    // While any piece is uncertain, only members are connected. Any version that one of them has is one that this disk could have.
    const event = this.#withImage((image): PrimaryEvent => {
      if (message.type === 'digest') {
        const ours = image.digest(piece);
        const isUncertain = image.isUncertain(piece);
        if (isUncertain && !message.isDamaged) verified.add(piece);
        if (isUncertain && ours.hash === message.hash) image.resolve(piece);
        return { type: 'compared', node, piece, ours: isUncertain ? image.digest(piece) : ours, theirs: message };
      }
      const wasUncertain = image.isUncertain(piece);
      const isVerified = verified.delete(piece);
      const hasRepaired = image.repair(piece, message.data) && !wasUncertain;
      const accepted = image.resolve(piece, isVerified ? message.data : undefined);
      if (!isVerified) this.#unverifiedBlocks += accepted;
      if (hasRepaired && !this.state.lost.has(piece)) this.foundPieces++;
      const isDamaged = image.readPiece(piece).damaged.length > 0;
      return { type: 'fetched', node, piece, data: Buffer.from(message.data), hasRepaired, isDamaged };
    });
    if (event !== undefined) this.post(event);
  }
}

export function describeDiskError(error: Error): string {
  if (error instanceof DamagedCopy) return `its copy is damaged: ${error.message}`;
  const { code } = error as NodeJS.ErrnoException;
  return code === 'ENOSPC' || code === 'EDQUOT' ? 'its disk is full' : `its disk fails: ${error.message}`.slice(0, 400);
}
