import type { Write } from '#features/data/replication/core/messages.ts';
import { BLOCK_BYTES, BLOCKS, encode, uncorrupted } from './disk.ts';
import type { Machine } from './machine.ts';
import { check, type History } from './oracle.ts';
import type { Primary } from './primary.ts';
import { randomIdOf } from './records.ts';

export const MAX_WRITE_BLOCKS = 5;

/** A mounted device and the application on it. It outlives a volume server, and goes on writing after it has lost the slot. */
export class Mount {
  readonly id: string;
  /** Undefined at rest, where a live folder takes the place of the application. */
  readonly generation: number | undefined;
  primary: Primary | undefined;
  /** The latest term in which it was opened. */
  term = 0;
  /** Undefined until it has read the device. */
  history: History | undefined;
  readonly #machine: Machine;
  #isDetached = false;
  #requests = 0;
  #opening: number | undefined;
  #write: { readonly request: number; readonly write: Write } | undefined;
  /** By request: how many writes it covers. */
  readonly #flushes = new Map<number, number>();

  constructor(machine: Machine, generation: number | undefined) {
    this.#machine = machine;
    this.id = randomIdOf(machine.world.nextNumber());
    this.generation = generation;
  }

  get isAtRest(): boolean {
    return this.generation === undefined;
  }

  get isIdle(): boolean {
    return this.history !== undefined && this.#write === undefined && this.#flushes.size === 0;
  }

  /** Its primary is ready. Repeats what an earlier one left unanswered. */
  resume(): void {
    const { world } = this.#machine;
    if (this.history !== undefined) world.counts.reopened++;
    this.#opening = this.#requests++;
    this.primary?.post({ type: 'checkpoint', request: this.#opening });
    for (const request of [...this.#flushes.keys()]) this.primary?.post({ type: 'flush', request });
    if (this.#write !== undefined) this.primary?.post({ type: 'write', ...this.#write });
    if (world.defect === 'read-before-checkpoint') this.answered(this.#opening);
  }

  /** Nobody relies on its flushes from now on. Its copy stays, as after a crash before it is set aside, and has to be resynced. */
  detach(): void {
    this.#isDetached = true;
    this.primary?.post({ type: 'detach' });
  }

  answered(request: number): void {
    const { oracle, counts } = this.#machine.world;
    const writes = this.#flushes.get(request);
    if (request === this.#write?.request) this.#write = undefined;
    else if (this.history !== undefined && writes !== undefined) {
      this.#flushes.delete(request);
      counts[this.#isDetached ? 'detachedFlushes' : 'flushes']++;
      if (!this.#isDetached) oracle.acknowledged(this.history, writes);
    } else if (request === this.#opening && this.history === undefined && this.term > oracle.history.term) {
      this.history = oracle.opened(this.term, this.#machine);
      counts.mounts++;
      this.#work();
    }
  }

  write(block: number, count: number, isDiscard = false): void {
    const { world } = this.#machine;
    const data = isDiscard ? undefined : encode(Array.from({ length: count }, () => world.nextNumber()));
    const write = { offset: block * BLOCK_BYTES, length: count * BLOCK_BYTES, data };
    world.counts[isDiscard ? 'discards' : 'writes']++;
    if (this.history?.successor !== undefined) world.counts.supersededWrites++;
    this.history?.add(write);
    this.#write = { request: this.#requests++, write };
    this.primary?.post({ type: 'write', ...this.#write });
  }

  flush(type: 'flush' | 'checkpoint'): void {
    const request = this.#requests++;
    this.#flushes.set(request, this.history?.writes ?? 0);
    this.primary?.post({ type, request });
  }

  #work(): void {
    const { world, mount, disk, id } = this.#machine;
    const { rng } = world;
    if (mount !== this) return;
    const pace = world.hasFaults ? rng.next() : 0.8;
    world.after(rng.next() * (pace < 0.7 ? 10 : pace < 0.99 ? 300 : 8000), () => this.#work());
    if (this.#write !== undefined || !world.isApplicationBusy) return;
    const block = rng.int(0, rng.next() < 0.6 ? BLOCKS / 6 : BLOCKS - 1);
    const found = uncorrupted(disk.image.read(block));
    check(found === this.history?.latest(block), 'read', () => `the application on ${id} reads ${found} at ${block}`);
    const action = rng.next();
    if (action >= (world.hasFaults ? world.flushShare : 0.5))
      this.write(block, Math.min(rng.int(1, MAX_WRITE_BLOCKS), BLOCKS - block), rng.next() < 0.1);
    else if (this.#flushes.size < 3) this.flush(rng.next() < 0.05 ? 'checkpoint' : 'flush');
  }
}
