import { EventEmitter, once } from 'node:events';
import type { ReplicaId, ReconcileEvent, RuntimeEffect } from '#core/reconcile/types.ts';
import { NO_DEADLINE } from '#model/boot-protocol.ts';
import { hasCode, toTaskOrgError } from '#model/errors.ts';
import type { MonoMs } from '#model/ids.ts';
import { isExclusive } from '#model/task-spec.ts';
import type { SupervisorLink } from '#ports/boot.ts';
import type { Log } from '#ports/log.ts';
import type { CreatedReplica, Runtime } from '#ports/runtime.ts';
import { type HealthChecker, healthEvent } from './health-check.ts';
import { reportingFill } from './fill-progress.ts';
import { GpuAllocator } from './gpu-allocator.ts';
import { CheckPacer } from './check-pacer.ts';
import { LoadMeter } from './load-meter.ts';
import type { LoadGauge } from '#ports/load-gauge.ts';
import { type HookRun, ReplicaHooks } from './replica-hooks.ts';
import { isMachineFault } from './machine-fault.ts';
import type { BeforeEndHook, BeforeStopHook, DataHooks, PreStartHook } from '#ports/replica-hooks.ts';
import { causeOfFailedStart, type ReplicaCause } from '#model/cause.ts';

// Runs the effects of core/reconcile (start, stop, health check, final backup) on the Docker and process runtimes, and
// posts the results as events. A replica is registered with the supervisor (`boot`) before it runs, so that its lease
// is enforced even if this agent fails. Its data is restored before it runs, and saved before `stopped` is posted.

/**
 * How long a stopping peer waits for the graceful stop of a replica with an expiring lease. Renewals have ended, so by
 * then the replica is frozen and would never exit. The next agent stops it.
 */
const FENCED_STOP_MS = 4000;

type StopEffect = Extract<RuntimeEffect, { type: 'stop' }>;

export interface RuntimeDriver {
  run(effect: RuntimeEffect): void;
  /** Passes a lease deadline to the supervisor, for every replica whose id starts with `prefix`. */
  deadline(prefix: string, deadline: MonoMs | undefined, stopAllowanceMs?: number): void;
  runtime(kind: 'docker' | 'process'): Runtime | undefined;
  /** Runtimes that answer now. */
  available(): readonly ('docker' | 'process')[];
  stop(): Promise<void>;
}

const START_TIMEOUT_MS = 300_000;
const STOP_SLACK_MS = 15_000;
const MEMORY_SAVED_MS = 120_000;
const RELIST_MS = 500;

