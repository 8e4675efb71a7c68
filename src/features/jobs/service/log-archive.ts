import { mkdir, readdir, readFile, rename, rm, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import { hasCode, TaskOrgError } from '../../../model/errors.ts';
import type { TaskId } from '../../../model/ids.ts';
import { LIMITS } from '../../../model/limits.ts';
import type { LogOptions } from '../../../services/remote/remote-replicas.ts';
import { decodeFrames, encodeFrame, FRAME, type StreamFrame } from '../../../services/remote/stream-frames.ts';
import type { FeatureContext } from '../../context.ts';
import { taskIdPrefix } from '../core/attempts.ts';
import { indexOf, jobs } from '../core/records.ts';
import { JOB_LIMITS } from '../model.ts';
import { type LocalReplica, localReplicas } from './local-replicas.ts';

/** Beyond the stop grace. */
const SAVE_TIMEOUT_MS = 30_000;
const START_POLL_MS = 50;
const NEWLINE = 10;

/** The frames that hold the last `lines` lines. */
export function lastLines(frames: readonly StreamFrame[], lines: number): StreamFrame[] {
  if (lines === 0) return [];
  let left = frames.at(-1)?.body.at(-1) === NEWLINE ? lines + 1 : lines;
  for (let i = frames.length - 1; i >= 0; i--) {
    const { kind, body } = frames[i] as StreamFrame;
    const cut = body.findLastIndex((byte) => byte === NEWLINE && --left === 0);
    if (cut >= 0) return [{ kind, body: body.subarray(cut + 1) }, ...frames.slice(i + 1)];
  }
  return [...frames];
}

/** Runtimes soon forget an ended replica, so the end of a job task's output is kept in `job-logs/TASKID` until the job is removed. */
export class LogArchive {
  readonly #ctx: FeatureContext;
  readonly #dir: string;
  readonly #stopped: AbortSignal;
  readonly #saving = new Map<string, Promise<void>>();
  /** File sizes, once known. */
  readonly #sizes = new Map<string, number>();
  #assigned = new Map<string, LocalReplica>();

  constructor(ctx: FeatureContext, stopped: AbortSignal) {
    this.#ctx = ctx;
    this.#stopped = stopped;
    this.#dir = join(ctx.dataDir, 'job-logs');
  }

  /** Saves the output of job tasks that are no longer assigned to this machine. */
  onTasksChanged(): void {
    const { peer } = this.#ctx.driver;
    const { byTask } = indexOf(peer.state());
    const before = this.#assigned;
    if (before.size + byTask.size === 0) return;
    this.#assigned = new Map(
      localReplicas(peer)
        .filter(({ task }) => byTask.has(task.id))
        .map((one) => [one.task.id, one]),
    );
    for (const [id, replica] of before) {
      if (this.#assigned.has(id)) continue;
      const saved = this.#save(replica).catch((error: unknown) =>
        this.#ctx.log.warn({ task: id, error: String(error) }, 'job output could not be saved'),
      );
      this.#saving.set(
        id,
        saved.finally(() => this.#saving.delete(id)),
      );
    }
  }

  async *#fromRuntime(
    { id, task }: LocalReplica,
    options: Omit<LogOptions, 'timestamps'>,
    signal: AbortSignal,
  ): AsyncGenerator<StreamFrame> {
    for await (const { stream, data } of this.#ctx
      .runtime(task.spec.runtime)
      ?.logs(id, { ...options, timestamps: false }, signal) ?? [])
      yield { kind: FRAME[stream], body: data };
  }

  async #save(replica: LocalReplica): Promise<void> {
    const { id, spec } = replica.task;
    const frames: Uint8Array[] = [];
    let size = 0;
    let isCut = false;
    try {
      const signal = AbortSignal.timeout(spec.stopGraceMs + SAVE_TIMEOUT_MS);
      for await (const { kind, body } of this.#fromRuntime(
        replica,
        { follow: true, tail: LIMITS.logsTailLines },
        signal,
      )) {
        const frame = encodeFrame(kind, body);
        frames.push(frame);
        size += frame.length;
        while (size > JOB_LIMITS.logBytes && frames.length > 1) {
          size -= frames.shift()?.length ?? 0;
          isCut = true;
        }
      }
    } catch (error) {
      // A task that never started has no output.
      if (!hasCode(error, 'not_found'))
        frames.push(encodeFrame(FRAME.stderr, `[output is incomplete: ${String(error)}]\n`));
    }
    if (isCut) frames.unshift(encodeFrame(FRAME.stderr, '[earlier output was dropped]\n'));
    const path = join(this.#dir, id);
    await mkdir(this.#dir, { recursive: true, mode: 0o700 });
    await writeFile(`${path}.tmp`, Buffer.concat(frames));
    await rename(`${path}.tmp`, path);
    this.#sizes.set(id, size);
  }

  async *read(id: TaskId, options: Omit<LogOptions, 'timestamps'>, signal: AbortSignal): AsyncGenerator<StreamFrame> {
    const { peer } = this.#ctx.driver;
    for (let replica = this.#assigned.get(id); replica; replica = this.#assigned.get(id)) {
      if (peer.replicas().some(({ taskId, startedAt }) => taskId === id && startedAt !== null))
        return yield* this.#fromRuntime(replica, options, signal);
      if (!options.follow) return;
      await delay(START_POLL_MS, undefined, { signal });
    }
    await this.#saving.get(id);
    const bytes = await readFile(join(this.#dir, id)).catch((cause: unknown) => {
      throw new TaskOrgError('not_found', 'its machine no longer has the output', { cause });
    });
    const frames: StreamFrame[] = [];
    for await (const frame of decodeFrames(Readable.from([bytes]))) frames.push(frame);
    yield* lastLines(frames, options.tail);
  }

  /** Deletes the output and work directories of removed jobs, and empties the oldest output beyond the limit. */
  async prune(): Promise<void> {
    const files = await readdir(this.#dir).catch(() => []);
    if (files.length === 0 || !(await this.#ctx.driver.readCurrent()).ok) return;
    const kept = new Set(Array.from(jobs.all(this.#ctx.driver.peer.state()).values(), taskIdPrefix));
    const submittedAt = (file: string): number => Number.parseInt(file.slice('batch-'.length), 10);
    let total = 0;
    for (const file of files.sort((a, b) => submittedAt(b) - submittedAt(a))) {
      if (this.#stopped.aborted) return;
      const path = join(this.#dir, file);
      const [, prefix, attempt] = /^(batch-\d+-\d+)-(\d+)-/.exec(file) ?? [];
      if (prefix === undefined) continue;
      if (!kept.has(prefix)) {
        // Attempt 0 marks a stateful task, whose data outlives it.
        if (attempt !== '0') await rm(join(this.#ctx.dataDir, 'work', `${file}.0`), { recursive: true, force: true });
        await rm(path, { force: true });
        this.#sizes.delete(file);
      } else if (!file.endsWith('.tmp')) {
        const size = this.#sizes.get(file) ?? (await stat(path)).size;
        total += size;
        const isOver = total > JOB_LIMITS.logBytesPerMachine && size > 0;
        if (isOver) await writeFile(path, encodeFrame(FRAME.stderr, '[output was dropped to free disk space]\n'));
        this.#sizes.set(file, isOver ? 0 : size);
      }
    }
  }
}
