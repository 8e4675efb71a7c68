import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { asBuffer, wholeBatches } from './batches.ts';
import type { Part } from './messages.ts';
import { LOG_LIMITS, type RunInfo } from './model.ts';
import type { RunFile } from './run-file.ts';
import type { LogStore } from './store.ts';

/** How long a machine that failed a request is tried only after the others. */
const AVOID_MS = 30_000;
/** How long a partner may be away before runs that no longer grow get a new one. */
const REPAIR_AFTER_MS = 10_000;
const CANDIDATES = 3;
/** Bounds the traffic of a round to each machine. */
const REQUESTS_PER_ROUND = 8;

export interface CopierDependencies {
  readonly store: LogStore;
  /** The other machines that may hold a copy now, the preferred one first. */
  candidates(): readonly NodeId[];
  /** Whether the run's task allows its output on that machine. */
  mayHold(node: NodeId, run: RunInfo): boolean;
  send(to: NodeId, parts: Part[]): Promise<readonly number[]>;
  nameOf(node: NodeId): string;
  /** Monotonic milliseconds. */
  now(): number;
}

/** Keeps every run on a second machine, its partner. Both watch each other, and the survivor finds a new one. */
export class Copier {
  readonly #deps: CopierDependencies;
  /** Runs of which the partner lacks something, those with new output first. */
  readonly #changed = new Set<RunFile>();
  readonly #repairs = new Set<RunFile>();
  /** How far a machine has confirmed a run. */
  readonly #confirmed = new WeakMap<RunFile, { node: NodeId; end: number }>();
  /** Runs of which another machine may have a part. */
  readonly #offered = new WeakSet<RunFile>();
  readonly #failedAt = new Map<NodeId, number>();
  #awaySince = new Map<NodeId, number>();
  #isSending = false;

  constructor(deps: CopierDependencies) {
    this.#deps = deps;
  }

  onChanged(run: RunFile): void {
    // A new `info` object also tells an answer that is on its way that the run has changed since.
    run.update({ isCopied: false, info: { ...run.info } });
    this.#changed.add(run);
  }

