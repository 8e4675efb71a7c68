import {
  type CopyEffect,
  type CopyEvent,
  type CopyState,
  createCopy,
  stepCopy,
} from '#features/data/replication/core/copy.ts';
import type { FromCopy, ToCopy, Write } from '#features/data/replication/core/messages.ts';
import { assertNever } from '#model/ids.ts';
import { blocksOf, encode, GEOMETRY } from './disk.ts';
import type { Machine } from './machine.ts';
import { check } from './oracle.ts';

/** The primary that a copy serves: over a connection, or on the same machine. */
export interface CopyClient {
  readonly isLocal: boolean;
  reply(message: FromCopy): void;
  written(write: Write): void;
  ended(): void;
}

/** Runs the real copy core on a machine's disk, for one client. */
export class Copy {
  state: CopyState | undefined;
  /** The write that the disk is working on. */
  writing: Write | undefined;
  /** Its resync is complete, or its recovery as the primary. */
  hasRecovered = false;
  readonly #machine: Machine;
  readonly #client: CopyClient;
  readonly #early: ToCopy[] = [];

  constructor(machine: Machine, client: CopyClient) {
    this.#machine = machine;
    this.#client = client;
    machine.copy?.end();
    machine.copy = this;
    this.#load();
  }

  #load(): void {
    const machine = this.#machine;
    machine.onDisk(() => {
      if (machine.copy !== this) return;
      if (machine.diskOperations > 0) return this.#load();
      const { header, marks } = machine.disk.load();
      machine.world.oracle.afterLoad(machine.disk);
      this.state = createCopy(GEOMETRY, header, marks, !machine.disk.isClosed);
      machine.disk.isClosed = false;
      for (const message of this.#early.splice(0)) this.receive(message);
    });
  }

  end(): void {
    if (this.#machine.copy !== this) return;
    this.#machine.copy = undefined;
    const { disk, world } = this.#machine;
    const isRecovered = this.hasRecovered || world.defect === 'crash-forgotten';
    if (this.state !== undefined) disk.isClosed = isRecovered || !this.state.hasCrashed;
    this.#client.ended();
  }

  receive(message: ToCopy): void {
    const { defect } = this.#machine.world;
    if (this.state === undefined) return void this.#early.push(message);
    if (message.type === 'flush' && message.period > 0 && !this.#client.isLocal) this.hasRecovered = true;
    if (defect === 'early-ack' && message.type === 'flush' && !this.#client.isLocal && message.checkpoint > 0)
      if (message.period === this.state.header.period && this.state.syncing === undefined)
        return this.#client.reply({ type: 'flushed', count: 1 });
    const isForged = defect === 'old-term-accepted' && message.type === 'hello' && !this.#client.isLocal;
    const term = isForged ? Math.max(message.term, this.state.header.term) : 0;
    if (isForged) return this.#post({ type: 'message', message: { type: 'hello', term } });
    const ignoresCrash = this.#machine.isOfEarlierRelease || defect === 'crashed-primary-wins';
    const understood = message.type === 'hello' && ignoresCrash ? { ...message, recoversFrom: undefined } : message;
    this.#post({ type: 'message', message: understood });
  }

  #post(event: CopyEvent): void {
    if (this.state === undefined || this.#machine.copy !== this) return;
    for (const effect of stepCopy(this.state, event)) this.#run(effect);
  }

  #run(effect: CopyEffect): void {
    const machine = this.#machine;
    const { disk, world } = machine;
    switch (effect.type) {
      case 'save-marks':
        for (const [extent, period] of effect.marks) disk.marks.write(extent, period);
        return machine.onDisk(() => {
          if (world.defect !== 'write-before-mark') disk.marks.sync();
          this.#post({ type: 'marks-saved', marks: effect.marks });
        });
      case 'write':
        return this.#write(effect.write);
      case 'sync': {
        const { writes } = disk.image;
        return machine.onDisk(() => {
          disk.image.sync(writes);
          disk.marks.sync();
          if (effect.header === undefined) return this.#post({ type: 'synced' });
          disk.header.write(0, effect.header);
          machine.onDisk(() => {
            disk.header.sync();
            this.#post({ type: 'synced' });
          });
        });
      }
      case 'reply-digest':
        return this.#client.reply({ type: 'digest', piece: effect.piece, ...disk.digest(effect.piece) });
      case 'reply-data':
        return this.#client.reply({ type: 'data', piece: effect.piece, data: encode(disk.piece(effect.piece)) });
      case 'reply':
        return this.#client.reply(effect.message);
      case 'refuse':
        world.counts.refusedTerms++;
        return this.end();
      case 'set-aside':
        return check(false, 'diverged', () => `${machine.id} is set aside, although its primary was not rolled back`);
      default:
        assertNever(effect, 'copy effect');
    }
  }

  #write(write: Write): void {
    const machine = this.#machine;
    const { now } = machine.world;
    if (now < machine.fullUntil && !this.#client.isLocal) return this.end();
    // The primary retries until there is space.
    machine.slowUntil = Math.max(machine.slowUntil, machine.fullUntil);
    this.writing = write;
    if (this.state?.isMarking) machine.world.counts.markedAhead++;
    machine.onDisk(() => {
      this.writing = undefined;
      for (const [block, value, checksum] of blocksOf(write)) machine.writeBlock(block, value, checksum);
      if (machine.copy !== this) return;
      this.#post({ type: 'written' });
      this.#client.written(write);
    });
  }
}
