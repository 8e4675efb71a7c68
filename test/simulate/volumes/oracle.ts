import { isPromotable } from '#features/data/replication/core/copy.ts';
import type { Write } from '#features/data/replication/core/messages.ts';
import { InvariantViolation } from '#chaos/sim/invariant-violation.ts';
import { BLOCKS, blocksOf, type Disk, uncorrupted } from './disk.ts';
import type { Machine } from './machine.ts';
import type { World } from './world.ts';

// Judges the disks by what applications wrote, read and were told. It knows nothing of the cores' state.

export function check(holds: boolean, rule: string, message: () => string): void {
  if (!holds) throw new InvariantViolation(rule, message());
}

/** What one mount has read and written: for each block, the values that a single disk could have after a power cut. */
export class History {
  readonly term: number;
  /** What the next mount read. */
  successor: readonly number[] | undefined;
  writes = 0;
  readonly #blocks: { readonly value: number; readonly write: number }[][];

  constructor(term: number, image: readonly number[]) {
    this.term = term;
    this.#blocks = image.map((value) => [{ value, write: 0 }]);
  }
  add(write: Write): void {
    this.writes++;
    for (const [block, value] of blocksOf(write)) this.#blocks[block]?.push({ value, write: this.writes });
  }
  /** The first `writes` are acknowledged as durable. */
  flushed(writes: number): void {
    for (const versions of this.#blocks) while ((versions[1]?.write ?? writes + 1) <= writes) versions.shift();
  }
  latest(block: number): number | undefined {
    return this.#blocks[block]?.at(-1)?.value;
  }
  check(block: number, found: number, rule: string, where: string): void {
    const versions = this.#blocks[block] ?? [];
    const value = uncorrupted(found);
    for (const version of versions) if (version.value === value) return;
    const allowed = versions.map((version) => version.value).join(', ');
    throw new InvariantViolation(rule, `block ${block} is ${found} ${where}, and must be one of ${allowed}`);
  }
}

export class Oracle {
  /** Of the latest mount that has read the device. */
  history = new History(0, new Array(BLOCKS).fill(0));
  /** By corrupted value: whether every disk that has it also has the checksum that exposes it. */
  readonly corruptions = new Map<number, boolean>();
  readonly corruptedPieces = new Set<number>();
  readonly #world: World;

  constructor(world: World) {
    this.#world = world;
  }

  /** A member that may be promoted. Only a replaced disk excuses one that may not. */
  #isAccountable({ id, disk }: Machine): boolean {
    const { inSync, checkpoint } = this.#world.records.volume;
    const isComplete = isPromotable(disk.header.durable[0] ?? disk.header.read(0), checkpoint);
    if (isComplete) disk.isReplaced = false;
    if (!inSync.includes(id) || disk.isReplaced || disk.hasLostWrites) return false;
    check(isComplete, 'promotable', () => `the header of member ${id} is behind checkpoint ${checkpoint}`);
    return true;
  }

  /** Whatever a power cut would leave of any member. */
  checkMembers(rule: string): void {
    for (const machine of this.#world.machines) {
      if (!this.#isAccountable(machine)) continue;
      const { durable, unsynced } = machine.disk.image;
      const where = `on ${machine.id}`;
      for (let block = 0; block < BLOCKS; block++) this.history.check(block, durable[block] ?? 0, rule, where);
      for (const { index, value } of unsynced) this.history.check(index, value, rule, where);
    }
  }

  beforeWrite(machine: Machine, block: number, value: number, checksum: number): void {
    if (value < 0) {
      const isLoss = this.corruptions.get(value) === true && machine.disk.image.read(block) === ~value;
      check(!isLoss, 'good-block', () => `block ${block} on ${machine.id} is overwritten with a corrupted one`);
      const isHidden = this.corruptions.get(value) === true && checksum === value;
      check(!isHidden, 'good-block', () => `corrupted block ${block} gets a valid checksum on ${machine.id}`);
    }
    if (this.#isAccountable(machine)) this.history.check(block, value, 'member-write', `in a write to ${machine.id}`);
  }

  afterLoad(disk: Disk): void {
    for (const [block, value] of disk.image.cached.entries())
      if (value < 0 && !disk.isDamaged(block)) this.corruptions.set(value, false);
  }

  /** A new mount reads the whole device. From now on no other version of any block may appear. */
  opened(term: number, { id, disk }: Machine): History {
    const image = disk.image.cached.map(uncorrupted);
    for (const [block, value] of image.entries()) this.history.check(block, value, 'first-read', `on ${id}`);
    this.history.successor = image;
    this.history = new History(term, image);
    this.checkMembers('read-is-stable');
    return this.history;
  }

  acknowledged(history: History, writes: number): void {
    history.flushed(writes);
    if (history.successor === undefined) this.checkMembers('acknowledged');
    for (const [block, value] of history.successor?.entries() ?? [])
      history.check(block, value, 'acknowledged', 'as the next mount read it');
  }
}