  /** Gives an empty run no second copy. False if it has output, or if a copy may exist that still needs its ending. */
  skipEmpty(run: RunFile): boolean {
    if (run.header.end > 0 || run.header.partner !== undefined || this.#offered.has(run)) return false;
    run.update({ isCopied: true });
    this.#changed.delete(run);
    this.#repairs.delete(run);
    return true;
  }

  /** Finds the runs that have no second copy. */
  findRepairs(): void {
    const present = new Set(this.#deps.candidates());
    const now = this.#deps.now();
    const away = new Map<NodeId, number>();
    for (const run of this.#deps.store.all()) {
      const { partner, isCopied } = run.header;
      if (partner !== undefined && !present.has(partner)) {
        away.set(partner, this.#awaySince.get(partner) ?? now);
        if (run.isOpen || now - (away.get(partner) ?? now) >= REPAIR_AFTER_MS) this.#repairs.add(run);
      } else if (!isCopied || (partner !== undefined && !this.#deps.mayHold(partner, run.info))) this.#repairs.add(run);
    }
    this.#awaySince = away;
  }

  /** Sends what is due. Never rejects. */
  async round(): Promise<void> {
    if (this.#isSending) return;
    for (const queue of [this.#changed, this.#repairs])
      for (const run of queue) if (this.#deps.store.get(run.info.id) !== run) queue.delete(run);
    if (this.#changed.size + this.#repairs.size === 0) return;
    const candidates = this.#ranked();
    const groups = Map.groupBy(
      new Set([...this.#changed, ...this.#repairs]),
      (run) => this.#targets(run, candidates)[0],
    );
    this.#isSending = true;
    await Promise.allSettled(
      [...groups].map(async ([node, runs]) => {
        for (let i = 0; node !== undefined && runs.length > 0 && i < REQUESTS_PER_ROUND; i++)
          await this.#send(node, runs);
      }),
    );
    this.#isSending = false;
  }

  /** Resolves once another machine has all of the run on its disk, or at once if there is no other machine. */
  async copyNow(run: RunFile, signal: AbortSignal): Promise<void> {
    const failures: string[] = [];
    for (const node of this.#targets(run, this.#ranked()).slice(0, CANDIDATES))
      try {
        for (const runs = [run]; runs.length > 0; signal.throwIfAborted()) await this.#send(node, runs);
        return;
      } catch (error) {
        signal.throwIfAborted();
        failures.push(`${this.#deps.nameOf(node)}: ${error instanceof Error ? error.message : error}`);
      }
    if (failures.length > 0)
      throw new TaskOrgError('unreachable', `its output is not on a second machine yet (${failures.join('; ')})`);
  }

  /** Resolves with whether two other machines now have the run, so that this one can delete it. */
  async handOver(run: RunFile): Promise<boolean> {
    const targets = this.#targets(run, this.#ranked()).slice(0, 2);
    if (targets.length < 2) return false;
    for (const node of targets) for (const runs = [run]; runs.length > 0;) await this.#send(node, runs);
    return true;
  }

  /** Stores what another machine sent, and returns the end of this machine's copy. */
  async receive(from: NodeId, { info, start, end, bytes, replaces, from: offset }: Part): Promise<number> {
    const { store } = this.#deps;
    let run = store.get(info.id);
    // This machine writes the run itself.
    if (run?.isOpen) return end;
    if (store.isFull()) throw new TaskOrgError('refused', 'its disk does not accept logs');
    const { ending, ...unended } = info;
    if (offset === start && (run === undefined || replaces)) run = store.create(unended, start);
    if (run === undefined) return 0;
    if (offset === run.header.end) run.append(wholeBatches(asBuffer(bytes)));
    if (run.header.end >= end && run.info.ending === undefined) run.update({ info });
    run.update({ partner: from, isCopied: run.header.end <= end });
    const failure = await store.flush(run);
    if (failure !== undefined) throw new TaskOrgError('refused', failure);
    return run.header.end;
  }

  #hasFailed(node: NodeId): boolean {
    return this.#deps.now() - (this.#failedAt.get(node) ?? Number.NEGATIVE_INFINITY) < AVOID_MS;
  }

  #ranked(): NodeId[] {
    const failedAt = (node: NodeId): number => (this.#hasFailed(node) ? 1 + (this.#failedAt.get(node) ?? 0) : 0);
    return this.#deps.candidates().toSorted((a, b) => failedAt(a) - failedAt(b));
  }

  #targets({ header: { partner }, info }: RunFile, candidates: readonly NodeId[]): readonly NodeId[] {
    const ranked = candidates.filter((node) => this.#deps.mayHold(node, info));
    if (partner === undefined || !ranked.includes(partner) || this.#hasFailed(partner)) return ranked;
    return [partner, ...ranked.filter((node) => node !== partner)];
  }

  async #nextPart(node: NodeId, run: RunFile, maxBytes: number): Promise<Part> {
    this.#offered.add(run);
    const confirmed = this.#confirmed.get(run);
    const known = confirmed?.node === node ? confirmed.end : undefined;
    let { info, end } = run.header;
    let { from, bytes } = await run.read(known ?? 0, maxBytes);
    let replaces = known !== undefined && from > known;
    if (bytes.length === 0 && from < end) {
      // Our copy is damaged from here on, or the receiver's ends within a batch because a crash made us read the output again.
      const intact = await run.read(0);
      replaces = intact.from + intact.bytes.length > from;
      if (replaces) ({ from, bytes } = await run.read(0, maxBytes));
      else end = from;
    }
    return { info, start: Math.min(from, run.header.start), end, from, bytes, replaces };
  }

  /** One request. Takes the runs that are complete out of `runs`. */
  async #send(node: NodeId, runs: RunFile[]): Promise<void> {
    const sent: [RunFile, Part][] = [];
    let leftBytes: number = LOG_LIMITS.messageBytes;
    // Half a message holds any batch.
    for (const run of runs.slice(0, LOG_LIMITS.runsPerMessage)) {
      if (leftBytes < LOG_LIMITS.messageBytes / 2) break;
      const part = await this.#nextPart(node, run, leftBytes);
      sent.push([run, part]);
      leftBytes -= part.bytes.length;
    }
    const ends = await this.#deps
      .send(
        node,
        sent.map(([, part]) => part),
      )
      .catch((error: unknown) => {
        this.#failedAt.set(node, this.#deps.now());
        throw error;
      });
    runs.splice(0, sent.length);
    for (const [i, [run, part]] of sent.entries()) {
      const end = ends[i] ?? 0;
      this.#confirmed.set(run, { node, end });
      run.update({ partner: node });
      if (end < part.end) runs.push(run);
      else if (run.info === part.info) {
        this.#changed.delete(run);
        this.#repairs.delete(run);
        run.update({ isCopied: true });
        if (!run.isOpen) void this.#deps.store.flush(run);
      }
    }
  }
}
