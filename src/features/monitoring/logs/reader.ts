import { setTimeout as delay } from 'node:timers/promises';
import { inParallel } from '#driver/in-parallel.ts';
import { backoffMs } from '#model/backoff.ts';
import type { NodeId } from '#model/ids.ts';
import type { LastOutput } from '#model/last-output.ts';
import { LIMITS } from '#model/limits.ts';
import type { KeptLogOptions, KeptLogs, LogEvent, RunSelector } from '#ports/kept-logs.ts';
import { asBuffer, decodeBatches } from './batches.ts';
import { LineWriter } from './line-writer.ts';
import { LIST, LOCATE, type Method, READ } from './messages.ts';
import { compareRuns, type RunInfo } from './model.ts';

const PARALLEL_REQUESTS = 16;
const FIRST_PAUSE_MS = 50;
const LAST_PAUSE_MS = 1000;
/** Between reads of a run that keeps writing. */
const FOLLOW_PAUSE_MS = 100;
const QUOTED_LINES = 10;
const QUOTED_CHARS = 500;

export interface ReaderDependencies {
  readonly self: NodeId;
  /** Those that may answer, this one included. None while the cluster's version is too low. */
  machines(): readonly NodeId[];
  ask<R, A>(node: NodeId, method: Method<R, A>, request: R, signal: AbortSignal): Promise<A>;
}

interface Found {
  info: RunInfo;
  /** Best first. */
  readonly holders: NodeId[];
}

/** How far a run has been shown. */
interface ReadPosition {
  offset: number;
  skipLines: number;
  /** Where a tail ends, unless the run is followed: lines written since it was located would make it too long. */
  readonly end?: number | undefined;
  isSilent?: boolean;
}

const timeOf = (at: number): string => new Date(at).toISOString();

function describeStart(run: RunInfo, before: RunInfo | undefined): string {
  const verb = before === undefined ? 'started on' : before.node === run.node ? 'restarted on' : 'moved to';
  return `${before?.ending ? `${before.ending.text}; ` : ''}${verb} ${run.machine} at ${timeOf(run.startedAt)}`;
}

/** Puts together what the reachable machines keep. */
export class LogReader implements KeptLogs {
  readonly #deps: ReaderDependencies;

  constructor(deps: ReaderDependencies) {
    this.#deps = deps;
  }

