import { aboveSnapshot } from '#core/consensus/persist-ops.ts';
import type { ConsensusRestore, HardState, LogEntry, Membership, PersistOp } from '#core/consensus/types.ts';
import type { StatePut } from '#core/state/types.ts';
import { type LogIndex, logIndex, type TaskId, term } from '#model/ids.ts';
import type { Rng } from '#model/random.ts';
import type { Submission } from '#model/records.ts';
import { InvariantViolation } from './invariant-violation.ts';

// A simulated disk. A batch is written whole or not at all (the store's promise). One that asked for fsync is durable when
// it is answered, and so is all before it; the others stay in a cache that a power cut loses, from some batch on.

export interface Batch {
  ops: PersistOp[];
  puts: StatePut[];
  applied: LogIndex | null;
  add: Submission[];
  remove: TaskId[];
  local: [string, string][];
  sync: boolean;
  persistId: number | null;
  after: (() => void)[];
}

export const emptyBatch = (): Batch => ({
  ops: [],
  puts: [],
  applied: null,
  add: [],
  remove: [],
  local: [],
  sync: false,
  persistId: null,
  after: [],
});
const isEmpty = (b: Batch): boolean =>
  b.ops.length + b.puts.length + b.add.length + b.remove.length + b.local.length === 0 && b.applied === null;

export interface Snapshot {
  readonly index: LogIndex;
  readonly term: ConsensusRestore['snapshot']['term'];
  readonly membership: Membership;
  readonly pairs: readonly StatePut[];
  readonly epoch?: string;
}

/** Contents as a restart would read them back. */
export class Disk {
  hardState: HardState = { term: term(0), votedFor: null };
  snapshot: { index: LogIndex; term: ConsensusRestore['snapshot']['term']; membership: Membership };
  entries: LogEntry[] = [];
  applied: LogIndex = logIndex(0);
  /** Records as they were last read back, and what was written since: most of it is never read. */
  protected records = new Map<string, unknown>();
  protected written: StatePut[] = [];
  pending = new Map<TaskId, Submission>();
  local = new Map<string, string>();
  mayVote = true;
  /** Written, not yet forced out. */
  #cached: Batch[] = [];

  constructor(voters: Membership['voters']) {
    this.snapshot = { index: logIndex(0), term: term(0), membership: { voters, outgoing: null } };
  }

  get state(): ReadonlyMap<string, unknown> {
    for (const { key, value } of this.written) {
      if (value === null) this.records.delete(key);
      else this.records.set(key, value);
    }
    this.written = [];
    return this.records;
  }

  get lastIndex(): number {
    return this.entries.at(-1)?.index ?? this.snapshot.index;
  }

  write(batch: Batch): void {
    this.#cached.push(batch);
    if (batch.sync) this.flush();
  }
  /** The process ended, the machine goes on: what was written will reach the disk. */
  flush(): void {
    for (const batch of this.#cached.splice(0)) this.put(batch);
  }
  /** Power cut. `last`: the batch on its way to the disk, of which nobody knows whether it got there. Returns the first batch lost. */
  cut(rng: Rng, last: Batch | undefined): Batch | undefined {
    const cached = this.#cached.splice(0);
    if (last) cached.push(last);
    const kept = rng.int(0, cached.length);
    for (const batch of cached.slice(0, kept)) this.put(batch);
    return cached[kept];
  }

  protected put(batch: Batch): void {
    for (const op of aboveSnapshot(batch.ops, this.snapshot.index)) {
      if (op.type === 'hard-state') {
        this.hardState = op.hardState;
        if (op.readmitted === true) this.mayVote = true;
        if (op.forgotten === true) this.mayVote = false;
      } else if (op.type === 'append') {
        for (const entry of op.entries) {
          if (entry.index !== this.lastIndex + 1)
            throw new InvariantViolation(
              'the store is used as it may be',
              `append of ${entry.index} after ${this.lastIndex}`,
            );
          this.entries.push(entry);
        }
      } else if (op.type === 'truncate') {
        if (op.from <= Math.max(this.snapshot.index, this.applied))
          throw new InvariantViolation(
            'the store is used as it may be',
            `truncate from ${op.from}, but ${this.applied} is applied`,
          );
        this.entries.length = this.#countUpTo(op.from - 1);
      } else if (op.upTo >= this.snapshot.index) {
        this.entries.splice(0, this.#countUpTo(op.upTo));
        this.snapshot = { index: op.upTo, term: op.term, membership: op.membership };
      }
    }
    // Records older than those a snapshot brought are of no use; going back would be an error (as in the store).
    if (batch.applied !== null && batch.applied >= this.applied) {
      for (const put of batch.puts) this.written.push(put);
      this.applied = batch.applied;
    }
    for (const s of batch.add) this.pending.set(s.id, s);
    for (const id of batch.remove) this.pending.delete(id);
    for (const [key, value] of batch.local) this.local.set(key, value);
  }

  /** Entries up to `index`. They stand one after another. */
  #countUpTo(index: number): number {
    return Math.min(this.entries.length, Math.max(0, index - (this.entries[0]?.index ?? 0) + 1));
  }

  install(s: Snapshot): void {
    this.flush();
    if (s.index < this.applied) return;
    const joins = this.entries.some((e) => e.index === s.index && e.term === s.term);
    this.entries = joins ? this.entries.filter((e) => e.index > s.index) : [];
    this.snapshot = { index: s.index, term: s.term, membership: s.membership };
    this.applied = s.index;
    this.records = new Map();
    this.written = [...s.pairs];
  }

  restore(): { consensus: ConsensusRestore; state: StatePut[]; pending: Submission[] } {
    this.flush();
    return {
      consensus: {
        hardState: this.hardState,
        snapshot: this.snapshot,
        entries: [...this.entries],
        applied: this.applied,
        mayVote: this.mayVote,
      },
      state: [...this.state].map(([key, value]) => ({ key, value })),
      pending: [...this.pending.values()],
    };
  }
}

/** Group commit onto a Disk, as driver/persistence.ts does onto a store. */
export class DiskWriter {
  readonly #disk: Disk;
  #pending = emptyBatch();
  #writing: Batch | undefined;
  #lost = false;
  #busy = false;
  readonly #exclusive: (() => void)[] = [];
  readonly #schedule: (sync: boolean, done: () => void) => void;
  readonly #onPersisted: (id: number) => void;
  readonly #onStateWritten: (index: LogIndex) => void;

