import { randomBytes } from 'node:crypto';
import { bindsCopies } from '#model/constraint.ts';
import { bootId } from '#adapters/process/proc-fs.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaName } from '#model/generation.ts';
import type { DesiredReplica, ObservedReplica, ReconcileEvent, ReplicaId } from '#core/reconcile/types.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { stopsWhenUnhealthy } from '#model/first-check.ts';
import type { OutputReader, OutputStart } from '#ports/output-reader.ts';
import type { FeatureContext } from '#features/context.ts';
import { jobs } from '#features/compute/jobs/core.ts';
import { Capture, type CaptureDependencies } from './capture.ts';
import { compareRuns, type Ending, LOG_LIMITS, type RunInfo } from './model.ts';
import type { RunFile } from './run-file.ts';
import type { LogStore } from './store.ts';

const OPEN_TIMEOUT_MS = 5000;
/** An engine may write a stopped container's last lines a moment after its processes are gone. */
const LAST_LINES_MS = 300;
/** A listing may have been made before a start that is younger than this. */
const LISTING_AGE_MS = 5000;

interface Recording {
  readonly runtime: TaskSpec['runtime'];
  readonly openedAt: number;
  readonly reader: OutputReader;
  /** Creates the capture on first use, so that a start that fails leaves no run. */
  readonly begin: () => Capture;
  capture?: Capture;
  isUnhealthy?: boolean;
}

function exitOf(exitCode: number | null, error = ''): Ending {
  const text = `exited with code ${exitCode ?? 'unknown'}${error && ` (${error})`}`;
  return { text, isFailure: exitCode !== 0 };
}

/** Follows the starts and ends of this machine's replicas, and captures each run. */
export class Recorder {
  readonly #ctx: FeatureContext;
  readonly #store: LogStore;
  readonly #deps: CaptureDependencies;
  readonly #recordings = new Map<ReplicaId, Recording>();
  /** Runs with output that is not on disk. */
  readonly #changed = new Set<RunFile>();
  /** Replicas whose output could not be opened, and is tried again. */
  readonly #unopened = new Set<string>();
  /** Listings are handled one at a time. */
  #adopting: Promise<void>;
  #floods = 0;

  constructor(ctx: FeatureContext, store: LogStore, onChanged: (run: RunFile) => void) {
    this.#ctx = ctx;
    this.#store = store;
    this.#adopting = store.ready;
    this.#deps = {
      bootId: bootId(),
      clock: ctx.clock,
      bytesPerSecond: () => Math.min(LOG_LIMITS.bytesPerSecond, LOG_LIMITS.floodBytesPerSecond / this.#floods),
      onChanged: (run) => {
        this.#changed.add(run);
        onChanged(run);
      },
    };
  }

  /** Ends the replica's previous run, whose log the start may remove or append to. */
  async beforeStart(replica: DesiredReplica): Promise<void> {
    await this.#finish(formatReplicaId(replica), { text: 'was stopped', isFailure: false });
  }

  /** The replica exists, and has written nothing yet. */
  async beforeRun(replica: DesiredReplica): Promise<void> {
    const info = this.#describe(replica, replica.spec, this.#ctx.clock.wall());
    await this.#open(info, 'end', () => this.#store.create(info));
  }

  /** Called before reconciliation sees the event. */
  onEvent(event: ReconcileEvent): void {
    if (event.type === 'listing') {
      this.#serially(() => this.#adopt(event.runtime, event.replicas));
      return;
    }
    const replicaId = event.type === 'started' ? event.replica.replicaId : 'replicaId' in event ? event.replicaId : '';
    const recording = this.#recordings.get(replicaId);
    if (recording === undefined) {
      // A start may find the replica running already, and an exit may be of one that is just being adopted.
      if (event.type === 'started') this.#serially(() => this.#resume(event.replica));
      else if (event.type === 'exited')
        void this.#adopting.then(() => this.#recordings.get(replicaId)?.capture && this.#onEnd(replicaId, event));
    } else if (event.type === 'started') void recording.begin().poll();
    else if (event.type === 'health') recording.isUnhealthy = !event.ok;
    else if (event.type === 'exited' || event.type === 'stopped') this.#onEnd(replicaId, event);
    else if (event.type === 'start-failed' && !recording.capture) {
      recording.reader.close();
      this.#recordings.delete(replicaId);
    }
  }