  async read(selector: RunSelector, options: KeptLogOptions, signal: AbortSignal) {
    if (!options.isLocal && this.#deps.machines().length === 0) return undefined;
    for (let tries = 0; ; tries++) {
      const isStarting = options.follow?.isStarting();
      const all = await this.#find(selector, signal, options.isLocal);
      const { runsBack, except } = options;
      const last = all.findLastIndex(({ info, holders }) => info.node !== except || !holders.includes(info.node));
      const runs = all.filter((_, i) => (runsBack === undefined ? i <= last : i === all.length - 1 - runsBack));
      const next = runsBack === undefined ? all[last + 1]?.info : undefined;
      if (runs.length > 0) return this.#events(runs, next, selector, options, signal);
      if (!isStarting) return undefined;
      await delay(backoffMs(FIRST_PAUSE_MS, LAST_PAUSE_MS, tries, 1.2), undefined, { signal });
    }
  }

  async runs(selector: RunSelector, signal: AbortSignal) {
    const found = await this.#find(selector, signal);
    return found.map(({ info }) => ({
      node: info.machine,
      startedAt: info.startedAt,
      ending: info.ending?.text ?? '',
    }));
  }

  async lastOutput(selector: RunSelector, signal: AbortSignal): Promise<LastOutput | undefined> {
    const runs = await this.#find(selector, signal);
    const run = runs
      .filter(({ info, holders }) => selector.job || (info.ending?.isFailure ?? !holders.includes(info.node)))
      .sort((a, b) => a.info.updatedAt - b.info.updatedAt)
      .at(-1);
    if (run === undefined) return undefined;
    const progress = (await this.#locate([run], QUOTED_LINES, false, signal)).get(run.info.id);
    const lines: string[] = [''];
    const decoder = new TextDecoder();
    try {
      for await (const event of progress ? this.#output(run, progress, new LineWriter(false), false, signal) : []) {
        if (event.stream === 'mark') continue;
        const parts = `${lines.pop()}${decoder.decode(event.data, { stream: true })}`.split(/\r?\n/);
        lines.push(...parts.slice(-QUOTED_LINES - 1).map((line) => line.slice(0, QUOTED_CHARS).toWellFormed()));
      }
    } catch {
      // The caller has left.
    }
    if (lines.at(-1) === '') lines.pop();
    if (lines.length === 0) return undefined;
    const { machine, slot, updatedAt, ending } = run.info;
    const text = ending?.text ?? 'last had its log copied';
    return { node: machine, slot, at: updatedAt, ending: text, lines: lines.slice(-QUOTED_LINES) };
  }

  /** Oldest first. */
  async #find(selector: RunSelector, signal: AbortSignal, isLocal = false): Promise<Found[]> {
    const queue = isLocal ? [this.#deps.self] : this.#deps.machines().toReversed();
    const copies: { node: NodeId; info: RunInfo; end: number }[] = [];
    await inParallel(queue, PARALLEL_REQUESTS, async (node) => {
      for (const copy of await this.#deps.ask(node, LIST, selector, signal).catch(() => []))
        copies.push({ node, ...copy });
    });
    const found = new Map<string, Found>();
    // A run that goes on is newest on its own machine. After a power cut, a copy may be longer.
    const rank = ({ node, info, end }: (typeof copies)[number]): number =>
      node === info.node && !info.ending ? Number.MAX_SAFE_INTEGER : end + (info.ending ? 0.5 : 0);
    for (const { node, info } of copies.sort((a, b) => rank(b) - rank(a))) {
      const run = found.get(info.id) ?? { info, holders: [] };
      run.holders.push(node);
      if (info.ending && !run.info.ending) run.info = { ...run.info, ending: info.ending };
      found.set(info.id, run);
    }
    return [...found.values()].sort((a, b) => compareRuns(a.info, b.info));
  }

  /** Drops the holders that do not answer. */
  async #askHolder<R, A>({ holders }: Found, method: Method<R, A>, request: R, signal: AbortSignal) {
    for (let [node] = holders; node !== undefined && !signal.aborted; [node] = holders) {
      const answer = await this.#deps.ask(node, method, request, signal).catch(() => undefined);
      if (answer !== undefined) return answer;
      holders.shift();
    }
    return undefined;
  }

  /** Where to begin in each of the runs that hold the last `tail` lines. */
  async #locate(runs: readonly Found[], tail: number, follows: boolean, signal: AbortSignal) {
    const starts = new Map<string, ReadPosition>();
    let left = tail;
    for (const run of runs.toReversed()) {
      const { id } = run.info;
      const start =
        tail >= LIMITS.logsTailLines ? undefined : await this.#askHolder(run, LOCATE, { id, tail: left }, signal);
      starts.set(id, {
        offset: start?.offset ?? 0,
        skipLines: start?.skipLines ?? 0,
        end: follows ? undefined : start?.end,
      });
      left -= start?.lines ?? 0;
      if (left <= 0) break;
    }
    return starts;
  }

  /** `next`: a run that is announced at the end, but not shown. */
  async *#events(
    found: Found[],
    next: RunInfo | undefined,
    selector: RunSelector,
    options: KeptLogOptions,
    signal: AbortSignal,
  ): AsyncGenerator<LogEvent> {
    const { follow, runsBack = 0 } = options;
    const starts = await this.#locate(found, options.tail, follow !== undefined, signal);
    const writer = new LineWriter(options.timestamps === true);
    let runs = found.filter(({ info }) => starts.has(info.id));
    let shown: { info: RunInfo; progress: ReadPosition } | undefined;
    for (let tries = 0, isOver = false; ; tries++) {
      for (const run of runs) {
        const order = shown ? compareRuns(run.info, shown.info) : 1;
        if (order < 0) continue;
        if (shown === undefined || order > 0) {
          const ending = runsBack > 0 && run.info.ending ? `, and ${run.info.ending.text}` : '';
          if (shown || runs.length > 1 || runsBack > 0)
            yield* writer.mark(describeStart(run.info, shown?.info) + ending);
          shown = { info: run.info, progress: starts.get(run.info.id) ?? { offset: 0, skipLines: 0 } };
          tries = 0;
        }
        yield* this.#output(run, shown.progress, writer, follow !== undefined && run === runs.at(-1), signal);
        shown.info = run.info;
      }
      if (next) yield* writer.mark(describeStart(next, shown?.info));
      if (follow === undefined || isOver) return;
      isOver = follow.isOver();
      if (!isOver) await delay(backoffMs(FIRST_PAUSE_MS, LAST_PAUSE_MS, tries), undefined, { signal });
      runs = await this.#find(selector, signal, options.isLocal);
      if (options.runsBack !== undefined) runs = runs.filter(({ info }) => info.id === shown?.info.id);
    }
  }

  /** One run: to its present end, or with `follows` until it ends or its machine falls silent. */
  async *#output(
    run: Found,
    progress: ReadPosition,
    writer: LineWriter,
    follows: boolean,
    signal: AbortSignal,
  ): AsyncGenerator<LogEvent> {
    const { id, node, machine } = run.info;
    let until: number | undefined;
    for (let isBehind = true; ;) {
      const request: ReturnType<typeof READ.request> = { id, from: progress.offset, waits: follows && !isBehind };
      const answer = await this.#askHolder(run, READ, request, signal);
      signal.throwIfAborted();
      if (answer === undefined) break;
      if (answer.from > progress.offset) yield* writer.mark('earlier output was dropped');
      const bytes = answer.bytes.subarray(0, Math.max(0, (progress.end ?? Number.MAX_SAFE_INTEGER) - answer.from));
      yield* writer.write(decodeBatches(asBuffer(bytes)), progress);
      progress.offset = answer.from + bytes.length;
      until ??= Math.min(answer.end, progress.end ?? answer.end);
      isBehind = progress.offset < (follows ? answer.end : until);
      if (isBehind && answer.bytes.length === 0) run.holders.shift();
      if (isBehind) continue;
      if (answer.ending) run.info = { ...run.info, ending: answer.ending };
      if (run.info.ending) return;
      if (run.holders[0] !== node) break;
      progress.isSilent = false;
      if (!follows) return;
      await delay(FOLLOW_PAUSE_MS, undefined, { signal });
    }
    if (progress.isSilent) return;
    progress.isSilent = true;
    yield* writer.mark(
      run.holders.length > 0 || follows
        ? `${machine} does not answer; its last output may be missing`
        : `the rest of the output from ${machine} cannot be read`,
    );
  }
}