  constructor(
    disk: Disk,
    schedule: (sync: boolean, done: () => void) => void,
    onPersisted: (id: number) => void,
    onStateWritten: (index: LogIndex) => void,
  ) {
    this.#disk = disk;
    this.#schedule = schedule;
    this.#onPersisted = onPersisted;
    this.#onStateWritten = onStateWritten;
  }

  /** The process is gone: nothing that waits is run. Returns the batch on its way to the disk. */
  lose(): Batch | undefined {
    this.#lost = true;
    return this.#writing;
  }

  persist(persistId: number, ops: readonly PersistOp[]): void {
    for (const op of ops) this.#pending.ops.push(op);
    this.#pending.persistId = persistId;
    this.#pending.sync = true;
    this.#kick();
  }
  writeState(puts: readonly StatePut[], applied: LogIndex): void {
    for (const put of puts) this.#pending.puts.push(put);
    this.#pending.applied = applied;
    this.#kick();
  }
  keep(submission: Submission, then: () => void): void {
    this.#pending.add.push(submission);
    this.#pending.sync = true;
    this.#pending.after.push(then);
    this.#kick();
  }
  drop(ids: readonly TaskId[]): void {
    this.#pending.remove.push(...ids);
    this.#kick();
  }
  local(key: string, value: string, then?: () => void): void {
    if (then) this.#pending.after.push(then);
    this.#pending.local.push([key, value]);
    this.#pending.sync = true;
    this.#kick();
  }
  after(send: () => void): void {
    if (this.#pending.persistId !== null) this.#pending.after.push(send);
    else if (this.#writing !== undefined && this.#writing.persistId !== null) this.#writing.after.push(send);
    else send();
  }
  /** In its turn among the writes, alone. */
  install(snapshot: Snapshot, then: () => void): void {
    this.#exclusive.push(() => {
      this.#busy = true;
      this.#schedule(true, () => {
        this.#busy = false;
        if (this.#lost) return;
        this.#disk.install(snapshot);
        then();
        this.#kick();
      });
    });
    this.#kick();
  }

  #kick(): void {
    if (this.#writing !== undefined || this.#busy || this.#lost) return;
    if (isEmpty(this.#pending)) {
      this.#exclusive.shift()?.();
      return;
    }
    const batch = this.#pending;
    this.#pending = emptyBatch();
    this.#writing = batch;
    this.#schedule(batch.sync, () => {
      if (this.#lost) return;
      this.#disk.write(batch);
      this.#writing = undefined;
      for (const then of batch.after) then();
      if (batch.persistId !== null) this.#onPersisted(batch.persistId);
      if (batch.applied !== null) this.#onStateWritten(batch.applied);
      this.#kick();
    });
  }
}