  #serially(work: () => Promise<void>): void {
    this.#adopting = this.#adopting
      .then(work)
      .catch((error: unknown) => this.#ctx.log.warn({ error: String(error) }, 'logs of running replicas are not kept'));
  }

  #onEnd(replicaId: ReplicaId, event: Extract<ReconcileEvent, { type: 'exited' | 'stopped' }>): void {
    const recording = this.#recordings.get(replicaId);
    if (recording === undefined) return;
    const { taskId, slot } = recording.begin().run.info;
    const isOrdered =
      event.type === 'stopped' ||
      this.#ctx.driver.peer
        .replicas()
        .some((one) => one.taskId === taskId && one.slot === slot && one.state === 'stopping');
    const spec = this.#ctx.driver.peer.state().tasks.get(taskId)?.spec;
    const isFailure = recording.isUnhealthy === true && (spec === undefined || stopsWhenUnhealthy(spec, true));
    const ending = isOrdered
      ? { text: isFailure ? 'was stopped as unhealthy' : 'was stopped', isFailure }
      : exitOf(event.exitCode, event.error);
    if (event.type === 'exited' || isFailure) void this.#finish(replicaId, ending);
    else
      setTimeout(
        () => this.#recordings.get(replicaId) === recording && this.#finish(replicaId, ending),
        LAST_LINES_MS,
      ).unref();
  }

  /** The complete run of a replica that has exited, if it was captured. */
  async ended(replicaId: ReplicaId, hasSucceeded: boolean): Promise<RunFile | undefined> {
    await this.#adopting;
    const run = await this.#finish(replicaId, exitOf(hasSucceeded ? 0 : null));
    return run ?? this.#latestRun(replicaId);
  }

  /** Reads the new output of one run, if it is being written here. */
  async refresh({ info }: RunFile): Promise<void> {
    const capture = this.#recordings.get(info.replicaId)?.capture;
    if (capture?.run.info.id === info.id && !this.#store.isFull()) await capture.poll();
  }

  /** Reads all new output and writes it. An engine that is polled and slow does not hold up the rest. */
  async round(patience: () => Promise<unknown>): Promise<void> {
    const captures = [...this.#recordings.values()].flatMap(({ capture }) => capture ?? []);
    this.#floods = captures.filter((capture) => capture.isFlooding).length;
    if (captures.length > 0 && !this.#store.isFull())
      await Promise.race([Promise.all(captures.map((capture) => capture.poll())), patience()]);
    await this.#flush();
  }

  async stop(): Promise<void> {
    await Promise.all(
      [...this.#recordings.values()].map(({ capture, reader }) => capture?.suspend() ?? reader.close()),
    );
    this.#recordings.clear();
    await this.#flush();
  }

  async #flush(): Promise<void> {
    const runs = [...this.#changed];
    this.#changed.clear();
    await Promise.all(runs.map((run) => this.#store.flush(run)));
  }

  async #finish(replicaId: ReplicaId, ending: Ending): Promise<RunFile | undefined> {
    const recording = this.#recordings.get(replicaId);
    const capture = recording?.begin();
    await capture?.finish(ending);
    if (this.#recordings.get(replicaId) === recording) this.#recordings.delete(replicaId);
    return capture?.run;
  }

  #latestRun(replicaId: ReplicaId): RunFile | undefined {
    return this.#store
      .all()
      .filter(({ info }) => info.replicaId === replicaId && info.node === this.#ctx.transport.self)
      .sort((a, b) => compareRuns(a.info, b.info))
      .at(-1);
  }

  #describe(replica: ReplicaName, spec: TaskSpec, startedAt: number): RunInfo {
    const { taskId, slot, generation } = replica;
    const state = this.#ctx.driver.peer.state();
    const job = spec.job === undefined ? undefined : jobs.get(state, spec.job);
    const position = job?.runs.findIndex(({ id }) => id === taskId) ?? -1;
    const attempt = Number(spec.env.TASKORG_ATTEMPT) || 0;
    const constraints = spec.constraints.filter(bindsCopies);
    return {
      id: randomBytes(16).toString('hex'),
      taskId,
      name: spec.name,
      slot,
      replicaId: formatReplicaId(replica),
      runtime: spec.runtime,
      ...(job && position >= 0 && { job: { name: job.name, index: job.index, attempt, position } }),
      ...(isInTestStack(spec) && { isTemporary: true as const }),
      ...(constraints.length > 0 && { constraints }),
      node: this.#ctx.transport.self,
      machine: this.#ctx.name,
      order: [state.tasks.get(taskId)?.acceptedIndex ?? 0, generation.epoch, generation.g],
      startedAt: Math.floor(startedAt),
      updatedAt: Math.floor(startedAt),
    };
  }

  /** A replica whose output cannot be read still runs. */
  async #open({ replicaId, job, runtime }: RunInfo, from: OutputStart, runOf: () => RunFile) {
    const reader = await this.#ctx
      .runtime(runtime)
      ?.openOutput?.(replicaId, from, AbortSignal.timeout(OPEN_TIMEOUT_MS))
      .catch((error: unknown) => {
        this.#ctx.log.warn({ copyId: replicaId, error: String(error) }, 'output is not kept');
        if (from !== 'end') this.#unopened.add(replicaId);
      });
    if (!reader || this.#recordings.has(replicaId)) return void reader?.close();
    const recording: Recording = {
      runtime,
      reader,
      openedAt: from === 'end' ? this.#ctx.clock.mono() : Number.NEGATIVE_INFINITY,
      begin: () => {
        if (recording.capture) return recording.capture;
        recording.capture = new Capture(runOf(), reader, job ? LOG_LIMITS.jobBacklogBytes[runtime] : 0, this.#deps);
        this.#deps.onChanged(recording.capture.run);
        return recording.capture;
      },
    };
    this.#recordings.set(replicaId, recording);
    return recording;
  }

  /** After a restart of the agent or the engine: continues the runs that go on, and ends the others. */
  async #adopt(runtime: TaskSpec['runtime'], replicas: readonly ObservedReplica[]): Promise<void> {
    for (const replica of replicas) if (!this.#recordings.has(replica.replicaId)) await this.#resume(replica);
    const listed = new Map(replicas.map((replica) => [replica.replicaId, replica]));
    const interrupted = { text: 'was ended by a restart of its machine or engine', isFailure: true };
    for (const [replicaId, recording] of [...this.#recordings]) {
      const replica = listed.get(replicaId);
      if (recording.runtime !== runtime || !recording.capture || replica?.running) continue;
      if (this.#ctx.clock.mono() - recording.openedAt < LISTING_AGE_MS) continue;
      await this.#finish(replicaId, replica && !replica.interrupted ? exitOf(replica.exitCode) : interrupted);
    }
    for (const run of this.#store.all()) {
      if (run.isOpen || run.info.ending || run.info.node !== this.#ctx.transport.self || run.info.runtime !== runtime)
        continue;
      if (this.#unopened.has(run.info.replicaId)) continue;
      run.update({ info: { ...run.info, ending: interrupted } });
      this.#deps.onChanged(run);
    }
  }

  /** An engine that is slow once must not end the log of a replica that goes on running. */
  async #resume(replica: ObservedReplica): Promise<void> {
    const { replicaId } = replica;
    this.#unopened.delete(replicaId);
    await this.#tryResume(replica);
    if (!replica.running) this.#unopened.delete(replicaId);
    if (!this.#unopened.has(replicaId)) return;
    const again = async (): Promise<void> => {
      const runs = this.#ctx.driver.peer
        .replicas()
        .some(({ handle, state }) => handle === replica.handle && state === 'running');
      if (this.#unopened.delete(replicaId) && !this.#recordings.has(replicaId))
        await this.#resume({ ...replica, running: runs });
    };
    setTimeout(() => this.#serially(again), OPEN_TIMEOUT_MS).unref();
  }

  async #tryResume(replica: ObservedReplica): Promise<void> {
    const run = this.#latestRun(replica.replicaId);
    const source = run?.header.source;
    // After a power cut, the copy may hold output that this machine lost. Reading on would make the two differ.
    const from = source?.bootId === this.#deps.bootId ? source : undefined;
    const task = this.#ctx.driver.peer.state().tasks.get(replica.taskId);
    if (run && from && !run.info.ending) (await this.#open(run.info, from, () => run))?.begin();
    else if (
      task &&
      replica.startedAt !== null &&
      (!run || (replica.running && replica.startedAt > run.info.updatedAt))
    ) {
      const info = this.#describe(replica, taskAt(task, replica.slot).spec, replica.startedAt);
      const start = from && replica.runtime === 'process' ? from : 'start';
      (await this.#open(info, start, () => this.#store.create(info)))?.begin();
    }
  }
}
