import { assertNever } from '#model/ids.ts';
import { type CopyEffect, type CopyEvent, type CopyState, createCopy, stepCopy } from '../core/copy.ts';
import { type FromCopy, GEOMETRY, type ToCopy } from '../core/messages.ts';
import type { CopyFiles } from './copy-files.ts';
import { DamagedCopy, damageOf } from './copy-layout.ts';

/** The primary lacks writes that this copy has acknowledged. */
export class DivergedCopy extends Error {}

const RETRY_MS = 250;
/** How soon damage to the files of an idle copy is noticed. */
const CHECK_MS = 2000;

export interface CopyHandlers {
  /** The message's data is valid during the call only. */
  onReply(message: FromCopy): void;
  onWritten?(): void;
  /** `isRetried`: the operation is repeated until it succeeds. Otherwise the copy does nothing more. */
  onError(error: Error, isRetried: boolean): void;
  /** All messages so far have been applied. */
  onIdle?(): void;
}

/** Runs the copy core on the files of one copy, and closes them when it ends. */
export class CopyRunner {
  readonly state: CopyState;
  readonly files: CopyFiles;
  readonly #handlers: CopyHandlers;
  readonly #events: CopyEvent[] = [];
  readonly #pending = new Set<Promise<unknown>>();
  readonly #check = setInterval(() => this.verify('verifyIfChanged'), CHECK_MS);
  #isStopped = false;
  #hasFailed = false;
  #closing: Promise<void> | undefined;

  constructor(files: CopyFiles, handlers: CopyHandlers) {
    this.files = files;
    this.#handlers = handlers;
    this.state = createCopy(GEOMETRY, files.header, files.marks, !files.wasClosed);
  }

  receive(message: ToCopy): void {
    this.#post({ type: 'message', message });
  }

  /** Keeps the files open until `work` has ended. */
  track<T>(work: Promise<T>): Promise<T> {
    const forget = (): boolean => this.#pending.delete(work);
    this.#pending.add(work);
    work.then(forget, forget);
    return work;
  }

  /** Resolves when no disk operation is left. A copy that has crashed keeps that status until it `hasRecovered`. */
  close(hasRecovered: boolean): Promise<void> {
    this.#isStopped = true;
    clearInterval(this.#check);
    this.#closing ??= Promise.allSettled(this.#pending).then(async () => {
      const { files, state } = this;
      const mayLackWrites = state.hasCrashed && !hasRecovered && files.header.checkpoint > 0;
      try {
        if (!this.#hasFailed && !mayLackWrites)
          await files.finishWriting({ ...files.header, confirmed: state.confirmed });
      } catch (error) {
        if (error instanceof DamagedCopy) files.markDamaged(error);
      }
      files.close();
    });
    return this.#closing;
  }

  /** Whether the copy is in order. */
  verify(how: 'verify' | 'verifyIfChanged' = 'verify'): boolean {
    try {
      if (!this.#isStopped) this.files[how]();
    } catch (error) {
      if (damageOf(error) !== undefined) this.fail(error as Error);
    }
    return !this.#isStopped;
  }

  /** Nothing more is written, or acknowledged. */
  fail(error: Error): void {
    if (this.#hasFailed) return;
    this.#hasFailed = true;
    if (error instanceof DamagedCopy) this.files.markDamaged(error);
    if (this.#isStopped) return;
    this.#isStopped = true;
    this.#handlers.onError(error, false);
  }

  #post(event: CopyEvent): void {
    if (this.#isStopped || this.#events.push(event) > 1) return;
    for (let next = this.#events[0]; next !== undefined; next = this.#events[0]) {
      for (const effect of stepCopy(this.state, next)) this.#attempt(effect);
      this.#events.shift();
    }
    if (this.state.queue.length === 0) this.#handlers.onIdle?.();
  }

  #attempt(effect: CopyEffect): void {
    if (this.#isStopped) return;
    try {
      this.#run(effect);
    } catch (error) {
      this.#failed(effect, error as Error);
    }
  }

  /** A failed sync is never repeated: the kernel may have dropped the pages, and would report success the second time. */
  #failed(effect: CopyEffect, error: Error): void {
    if (error instanceof DamagedCopy || (effect.type !== 'write' && effect.type !== 'save-marks')) this.fail(error);
    else if (!this.#isStopped) {
      setTimeout(() => this.#attempt(effect), RETRY_MS);
      this.#handlers.onError(error, true);
    }
  }

  #run(effect: CopyEffect): void {
    const { files } = this;
    const later = (work: Promise<void>, event: CopyEvent): void =>
      void this.track(work).then(
        () => this.#post(event),
        (error: Error) => this.#failed(effect, error),
      );
    switch (effect.type) {
      case 'write':
        files.write(effect.write);
        this.#post({ type: 'written' });
        this.#handlers.onWritten?.();
        break;
      case 'save-marks':
        later(files.saveMarks(effect.marks), { type: 'marks-saved', marks: effect.marks });
        break;
      case 'sync':
        if (effect.header === undefined && files.syncIfQuick()) this.#post({ type: 'synced' });
        else later(files.sync(effect.header), { type: 'synced' });
        break;
      case 'reply-digest':
        this.#handlers.onReply({ type: 'digest', piece: effect.piece, ...files.image.digest(effect.piece) });
        break;
      case 'reply-data':
        this.#handlers.onReply({ type: 'data', piece: effect.piece, data: files.image.readPiece(effect.piece).data });
        break;
      case 'reply':
        this.#handlers.onReply(effect.message);
        break;
      case 'refuse':
        throw new Error('the copy belongs to a newer primary');
      case 'set-aside':
        throw new DivergedCopy('it has writes that its primary lacks');
      default:
        assertNever(effect, 'copy effect');
    }
  }
}
