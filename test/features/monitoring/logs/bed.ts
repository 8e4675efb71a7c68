import { appendFileSync, mkdirSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { onTestFinished } from 'vitest';
import { openProcessOutput } from '#adapters/process/process-output.ts';
import { createAnswerer } from '#features/monitoring/logs/answers.ts';
import { Capture } from '#features/monitoring/logs/capture.ts';
import { Copier } from '#features/monitoring/logs/copier.ts';
import { COPY, type Method } from '#features/monitoring/logs/messages.ts';
import { LOG_LIMITS, type RunInfo } from '#features/monitoring/logs/model.ts';
import { LogReader } from '#features/monitoring/logs/reader.ts';
import type { RunFile } from '#features/monitoring/logs/run-file.ts';
import { LogStore } from '#features/monitoring/logs/store.ts';
import { encodeCbor } from '#model/cbor.ts';
import { type NodeId, taskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { KeptLogOptions } from '#ports/kept-logs.ts';
import type { Log } from '#ports/log.ts';

export const NEVER = new AbortController().signal;
const QUIET = { warn: () => {} } as unknown as Log;

export function temporaryDirectory(): string {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-logs-'));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true, maxRetries: 5 }));
  return dir;
}

export const runInfo = (node: string, generation: number, more: Partial<RunInfo> = {}): RunInfo => ({
  id: generation.toString(16).padStart(32, '0'),
  taskId: taskId('t1'),
  name: 'web',
  slot: 0,
  replicaId: `t1.0.1.${generation}.1`,
  runtime: 'process',
  node: node as NodeId,
  machine: node,
  order: [1, 1, generation],
  startedAt: 0,
  updatedAt: 0,
  ...more,
});

/** Machines with real files, whose requests are function calls, and whose clock the test moves. */
export class LogBed {
  readonly dir = temporaryDirectory();
  /** Known to be gone; and not answering although they count as alive. */
  readonly dead = new Set<string>();
  readonly cutOff = new Set<string>();
  /** By the constraints of every task. */
  readonly excluded = new Set<string>();
  readonly #machines = new Map<
    string,
    { store: LogStore; copier: Copier; answer: ReturnType<typeof createAnswerer> }
  >();
  now = 0;
  /** Runs before each request is answered. */
  beforeRequest = async (_method: string): Promise<void> => {};

  constructor(names: readonly string[]) {
    for (const name of names) this.restart(name);
  }

  machine(name: string) {
    return this.#machines.get(name) ?? this.restart(name);
  }

  /** A new agent on the same files. */
  restart(name: string) {
    const store = new LogStore(join(this.dir, name, 'logs'), QUIET);
    const copier = new Copier({
      store,
      candidates: () => this.#alive().filter((node) => node !== name),
      mayHold: (node) => !this.excluded.has(node),
      send: (to, parts) => this.#ask(name, to, COPY, parts),
      nameOf: (node) => node,
      now: () => this.now,
    });
    const machine = { store, copier, answer: createAnswerer(store, copier, async () => {}) };
    this.#machines.set(name, machine);
    return machine;
  }

  /** Captures a process's output; of a stored run, from where that stopped. */
  capture(of: RunInfo | RunFile, backlogBytes = 0) {
    const info = 'header' in of ? of.info : of;
    const { store, copier } = this.machine(info.node);
    const run = 'header' in of ? of : store.create(of);
    const dir = join(this.dir, info.id);
    mkdirSync(dir, { recursive: true });
    const capture = new Capture(run, openProcessOutput(dir, run.header.source ?? 'start'), backlogBytes, {
      bootId: '',
      clock: { mono: () => this.now, wall: () => this.now },
      bytesPerSecond: () => LOG_LIMITS.bytesPerSecond,
      onChanged: () => copier.onChanged(run),
    });
    onTestFinished(() => capture.suspend());
    const write = (data: string | Uint8Array): void => appendFileSync(join(dir, 'stdout.log'), data);
    /** One round of the service. */
    const second = async (data: string | Uint8Array = ''): Promise<void> => {
      write(data);
      this.now += 1000;
      await capture.poll();
      await store.flush(run);
      await copier.round();
    };
    return { run, write, second, finish: (text = 'ended') => capture.finish({ text, isFailure: true }) };
  }

  async repair(name: string): Promise<void> {
    const { copier } = this.machine(name);
    copier.findRepairs();
    this.now += 10_000;
    copier.findRepairs();
    await copier.round();
  }

  reader(self: string): LogReader {
    return new LogReader({
      self: self as NodeId,
      machines: () => this.#alive(),
      ask: (node, method, request) => this.#ask(self, node, method, request),
    });
  }

  /** Bytes as Latin-1, and marks in angle brackets without their times. */
  async logs(self: string, options: Partial<KeptLogOptions> = {}, onText = (_all: string): unknown => undefined) {
    let text = '';
    const events = await this.reader(self).read({ name: 'web' }, { tail: LIMITS.logsTailLines, ...options }, NEVER);
    for await (const event of events ?? []) {
      text +=
        event.stream === 'mark'
          ? `<${event.text.replace(/ at \S+Z/, '')}>`
          : Buffer.from(event.data).toString('latin1');
      await onText(text);
    }
    return text;
  }

  #alive(): NodeId[] {
    return [...this.#machines.keys()].filter((name) => !this.dead.has(name)) as NodeId[];
  }

  async #ask<R, A>(from: string, to: string, method: Method<R, A>, request: R): Promise<A> {
    if (this.dead.has(to) || this.cutOff.has(to)) throw new Error('no answer');
    await this.beforeRequest(method.name);
    const answer = this.machine(to).answer(method.name, encodeCbor(request), NEVER, from as NodeId);
    return method.answer((await answer) as Uint8Array);
  }
}