export function createRuntimeDriver(deps: {
  readonly runtimes: readonly Runtime[];
  readonly boot: SupervisorLink;
  readonly post: (event: ReconcileEvent) => void;
  readonly checkHealth: HealthChecker;
  /** Without it, starts are not paced. */
  readonly gauge?: LoadGauge;
  /** Ids of this machine's GPUs; undefined where it has none. */
  readonly gpuIds?: () => Promise<readonly string[]>;
  readonly log: Log;
  /** A runtime began or ceased to answer. */
  readonly onAvailable?: () => void;
  /** Keeps the data of replicas with backup; undefined where this machine keeps none. */
  readonly data?: () => DataHooks | undefined;
  readonly preStart?: PreStartHook;
  readonly beforeStop?: BeforeStopHook;
  /** Resolves once the features exist, and with them `data`. */
  readonly beforeEnd?: () => Promise<readonly BeforeEndHook[]>;
}): RuntimeDriver {
  const { boot, post, log } = deps;
  const byKind = new Map(deps.runtimes.map((r) => [r.kind, r]));
  const replicas = new Set<ReplicaId>(boot.registered().keys());
  /** Replicas that were started since the machine booted. The supervisor remembers them across restarts of the peer. */
  const ofThisBoot = new Set(replicas);
  const deadlines = new Map<string, { readonly at: MonoMs; readonly stopAllowanceMs: number | undefined }>();
  const starting = new Map<ReplicaId, AbortController>();
  const hookRuns = new Map<ReplicaId, ReplicaHooks>();
  const ending = new Map<ReplicaId, AbortController>();
  /** Graceful stops in progress. Each resolves to whether it succeeded. */
  const stopping = new Map<ReplicaId, Promise<boolean>>();
  const aborted = new AbortController();
  const running = new Set<Promise<void>>();
  const answering = new Set<'docker' | 'process'>();
  /** Runtimes that reported `down`. They are not listed again until they report `up`. */
  const down = new Set<'docker' | 'process'>();

  const meter = deps.gauge && new LoadMeter(deps.gauge);
  /** Emits the prefix of a lease that has become valid. */
  const leased = new EventEmitter().setMaxListeners(0);

  const gpus = new GpuAllocator({
    installed: deps.gpuIds ?? (async () => []),
    replicas: async () =>
      (await Promise.all(deps.runtimes.filter((r) => answering.has(r.kind)).map((r) => r.list(aborted.signal)))).flat(),
  });

  const setAnswering = (kind: 'docker' | 'process', answers: boolean): void => {
    if (answering.has(kind) === answers) return;
    if (answers) answering.add(kind);
    else answering.delete(kind);
    deps.onAvailable?.();
  };

  const track = (work: Promise<void>): void => {
    const tracked = work.finally(() => running.delete(tracked));
    running.add(tracked);
  };

  const prefixOf = (replicaId: ReplicaId): string => replicaId.slice(0, replicaId.lastIndexOf('.') + 1);

  /** A replica's next start or stop cancels the hooks of the last. */
  function replaceHooks(replicaId: ReplicaId): ReplicaHooks {
    hookRuns.get(replicaId)?.cancel();
    const hooks = new ReplicaHooks(replicaId, post, aborted.signal);
    hookRuns.set(replicaId, hooks);
    return hooks;
  }

  async function start(effect: Extract<RuntimeEffect, { type: 'start' }>): Promise<void> {
    const { replicaId } = effect;
    let { replica } = effect;
    log.debug({ copyId: replicaId }, 'starting replica');
    const runtime = byKind.get(replica.spec.runtime);
    if (!runtime)
      return post({
        type: 'start-failed',
        replicaId,
        error: `this machine has no ${replica.spec.runtime} runtime`,
        retryable: false,
      });
    const controller = new AbortController();
    starting.set(replicaId, controller);
    const cancelled = AbortSignal.any([controller.signal, aborted.signal]);
    let ready: Promise<void> | undefined;
    let timer: NodeJS.Timeout | undefined;
    let fillError: unknown;
    try {
      const onProgress = (words: string, cause?: ReplicaCause): void =>
        post({ type: 'start-progress', replicaId, words, cause });
      const lastSteps: ((created?: CreatedReplica) => Promise<void>)[] = [];
      const beforeRun = (step: (typeof lastSteps)[number]): void => void lastSteps.push(step);
      let postStart: HookRun | undefined;
      const afterStart = (step: HookRun): void => {
        postStart = step;
      };
      const dataSteps: (() => Promise<void>)[] = [];
      const afterRestore = (step: () => Promise<void>): void => void dataSteps.push(step);
      const stages = { afterRestore, beforeRun, afterStart };
      if (deps.preStart) replica = await deps.preStart(replica, { runtime, signal: cancelled, onProgress, ...stages });
      const late = new AbortController();
      const signal = AbortSignal.any([cancelled, late.signal]);
      const restore = async (): Promise<void> => {
        // No timeout: there may be a lot of data.
        await reportingFill(replica, onProgress, (tell) =>
          deps.data?.()?.beforeStart(replica, runtime, cancelled, tell),
        ).catch((error: unknown) => {
          fillError = error;
          throw error;
        });
        for (const step of dataSteps) await step();
        log.debug({ copyId: replicaId }, 'data of the replica is in place');
        timer = setTimeout(
          () => late.abort(new Error(`no start within ${START_TIMEOUT_MS / 1000} s`)),
          START_TIMEOUT_MS,
        );
        // After the restore, because the program may be part of the data.
        await runtime.prepare(replica, signal);
      };
      ready = restore();
      ready.catch(() => {}); // The error is reported where `ready` is awaited.
      // The container may be created during the restore, but only if the backup has all of its volumes: an engine fills
      // a new volume from the image when it creates the container.
      const inPlace = ready.then(
        () => false,
        () => false,
      );
      const bringsAll = async (): Promise<boolean> => (await deps.data?.()?.bringsAll(replica, cancelled)) ?? false;
      let isWhole = await Promise.race([inPlace, bringsAll()]);
      if (!isWhole) {
        await ready;
        // The backup's contents may not have been known before the restore.
        isWhole = await bringsAll();
      }
      const prefix = prefixOf(replicaId);
      let isLaunching = false;
      const launch = async () =>
        runtime.start(
          replica.spec.gpus > 0 ? await gpus.assign(replica) : replica,
          async (target, created) => {
            // The mount and the container are kept while the lease has lapsed. From here on, its end stops the start.
            if (replica.exclusive && !isLaunching) {
              while (!deadlines.has(prefix)) await once(leased, prefix, { signal });
              post({ type: 'launching', replicaId });
            }
            isLaunching = true;
            meter?.targets.set(replicaId, target);
            replicas.add(replicaId);
            ofThisBoot.add(replicaId);
            await boot.register(replicaId, isExclusive(replica.spec), [target]);
            const deadline = deadlines.get(prefix);
            if (isExclusive(replica.spec)) boot.deadline(replicaId, deadline?.at, deadline?.stopAllowanceMs);
            // A migration has no deadline.
            if (replica.spec.preStart !== undefined) clearTimeout(timer);
            for (const step of lastSteps.splice(0)) await step(created);
          },
          signal,
          isWhole ? ready : undefined,
        );
      const observed = await (deps.data?.()?.aroundStart?.(replica, runtime, signal, launch) ?? launch());
      // If the replica was already running, the runtime has not waited for this.
      await ready;
      log.debug({ copyId: replicaId }, 'replica started');
      // A stop is on its way if the start was cancelled.
      if (cancelled.aborted) postStart = undefined;
      post({ type: 'started', replica: observed, ...(postStart && { hasHook: true }) });
      if (postStart) track(replaceHooks(replicaId).afterStart(postStart));
    } catch (cause) {
      controller.abort(cause);
      await ready?.catch((failure: unknown) => {
        // Neither the error that is reported below, nor the cancellation that it caused.
        if (failure === cause || hasCode(failure, 'aborted') || (failure as Error)?.name === 'AbortError') return;
        log.warn({ copyId: replicaId, error: String(failure) }, 'the data of a replica could not be prepared');
      });
      const error = toTaskOrgError(cause);
      // The engine's message can quote the task's definition. It is in `why`.
      log.warn({ copyId: replicaId, code: error.code, kind: error.kind }, 'replica did not start');
      const retryable =
        error.retryable ||
        (error.code !== 'image_missing' && error.code !== 'no_runtime' && error.code !== 'invalid_input');
      post({
        type: 'start-failed',
        replicaId,
        error: error.hint ? `${error.message} (${error.hint})` : error.message,
        cause: causeOfFailedStart(error) ?? (cause === fillError ? { kind: 'fill-failed' } : undefined),
        retryable,
        machineFault: isMachineFault(error),
      });
    } finally {
      clearTimeout(timer);
      starting.delete(replicaId);
      gpus.startEnded(replicaId);
    }
  }

  async function stop(effect: StopEffect): Promise<void> {
    const { replicaId, graceful } = effect;
    const work = end(effect, stopping.get(replicaId));
    if (graceful) stopping.set(replicaId, work);
    await work;
    if (stopping.get(replicaId) === work) stopping.delete(replicaId);
  }

  /** `inOrder`: a graceful stop that this one interrupts because the lease expired. Its last backup is awaited. */
  async function end(effect: StopEffect, inOrder: Promise<boolean> | undefined): Promise<boolean> {
    const { replicaId } = effect;
    log.debug({ copyId: replicaId, inOrder: effect.graceful }, 'stopping replica');
    starting.get(replicaId)?.abort();
    ending.get(replicaId)?.abort();
    const hooks = replaceHooks(replicaId);
    const runtime = byKind.get(effect.runtime);
    try {
      if (runtime) {
        const data = deps.data?.();
        // A kill does not wait for a snapshot to end: it also works on a paused replica.
        const keepsData = data?.beforeStop(replicaId) ?? Promise.resolve(false);
        const kept = effect.graceful ? await keepsData : false;
        if (!effect.graceful) await data?.beforeKill?.(replicaId);
        const { spec } = effect;
        if (spec !== undefined)
          await hooks.beforeStop(async (signal) => deps.beforeStop?.(replicaId, spec, runtime, signal));
        const memory = kept && data?.takesMemory(replicaId) === true;
        const signal = AbortSignal.timeout(effect.graceMs + STOP_SLACK_MS + (memory ? MEMORY_SAVED_MS : 0));
        const { stopSignal } = effect;
        const keep = effect.keep && !kept;
        const graceMs = effect.graceful ? effect.graceMs : 0;
        const reason = `it did not exit within its stop grace of ${graceMs / 1000} s (${effect.reason})`;
        const onGraceExpired = (): void => post({ type: 'incident', replicaId, kind: 'killed', reason });
        if (effect.graceful || keep)
          await runtime.stop(replicaId, { stopSignal, graceMs, keep, memory, onGraceExpired }, signal);
        else await runtime.kill(replicaId, signal);
        log.debug({ copyId: replicaId, inOrder: effect.graceful }, 'replica ended');
        // The final backup precedes the release of the slot, because the successor starts from it.
        const isBackedUp = (await keepsData) && (await inOrder);
        if (!isBackedUp) await data?.afterStop(replicaId, effect.graceful || inOrder !== undefined);
        if (keep)
          log.warn(
            { copyId: replicaId },
            'another replica of this slot was chosen; the data of this one is set aside here',
          );
      }
      replicas.delete(replicaId);
      ofThisBoot.delete(replicaId);
      hookRuns.delete(replicaId);
      meter?.targets.delete(replicaId);
      boot.forget(replicaId);
      log.debug({ copyId: replicaId }, 'replica stopped, and its last backup recorded');
      post({ type: 'stopped', replicaId });
      return true;
    } catch (cause) {
      log.warn({ copyId: replicaId, error: String(cause) }, 'replica did not stop');
      post({ type: 'stop-failed', replicaId, error: toTaskOrgError(cause).message });
      return false;
    }
  }

  const isBusy = async (): Promise<boolean> => (await meter?.measure([]))?.isBusy === true;
  const pacer = meter && new CheckPacer({ cores: () => meter.idle().cores, isBusy });

  async function checkHealth(effect: Extract<RuntimeEffect, { type: 'check-health' }>): Promise<void> {
    const check = effect.replica.spec.healthCheck;
    const runtime = byKind.get(effect.replica.spec.runtime);
    if (!check || !runtime) return;
    const run = async (): Promise<void> =>
      post(await healthEvent(deps.checkHealth, runtime, effect, check.timeoutMs, aborted.signal, isBusy));
    if (pacer === undefined || check.check.type !== 'command') return await run();
    pacer.add(effect.replicaId, async () => (aborted.signal.aborted ? undefined : await run()));
  }

  async function backUp(effect: Extract<RuntimeEffect, { type: 'back-up' }>): Promise<void> {
    const { replicaId, replica, hasSucceeded } = effect;
    // An engine can remember an exit code of 0 whose output a power cut took from the page cache.
    if (hasSucceeded && !ofThisBoot.has(replicaId))
      return post({ type: 'backed-up', replicaId, result: 'data-lost', error: '' });
    const stopped = new AbortController();
    ending.set(replicaId, stopped);
    const signal = AbortSignal.any([stopped.signal, aborted.signal]);
    try {
      const hooks = (await deps.beforeEnd?.()) ?? [];
      const ended = { ...replica, replicaId, hasSucceeded };
      const calls = replica.spec.job === undefined ? [] : hooks.map(async (hook) => hook(ended, signal));
      // A retry must not overlap a hook that is still running.
      await Promise.allSettled(calls);
      const error = (await Promise.all(calls)).filter(Boolean).join('; ');
      if (effect.needsBackup && ofThisBoot.has(replicaId))
        await deps.data?.()?.afterCompletion(replicaId, replica, aborted.signal);
      post({ type: 'backed-up', replicaId, result: 'recorded', error });
    } catch (cause) {
      if (signal.aborted) return;
      const error = toTaskOrgError(cause).message;
      log.warn({ copyId: replicaId, error }, 'the results of an ended replica could not be saved');
      post({ type: 'backed-up', replicaId, result: 'failed', error });
    } finally {
      if (ending.get(replicaId) === stopped) ending.delete(replicaId);
    }
  }

  async function listAndPost(runtime: Runtime): Promise<void> {
    const observed = await runtime.list(aborted.signal);
    for (const replica of observed) replicas.add(replica.replicaId);
    setAnswering(runtime.kind, true);
    post({ type: 'listing', runtime: runtime.kind, replicas: observed });
  }

  /** Lists the runtime's replicas, retrying until it answers or reports `down`. */
  async function relist(runtime: Runtime): Promise<void> {
    while (!aborted.signal.aborted && !down.has(runtime.kind)) {
      try {
        return await listAndPost(runtime);
      } catch (error) {
        log.debug({ runtime: runtime.kind, error: String(error) }, 'listing failed, trying again');
        await new Promise((resolve) => setTimeout(resolve, RELIST_MS));
      }
    }
  }

  async function watch(runtime: Runtime): Promise<void> {
    const watching = runtime.events((event) => {
      if (event.type === 'exited') {
        post({
          type: 'exited',
          replicaId: event.replicaId,
          exitCode: event.exitCode,
          error: event.oomKilled ? 'out of memory' : '',
          ...(event.oomKilled && { isOutOfMemory: true }),
        });
      } else if (event.type === 'down') {
        down.add(runtime.kind);
        setAnswering(runtime.kind, false);
        log.warn({ runtime: runtime.kind, reason: event.reason }, 'runtime does not answer');
        post({ type: 'runtime-down', runtime: runtime.kind, reason: event.reason });
      } else {
        down.delete(runtime.kind);
        track(relist(runtime));
      }
    }, aborted.signal);
    await relist(runtime);
    await watching;
  }

  // The peer takes events only once it has this driver.
  if (meter) queueMicrotask(() => post(meter.idle()));
  for (const runtime of byKind.values()) {
    track(
      watch(runtime).catch((error: unknown) => {
        if (!aborted.signal.aborted) log.error({ runtime: runtime.kind, error: String(error) }, 'runtime watch ended');
      }),
    );
  }

  return {
    run: (effect) => {
      if (effect.type === 'start') track(start(effect));
      else if (effect.type === 'stop') track(stop(effect));
      else if (effect.type === 'back-up') track(backUp(effect));
      else if (effect.type === 'measure-load') void meter?.measure(effect.replicaIds).then(post);
      else track(checkHealth(effect));
    },
    deadline: (prefix, deadline, stopAllowanceMs) => {
      // The supervisor fences at the deadline that it already has.
      if (deadline === undefined) return void deadlines.delete(prefix);
      deadlines.set(prefix, { at: deadline, stopAllowanceMs });
      leased.emit(prefix);
      for (const replicaId of replicas)
        if (replicaId.startsWith(prefix)) boot.deadline(replicaId, deadline, stopAllowanceMs);
    },
    runtime: (kind) => byKind.get(kind),
    available: () => [...answering].sort(),
    stop: async () => {
      aborted.abort();
      const late = Promise.withResolvers<void>();
      const isFenced = (replicaId: ReplicaId): boolean =>
        (deadlines.get(prefixOf(replicaId))?.at ?? NO_DEADLINE) < NO_DEADLINE;
      const timer = setTimeout(() => [...stopping.keys()].some(isFenced) && late.resolve(), FENCED_STOP_MS);
      await Promise.race([Promise.allSettled([...running]), late.promise]);
      clearTimeout(timer);
    },
  };
}
