import type { PeerNotice } from '#core/peer/types.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { EventView } from '#services/api/schemas.ts';
import { look, nodeName, viewEvent, viewSlot } from '#services/api/views.ts';
import type { PageEvent } from './event-order.ts';
import {
  addSteps,
  advanceTrace,
  type Failover,
  isOwnerEvent,
  type LostReplica,
  type Observation,
  type Owner,
  startTrace,
  type Trace,
} from './failover.ts';

const MAX_EVENTS = 100;
const LOSS_SHOWN_MS = 3_600_000;
/** An election this close to a death is shown as part of its failover. */
const ELECTION_MS = 10_000;
/** The master may react to a loss this long before this peer suspects it. */
const MASTER_LEAD_MS = 2000;
/** An older sign of life has nothing to do with the death. */
const SILENCE_MS = 15_000;
const MIN_PAUSE_MS = 20;
/** The pause after an observation is this many times its cost, which bounds the share of the event loop. */
const PAUSE_FACTOR = 20;
const WORDS: Readonly<Record<string, string>> = {
  suspect: 'stops answering',
  dead: 'is declared dead',
  left: 'has left',
  'agent-down': 'answers, but its agent does not',
};

export type OwnersOf = (state: ClusterState, task: TaskRecord) => Owner[];

/** What this peer saw of machines, elections and the latest failover, which the cluster's log does not record. Kept in memory. */
export class MemberHistory {
  readonly events: PageEvent[] = [];
  readonly #api: ApiContext;
  readonly #ownersOf: OwnersOf;
  #leader: NodeId | null = null;
  #death: PageEvent | undefined;
  #trace: Trace | undefined;
  /** The dead machine's. */
  #lastReport: unknown;
  /** Of chains and strategies, not yet observed, with the time of their arrival. */
  #ownerEvents: EventView[] = [];
  #timer: NodeJS.Timeout | undefined;
  #pauseMs = MIN_PAUSE_MS;

  constructor(api: ApiContext, ownersOf: OwnersOf) {
    this.#api = api;
    this.#ownersOf = ownersOf;
  }

