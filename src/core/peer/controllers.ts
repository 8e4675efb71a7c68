import type { Command } from '#model/commands.ts';
import { type MonoMs, monoMs, type NodeId, type TaskId, type Term } from '#model/ids.ts';
import type { ConsensusView } from '../consensus/types.ts';
import type { SlotKey } from '../lease/types.ts';
import type { ClusterView } from '../master/cluster-view.ts';
import type { MemberView } from '../membership/types.ts';
import type { ClusterState } from '../state/types.ts';
import { earlier, type PeerContext } from './context.ts';

// Runs leader controllers: pure, level-triggered functions from the records and the machines' reported facts to
// commands. They run only on an established leader (one that has applied the first entry of its term).

export interface ControllerContext extends ClusterView {
  readonly self: NodeId;
  readonly members: ReadonlyMap<NodeId, MemberView>;
  readonly consensus: ConsensusView;
}

/** Restore a slot's data on a machine, which placement then prefers. Null withdraws the preference. */
export interface Prefetch {
  readonly slot: SlotKey;
  readonly node: NodeId | null;
}

export interface ControllerResult {
  readonly prefetch?: readonly Prefetch[];
  readonly commands?: readonly Command[];
  /** Run again at this time even if nothing changes. */
  readonly wakeAt?: MonoMs;
}

export type SlotEnd = Extract<Command, { type: 'slot.end' }>;

/** `ending`: tasks whose `slot.end` was held back by `gathers`. Those enter the log just before the step's commands. */
export type ControllerStep = (ctx: ControllerContext, now: MonoMs, ending?: ReadonlySet<TaskId>) => ControllerResult;

export interface LeaderController {
  readonly name: string;
  /** Must be cheap. While it is false the controller is not run and sets no timer. */
  isActive(state: ClusterState): boolean;
  /**
   * Called once per term, so the step's own state ends with the leadership. The step runs after records, membership or
   * facts have changed, and never while its earlier commands are unapplied. Those can be lost or refused, so it must
   * decide again each time.
   */
  create(): ControllerStep;
  /**
   * Whether to hold this report back until the next step, so that one round of replication carries both. Only for tasks
   * with one slot. If leadership changes, the report is lost and its machine repeats it.
   */
  gathers?(state: ClusterState, end: SlotEnd): boolean;
  /** The most reports that `gathers` can accept now. The step runs as soon as it has them all. */
  expectedEnds?(state: ClusterState): number;
}

/** Changes within this time are handled by one step. */
const MIN_INTERVAL_MS = 20;
/** How long the first report that is held back waits for others. A round of replication costs more than a short job. */
const GATHER_MS = 10;
/** Delay after commands that did not enter the log. */
const RETRY_MS = 500;

interface Running {
  readonly controller: LeaderController;
  readonly step: ControllerStep;
  dueAt: MonoMs | undefined;
  notBefore: number;
  /** Log index of its last command. */
  awaits: number;
  readonly gathered: Map<TaskId, SlotEnd>;
}

export interface Controllers {
  /** Membership or facts changed. */
  invalidate(): void;
  /** True if a controller will propose the command with its next step. */
  gather(command: Command): boolean;
  evaluate(): void;
  nextWake(): MonoMs | undefined;
}

export function createControllers(
  ctx: PeerContext,
  controllers: readonly LeaderController[],
  deps: {
    context(leaderSince: MonoMs): ControllerContext;
    propose(commands: readonly Command[]): void;
    prefetch(order: Prefetch): void;
  },
): Controllers {
  let running: readonly Running[] = [];
  let term: Term | undefined;
  let leaderSince = monoMs(0);
  let seenIndex = -1;

  const isWaiting = (entry: Running): boolean => entry.awaits > ctx.state().applied;
  const earliest = (entry: Running): MonoMs => monoMs(Math.max(ctx.now(), entry.notBefore));

  function invalidate(): void {
    for (const entry of running)
      entry.dueAt = entry.gathered.size > 0 || entry.controller.isActive(ctx.state()) ? earliest(entry) : undefined;
  }

  function gather(command: Command): boolean {
    if (command.type !== 'slot.end') return false;
    const entry = running.find(({ controller }) => controller.gathers?.(ctx.state(), command));
    if (entry === undefined) return false;
    if (entry.gathered.size === 0) entry.notBefore = Math.max(entry.notBefore, ctx.now() + GATHER_MS);
    entry.gathered.set(command.taskId, command);
    if (entry.gathered.size >= (entry.controller.expectedEnds?.(ctx.state()) ?? Infinity)) entry.notBefore = ctx.now();
    entry.dueAt = earliest(entry);
    return true;
  }

  function run(entry: Running): void {
    const result = entry.step(deps.context(leaderSince), ctx.now(), new Set(entry.gathered.keys()));
    const { prefetch = [], wakeAt } = result;
    const commands = [...entry.gathered.values(), ...(result.commands ?? [])];
    entry.gathered.clear();
    for (const order of prefetch) deps.prefetch(order);
    entry.notBefore = ctx.now() + MIN_INTERVAL_MS;
    entry.dueAt = wakeAt === undefined ? undefined : monoMs(Math.max(wakeAt, entry.notBefore));
    if (commands.length === 0) return;
    const before = ctx.consensus().lastIndex;
    deps.propose(commands);
    entry.awaits = ctx.consensus().lastIndex;
    if (entry.awaits === before) entry.notBefore = ctx.now() + RETRY_MS;
    entry.dueAt = monoMs(entry.notBefore);
  }

  function followLeadership(): void {
    const view = ctx.leader() === ctx.self ? ctx.consensus() : undefined;
    const led = view?.role === 'leader' && view.established ? view.term : undefined;
    if (led === term) return;
    term = led;
    leaderSince = ctx.now();
    seenIndex = -1;
    running = (led === undefined ? [] : controllers).map((controller) => ({
      controller,
      step: controller.create(),
      dueAt: undefined,
      notBefore: 0,
      awaits: 0,
      gathered: new Map(),
    }));
  }

  return {
    invalidate,
    gather,
    evaluate: () => {
      followLeadership();
      if (seenIndex !== ctx.state().applied) invalidate();
      seenIndex = ctx.state().applied;
      for (const entry of running)
        if (entry.dueAt !== undefined && entry.dueAt <= ctx.now() && !isWaiting(entry)) run(entry);
    },
    nextWake: () => {
      let at: MonoMs | undefined;
      for (const entry of running) if (!isWaiting(entry)) at = earlier(at, entry.dueAt);
      return at;
    },
  };
}
