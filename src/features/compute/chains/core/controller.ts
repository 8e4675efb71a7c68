import type { ControllerContext, ControllerResult, LeaderController } from '#core/peer/controllers.ts';
import { peerName } from '#core/state/peer-name.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Command } from '#model/commands.ts';
import { formatDuration } from '#model/human-units.ts';
import { type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import { hashText } from '#model/rendezvous.ts';
import {
  CHAIN_LIMITS,
  type ChainRecord,
  isActive,
  type SessionRecord,
  type Stage,
  type StartFailure,
} from '../model.ts';
import { QUICK_STEPS } from './allocator.ts';
import { deleteSessionCommand } from './commands.ts';
import { MachineHistory } from './machine-history.ts';
import { makePlan, type PlanResult } from './planner.ts';
import { planInput } from './problem.ts';
import { chains, sessions, variantDigest } from './records.ts';
import { adoptStep, deployStep } from './replan.ts';
import { advanceSession, isOrphan, removeOrphans, type Step } from './stages.ts';
import { brokenReplica, readyCount } from './status.ts';

// Takes each active session from its plan to running tasks, and plans again when machines come or go. It decides from the records
// and facts alone, so a new master continues where the last one stopped; only its timers start again.

const TICK_MS = 250;
/** Between two searches for a session whose plan cannot be repaired. */
const REPAIR_EVERY_MS = 500;
/** Between two searches for a better plan. */
const REVIEW_EVERY_MS = 2000;
const SWEEP_EVERY_MS = 30_000;
/** Previous stages finish their packets in this time. */
const DRAIN_MS = 2000;
/** Without an answer from the worker thread by then, the controller's own plan is used. */
const SEARCH_WAIT_MS = 5000;
/** A new master waits this long at most for the facts of live machines before it plans. */
const FACTS_WAIT_MS = 5000;
/** A busy log always has entries that are not applied yet, so a repair waits no longer for them. */
const LOG_WAIT_MS = 200;

/** Timers of one version of a session. */
interface Watch {
  readonly version: number;
  readonly since: number;
  nextRepairAt: number;
  nextReviewAt: number;
  faultySince?: number;
}

interface Fault {
  readonly reason: string;
  readonly startFailure?: StartFailure;
}

class SessionController {
  readonly #history = new MachineHistory();
  readonly #watches = new Map<string, Watch>();
  /** By task name. */
  #unreadySince = new Map<string, number>();
  /** The options of the last review that changed nothing, by session. */
  readonly #reviewed = new Map<string, string>();
  #masterSince: MonoMs | undefined;
  #sweepAt = 0;
  /** By task: why it does not start. Kept, because the error of a replica that keeps exiting changes with every restart. */
  readonly #causes = new Map<string, string>();
  #hasPlanned = false;
  /** Those that are due in this step. A repair goes first. */
  #reviews: { readonly dueAt: number; run(): Command | undefined }[] = [];

  step(ctx: ControllerContext, now: MonoMs): ControllerResult {
    this.#masterSince ??= now;
    this.#hasPlanned = false;
    this.#reviews = [];
    this.#history.observe(ctx, now);
    const meta = { by: ctx.self, at: ctx.wall };
    const all = sessions.all(ctx.state);
    const commands: Command[] = [];
    const unreadySince = new Map<string, number>();
    for (const key of this.#watches.keys()) if (!all.has(key) && this.#watches.delete(key)) this.#reviewed.delete(key);
    // One session is planned in a step. Which one must not depend on the peer, so that what-if can follow it.
    const dueAt = (key: string): number => this.#watches.get(key)?.nextRepairAt ?? 0;
    const ordered = [...all].sort(([a], [b]) => dueAt(a) - dueAt(b) || (a < b ? -1 : 1));
    for (const [key, session] of ordered) {
      const target = { chain: session.chain, session: session.name };
      const chain = chains.get(ctx.state, session.chain);
      for (const stage of session.stages) {
        if (readyCount(ctx, stage) >= (stage.started ? 1 : stage.replicas)) continue;
        // A machine in doubt reports nothing, which does not count against the start timeout of a stage that was running.
        const isInDoubt = stage.started && ctx.condition(stage.node).kind === 'unsure';
        unreadySince.set(stage.task, isInDoubt ? now : (this.#unreadySince.get(stage.task) ?? now));
      }
      if (session.expiresAt !== undefined && session.expiresAt <= ctx.wall)
        commands.push(deleteSessionCommand.create(meta, { ...target, force: true }));
      else if (chain && isActive(session)) {
        const step = this.#decide(ctx, chain, session, key, unreadySince, now);
        if (step) commands.push(advanceSession.create(meta, { ...target, version: session.version, step }));
      }
    }
    const [review] = this.#hasPlanned ? [] : this.#reviews.sort((a, b) => a.dueAt - b.dueAt);
    const reviewed = review?.run();
    if (reviewed) commands.push(reviewed);
    this.#unreadySince = unreadySince;
    for (const task of this.#causes.keys()) if (!unreadySince.has(task)) this.#causes.delete(task);
    if (now >= this.#sweepAt) {
      this.#sweepAt = now + SWEEP_EVERY_MS;
      const tasks = [...ctx.state.taskNames.keys()].filter((name) => isOrphan(ctx.state, name));
      if (tasks.length > 0) commands.push(removeOrphans.create(meta, { tasks: tasks.slice(0, CHAIN_LIMITS.handlers) }));
    }
    const isBusy = [...all.values()].some((session) => isActive(session) || session.expiresAt !== undefined);
    return { commands, wakeAt: monoMs(isBusy ? now + TICK_MS : this.#sweepAt) };
  }

  #decide(
    ctx: ControllerContext,
    chain: ChainRecord,
    session: SessionRecord,
    key: string,
    unreadySince: ReadonlyMap<string, number>,
    now: MonoMs,
  ): Step | undefined {
    const known = this.#watches.get(key);
    const watch: Watch =
      known?.version === session.version
        ? known
        : { version: session.version, since: now, nextRepairAt: 0, nextReviewAt: 0 };
    this.#watches.set(key, watch);
    const mayPlan = !this.#hasPlanned && this.#knowsMachines(ctx, session, now);
    if (session.plan === undefined) return mayPlan ? this.#firstPlan(ctx, chain, session, watch, now) : undefined;
    const faults = session.stages.flatMap((stage) => this.#faultOf(ctx, chain, stage, unreadySince, now) ?? []);
    const [fault] = faults;
    if (fault !== undefined && (session.state === 'starting' || session.expiresAt !== undefined))
      return { type: 'roll-back', ...fault, reason: `${fault.reason}; all its tasks were removed` };
    const isOutdated = session.plan.revision !== chain.revision && session.expiresAt === undefined;
    if (fault !== undefined || isOutdated) {
      if (!mayPlan || now < watch.nextRepairAt || this.#awaitsLog(ctx, watch, now)) return undefined;
      watch.nextRepairAt = now + REPAIR_EVERY_MS;
      return this.#repair(ctx, chain, session, fault ?? { reason: 'the chain or its measurements changed' }, now);
    }
    if (session.stages.some(({ task }) => unreadySince.has(task))) return undefined;
    if (session.state === 'starting' || session.isUnrepaired || session.stages.some(({ started }) => !started))
      return { type: 'started' };
    if (session.previous.length > 0) return now - watch.since >= DRAIN_MS ? { type: 'retire' } : undefined;
    if (!mayPlan || now < watch.nextReviewAt || session.expiresAt !== undefined) return undefined;
    const run = (): Command | undefined => {
      watch.nextReviewAt = now + REVIEW_EVERY_MS;
      const step = this.#review(ctx, chain, session, key, now);
      const target = { chain: session.chain, session: session.name, version: session.version };
      return step && advanceSession.create({ by: ctx.self, at: ctx.wall }, { ...target, step });
    };
    this.#reviews.push({ dueAt: watch.nextReviewAt, run });
    return undefined;
  }

  /** The scheduler moves other tasks off a lost machine at the same moment. A plan that missed them could count on the room they take. */
  #awaitsLog({ consensus, state }: ControllerContext, watch: Watch, now: MonoMs): boolean {
    watch.faultySince ??= now;
    return consensus.lastIndex > state.applied && now - watch.faultySince < LOG_WAIT_MS;
  }

  /** A plan made while one of the session's machines is in doubt would move handlers for nothing. */
  #knowsMachines(ctx: ControllerContext, session: SessionRecord, now: MonoMs): boolean {
    const isNewMaster = now - (this.#masterSince ?? now) < FACTS_WAIT_MS;
    if (isNewMaster && [...ctx.state.peers.keys()].some((id) => ctx.isAlive(id) && !ctx.facts.has(id))) return false;
    return session.stages.every(({ node }) => ctx.condition(node).kind !== 'unsure');
  }

  /** Why a stage must be replaced. */
  #faultOf(
    ctx: ControllerContext,
    { spec }: ChainRecord,
    stage: Stage,
    unreadySince: ReadonlyMap<string, number>,
    now: MonoMs,
  ): Fault | undefined {
    const machine = peerName(ctx.state, stage.node);
    const condition = ctx.condition(stage.node);
    if (condition.kind === 'lost') return { reason: `machine ${machine} of handler ${stage.handler} ${condition.why}` };
    const peer = ctx.state.peers.get(stage.node);
    if (peer?.availability === 'drain' || peer?.maintenance === 'shutdown')
      return { reason: `machine ${machine} of handler ${stage.handler} is being drained` };
    const task = taskNamed(ctx.state, stage.task);
    if (task?.desired !== 'running' || task.spec.replicas !== stage.replicas)
      return { reason: `task ${stage.task} was stopped, scaled or removed` };
    const since = unreadySince.get(stage.task);
    if (since === undefined) return undefined;
    const broken = brokenReplica(ctx, stage);
    let cause = this.#causes.get(stage.task);
    if (broken) cause ??= broken.error || 'it keeps exiting';
    else if (now - since >= spec.startTimeoutMs)
      cause ??= `not ready after ${formatDuration(spec.startTimeoutMs)} (it must listen on $PORT)`;
    if (cause === undefined) return undefined;
    this.#causes.set(stage.task, cause);
    this.#history.recordFailure(`${spec.name} ${stage.digest}`, stage, `did not start: ${cause}`, now);
    const { handler, variant } = stage;
    const text = `handler ${handler} (${variant}) did not start on ${machine}: ${cause}`;
    return {
      reason: `${text.slice(0, 800)} (see task-org logs ${stage.task})`,
      startFailure: { handler, variant },
    };
  }

  /** With `stableOnly`, machines that came up lately are left out, except those that the session uses. */
  #input(ctx: ControllerContext, chain: ChainRecord, session: SessionRecord, now: MonoMs, stableOnly: boolean) {
    this.#hasPlanned = true;
    const { name, replanAfterMs } = chain.spec;
    const isUsable = (node: NodeId) =>
      !stableOnly ||
      this.#history.isStable(node, replanAfterMs, now) ||
      session.stages.some((stage) => stage.node === node);
    return planInput(ctx, chain, {
      session,
      avoid: (handler, variant, node) =>
        isUsable(node)
          ? this.#history.failureOf(`${name} ${variantDigest(variant)}`, handler, variant.name, node, now)
          : 'has not been up for long enough',
    });
  }

  #firstPlan(ctx: ControllerContext, chain: ChainRecord, session: SessionRecord, watch: Watch, now: MonoMs) {
    if (session.needsSearch && now - watch.since < SEARCH_WAIT_MS) return undefined;
    this.#hasPlanned = true;
    const result = makePlan(planInput(ctx, chain, { session }), QUICK_STEPS);
    if (!result.isProven && !session.needsSearch) return { type: 'search', needed: true } as const;
    return adoptStep(ctx, chain, session, result);
  }

  #repair(ctx: ControllerContext, chain: ChainRecord, session: SessionRecord, fault: Fault, now: MonoMs) {
    const { reason, ...cause } = fault;
    const search = (stableOnly: boolean): PlanResult =>
      makePlan(this.#input(ctx, chain, session, now, stableOnly), QUICK_STEPS);
    const preferred = search(true);
    const { plan, problem } = preferred.plan?.meetsBounds ? preferred : search(false);
    if (plan) return { ...deployStep(ctx, chain, session, plan, reason), ...cause };
    const message = `${reason}, and ${problem}`.slice(0, 1024);
    return message === session.message ? undefined : ({ type: 'report', message, ...cause } as const);
  }

  #review(ctx: ControllerContext, chain: ChainRecord, session: SessionRecord, key: string, now: MonoMs) {
    const isBest = (accuracy: number, h: number) =>
      chain.spec.handlers[h]?.variants.every((variant) => variant.accuracy <= accuracy);
    if (session.plan?.meetsBounds && session.plan.choices.every(({ accuracy }, h) => isBest(accuracy, h)))
      return undefined;
    const input = this.#input(ctx, chain, session, now, true);
    const { handlers, capacity } = input.problem;
    const fingerprint = String(hashText(JSON.stringify([chain.revision, input.hasMeasuredLinks, handlers, capacity])));
    if (this.#reviewed.get(key) === fingerprint) return undefined;
    const result = makePlan(input, QUICK_STEPS);
    const step = adoptStep(ctx, chain, session, result);
    if (step) return step;
    // The worker thread knows nothing of this history, so it may search only when nothing is being avoided.
    const { handlers: unrestricted } = planInput(ctx, chain, { session }).problem;
    const isRestricted = unrestricted.some(({ options }, h) => options.length !== handlers[h]?.options.length);
    this.#reviewed.set(key, fingerprint);
    return result.isProven || isRestricted ? undefined : ({ type: 'search', needed: true } as const);
  }
}

export const sessionController: LeaderController = {
  name: 'chains',
  isActive: (state) => chains.all(state).size > 0,
  create: () => {
    const controller = new SessionController();
    return (ctx, now) => controller.step(ctx, now);
  },
};