  record(notice: PeerNotice): void {
    const { driver, clock } = this.#api;
    if (notice.type === 'member') {
      const { id, to } = notice.change;
      const event = this.#add(`node.${to}`, id, WORDS[to] ?? `is ${to}`);
      if (to === 'dead') this.#begin(id, event);
      else if (to === 'alive' && event.subject === this.#trace?.node && this.#trace.endedAt === undefined)
        this.#addStep(event, { endedAt: event.at });
    } else if (notice.type === 'role' && notice.leader !== null && notice.leader !== this.#leader) {
      this.#leader = notice.leader;
      const event = this.#add('role', notice.leader, 'is elected master');
      if (this.#death && event.at < this.#death.at + ELECTION_MS) this.#addStep(event);
    } else if (notice.type === 'cluster-event' && isOwnerEvent(notice.event)) {
      const event = { ...viewEvent(driver.peer, notice.event), at: clock.wall() };
      this.#ownerEvents = [...this.#ownerEvents, event].slice(-MAX_EVENTS);
    }
    // Also while no page is open, since steps are dated when they are seen.
    if (this.#hasWork()) this.#timer ??= setTimeout(() => this.#observe(), this.#pauseMs).unref();
  }

  lastFailover(): Failover | null {
    this.#observe();
    if (!this.#trace || !this.#isShown()) return null;
    const { awaited: _awaited, owners: _owners, firstIndex: _firstIndex, ...failover } = this.#trace;
    return failover;
  }

  stop(): void {
    clearTimeout(this.#timer);
  }

  #isShown = (): boolean => this.#api.clock.wall() - (this.#trace?.at ?? -Infinity) < LOSS_SHOWN_MS;
  #hasWork = (): boolean => this.#isShown() && (this.#trace?.awaited.length !== 0 || this.#ownerEvents.length > 0);

  #add(type: string, node: NodeId, text: string): PageEvent {
    const { driver, clock } = this.#api;
    const subject = nodeName(driver.peer, node);
    const after = driver.peer.state().applied;
    const event = { index: 0, after, at: clock.wall(), type, subject, message: `${subject} ${text}` };
    this.events.push(event);
    if (this.events.length > MAX_EVENTS) this.events.shift();
    return event;
  }

  #addStep({ at, message }: PageEvent, fields: Pick<Trace, 'endedAt'> = {}): void {
    this.#trace &&= addSteps({ ...this.#trace, ...fields }, [{ at, text: message }]);
  }

  #begin(node: NodeId, death: PageEvent): void {
    const before = this.events.filter(({ subject, type }) => subject === death.subject && type !== 'role').at(-2);
    const first = before?.type === 'node.suspect' ? before : death;
    const causes = this.events
      .slice(this.events.indexOf(first))
      .filter((event) => event === first || event === death || event.type === 'role')
      .map(({ at, message }) => ({ at, text: message }));
    // As in the phases of `why`, the failover begins with the last sign of life, if this peer was listening.
    const { clock, driver } = this.#api;
    const heardAt = clock.wall() - (clock.mono() - (driver.peer.members().get(node)?.lastHeardAt ?? -Infinity));
    if (heardAt < first.at && first.at - heardAt < SILENCE_MS)
      causes.unshift({ at: Math.round(heardAt), text: `${death.subject} is last heard` });
    this.#death = death;
    this.#lastReport = this.#api.driver.peer.facts().get(node) ?? null;
    this.#trace = startTrace(death.subject, causes, this.#replicasOf(node));
    this.#ownerEvents = this.#ownerEvents.filter(({ at }) => at >= first.at - MASTER_LEAD_MS);
  }

  /** The machine's last report has those that the master has moved already, and the records those that it never reported. */
  #replicasOf(node: NodeId): LostReplica[] {
    const { peer } = this.#api.driver;
    const state = peer.state();
    const reported = peer.facts().get(node)?.copies ?? [];
    const slots = [
      ...reported.filter((one) => one.state === 'running'),
      ...(state.assignments.get(node)?.values() ?? []),
    ];
    return [...new Map(slots.map((one) => [`${one.taskId}/${one.slot}`, one])).values()].flatMap(({ taskId, slot }) => {
      const task = state.tasks.get(taskId);
      // The proxy of the domains does not move, so a failover does not wait for it.
      if (task?.spec.managed && task.spec.mode === 'global') return [];
      return task && !isInTestStack(task.spec) ? { taskId, slot, owners: this.#ownersOf(state, task) } : [];
    });
  }

  #observe(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    if (!this.#trace || !this.#hasWork()) return;
    const started = performance.now();
    const { driver, clock } = this.#api;
    const { peer } = driver;
    const context = look(peer, new Map());
    const slotOf: Observation['slotOf'] = ({ taskId, slot }) => {
      const task = peer.state().tasks.get(taskId as TaskId);
      const record = task?.slots[slot];
      if (task?.desired !== 'running' || record === undefined) return undefined;
      const { node, nodeId, state, health } = viewSlot(context, task, record);
      // The surplus slots of a global task.
      if (state === 'finished' && task.spec.mode === 'global') return undefined;
      const decisions = task.decisions
        .filter((one) => one.slot === slot)
        .map((one) => ({ index: one.index, what: one.what, node: one.node && nodeName(peer, one.node) }));
      // A machine that has just returned has not yet replaced its report from before the death.
      const isStale = nodeId !== peer.self && peer.facts().get(nodeId as NodeId) === this.#lastReport;
      return {
        task: task.spec.name,
        hasSiblings: task.slots.length > 1,
        decisions,
        node,
        state: isStale ? 'lost' : state === 'running' && health === 'starting' ? health : state,
      };
    };
    this.#trace = advanceTrace(this.#trace, { slotOf, events: this.#ownerEvents.splice(0) }, clock.wall());
    // In the list of events too, the death precedes its effects, although they may have reached this peer first.
    if (this.#death)
      Object.assign(this.#death, { after: Math.min(this.#death.after ?? 0, this.#trace.firstIndex - 1) });
    this.#pauseMs = Math.max(MIN_PAUSE_MS, PAUSE_FACTOR * (performance.now() - started));
  }
}
