import { setTimeout as delay } from 'node:timers/promises';
import type { ClientResult } from '#core/peer/types.ts';
import type { FeatureContext } from '#features/context.ts';
import { beginPruning, endAttempt, type Outcome, pinRoots, recordSnapshot } from '../core/commands.ts';
import { attemptOf, type Run, type Target, type TargetSettings, targets } from '../model.ts';
import { type Call, failureOf } from '../runner/protocol.ts';
import type { RunProgress } from '../schemas.ts';
import { openAccess } from './access.ts';
import { inRunner } from './runner-process.ts';

const RETRY_MS = 500;
const STALL_MS = 15 * 60_000;
/** What may be under way before one request finishes and shows progress. */
const IN_FLIGHT_BYTES = 256 * 1024 ** 2;

const stallMsOf = ({ bytesPerSecond = Infinity }: TargetSettings): number =>
  STALL_MS + Math.round(IN_FLIGHT_BYTES / bytesPerSecond) * 1000;

export interface Attempts {
  /** Starts the attempts that the records give to this machine, and ends all others. */
  reconcile(): void;
  progressOf(epoch: number): RunProgress | undefined;
  stop(): Promise<void>;
}

interface Running {
  readonly name: string;
  readonly stopping: AbortController;
  ended?: Promise<void>;
  progress?: RunProgress;
}

export function createAttempts(ctx: FeatureContext): Attempts {
  const { driver, clock, log } = ctx;
  const running = new Map<number, Running>();
  const meta = () => ({ by: driver.peer.self, at: clock.wall() });
  const current = (name: string): Target | undefined => targets.get(driver.peer.state(), name);
  let isStopped = false;

  /** Outlasts an election or a lost quorum. Throws if the cluster refuses, or `signal` aborts. */
  async function persist(ask: () => Promise<ClientResult>, signal: AbortSignal): Promise<void> {
    for (; ; await delay(RETRY_MS, undefined, { signal })) {
      const answer = await ask();
      if (answer.ok && !answer.result.ok) throw new Error(answer.result.reason);
      if (answer.ok) return;
    }
  }

  async function confirm(name: string, epoch: number, signal: AbortSignal): Promise<Target> {
    await persist(() => driver.readCurrent(), signal);
    const target = current(name);
    if (target === undefined || attemptOf(target)?.epoch !== epoch)
      throw new Error('the run was taken from this machine');
    return target;
  }

  async function answer(call: Call, name: string, epoch: number, signal: AbortSignal): Promise<void> {
    if (call.type === 'confirm') return void (await confirm(name, epoch, signal));
    const command =
      call.type === 'pin'
        ? pinRoots.create(meta(), { name, epoch, part: call.part, roots: [...call.roots] })
        : call.type === 'snapshot'
          ? recordSnapshot.create(meta(), { name, epoch, snapshot: call.snapshot })
          : beginPruning.create(meta(), { name, epoch });
    await persist(() => driver.propose(command), signal);
  }

  async function outcomeOf(target: Target, epoch: number, one: Running): Promise<Outcome> {
    const { name, settings, completeAt } = target;
    const { kind, sampleBytes, remove, sealed, attempt } = target.runs[0] as Run;
    const { signal } = one.stopping;
    // An earlier agent began it. The controller must wait out that runner's last deletion.
    if (attempt?.isPruning) return { kind: 'interrupted', error: { code: 'aborted', message: 'the agent restarted' } };
    const { recoveryKey, ...connection } = openAccess(ctx.dataKeys, name, sealed ?? target.sealed);
    const job = {
      kind,
      ...(sampleBytes !== undefined && { sampleBytes }),
      ...(remove && { remove }),
      connection,
      recoveryKey,
      settings,
      newestAt: target.snapshot?.at,
      completeAt,
      mayDelete: !settings.appendOnly || kind === 'prune',
      isDamaged: (target.check?.problems.length ?? 0) > 0,
      clusterId: ctx.clusterId,
      allow: ctx.allowList.entries(),
      dataDir: ctx.dataDir,
    };
    return (await inRunner(job, {
      signal,
      stallMs: stallMsOf(settings),
      onProgress: (progress) => void (one.progress = progress),
      onCall: (call) => answer(call, name, epoch, signal),
      onCrash: (stderr) => log.warn({ target: name, stderr }, 'the off-site runner wrote to standard error'),
    })) as Outcome;
  }

  async function run(epoch: number, one: Running): Promise<void> {
    const { name } = one;
    const { signal } = one.stopping;
    const outcome = await outcomeOf(await confirm(name, epoch, signal), epoch, one).catch(
      (error: unknown): Outcome => ({ kind: 'failed', error: failureOf(error) }),
    );
    // After a restart the run continues under the same epoch.
    signal.throwIfAborted();
    if (outcome.kind !== 'done') log.warn({ target: name, ...outcome }, 'off-site run did not finish here');
    await persist(() => driver.propose(endAttempt.create(meta(), { name, epoch, outcome })), signal);
  }

  function reconcile(): void {
    for (const [epoch, { name, stopping }] of running) if (attemptOf(current(name))?.epoch !== epoch) stopping.abort();
    for (const target of isStopped ? [] : targets.all(driver.peer.state()).values()) {
      const attempt = attemptOf(target);
      // One runner per target, also while the previous one is being ended.
      if (attempt?.node !== driver.peer.self || [...running.values()].some(({ name }) => name === target.name))
        continue;
      const one: Running = { name: target.name, stopping: new AbortController() };
      running.set(attempt.epoch, one);
      one.ended = run(attempt.epoch, one)
        .catch(async (error: unknown) => {
          const { signal } = one.stopping;
          if (!signal.aborted) log.warn({ target: one.name, error: String(error) }, 'off-site run not recorded');
          await delay(STALL_MS, undefined, { signal }).catch(() => {});
        })
        .finally(() => {
          running.delete(attempt.epoch);
          reconcile();
        });
    }
  }

  return {
    reconcile,
    progressOf: (epoch) => running.get(epoch)?.progress,
    stop: async () => {
      isStopped = true;
      for (const { stopping } of running.values()) stopping.abort();
      await Promise.all([...running.values()].map(({ ended }) => ended));
    },
  };
}
