import { setTimeout as delay } from 'node:timers/promises';
import type { SlotKey } from '#core/lease/types.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { dataSetLocation } from '#core/state/data-location.ts';
import { peerName } from '#core/state/peer-name.ts';
import { pollUntil } from '#driver/retry.ts';
import { dataSetOf } from '#model/backups.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { type OutagePhase, type OutageReport, OutageReportSchema, outageMs } from '#model/outage.ts';
import { Closed, checker, Null, SlotNumber, TaskIdSchema } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { DataHooks } from '#ports/replica-hooks.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import { recordOutage } from './core.ts';
import { outageInRecords } from './core/recorded.ts';
import { adoptBeginning, type Outage, OutageTracker, reportOf } from './core/tracker.ts';

/** This request asks another peer for its report of a slot's open outage. */
const METHOD_SO_FAR = 'outages.so-far';
const Question = Closed({ taskId: TaskIdSchema, slot: SlotNumber });
const ASK = { voters: 4, timeoutMs: 1000 } as const;
/** An outage is not recorded if its successor gets no route within this timeout. */
const ROUTED = { everyMs: 20, timeoutMs: 60_000 } as const;
const RETRY_MS = 1000;

export interface OutageService extends FeatureService {
  /** Wraps a service so that the time in its pre-start hook counts as `phase`, for the tasks that `isNeeded` accepts. */
  timed(phase: OutagePhase, service: FeatureService, isNeeded?: (spec: TaskSpec) => boolean): FeatureService;
  timedData(hooks: DataHooks): DataHooks;
}

/** `isRouted` tells whether this machine sends clients to its replica of the slot. */
export function createOutageService(ctx: FeatureContext, isRouted: (slot: SlotKey) => boolean): OutageService {
  const { driver, clock, transport } = ctx;
  const { peer } = driver;
  const tracker = new OutageTracker(peer);
  const closing = new AbortController();
  const { signal } = closing;
  let unsubscribe = (): void => {};

  const comparisons = new WeakMap<Outage, Promise<void>>();

  /** Asks the master and the voters, because the voters are connected to every machine and the master gets all lease renewals. */
  async function compareWithOthers(outage: Outage): Promise<void> {
    const own = reportOf(outage, clock.mono());
    const voters = new Set([peer.leader() ?? peer.self, ...peer.consensus().membership.voters]);
    const others = [...voters].filter((id) => peer.members().get(id)?.status === 'alive' && id !== peer.self);
    const options = { payload: encodeCbor({ taskId: outage.taskId, slot: outage.slot }), timeoutMs: ASK.timeoutMs };
    const ask = (id: NodeId) => tryAsk(transport, id, METHOD_SO_FAR, checker(Null(OutageReportSchema)), options);
    const answers = await Promise.all(others.slice(0, ASK.voters).map(ask));
    adoptBeginning(
      outage,
      own,
      answers.flatMap((one) => one ?? []),
    );
  }

  async function report(ended: Outage): Promise<void> {
    const { taskId, slot, startedAs: generation } = ended;
    if (!(await pollUntil(() => isRouted(ended), { ...ROUTED, clock, signal }))) return;
    const [routedAt, at] = [clock.mono(), clock.wall()];
    await comparisons.get(ended);
    const outage = reportOf(ended, routedAt);
    if (outage === undefined || generation === undefined) return;
    const command = recordOutage.create({ by: peer.self, at }, { taskId, slot, generation, outage });
    while (!(await driver.propose(command)).ok) await delay(RETRY_MS, undefined, { signal });
  }

  function advance(): void {
    for (const ended of tracker.advance(clock.mono()))
      report(ended).catch(
        (error: unknown) => signal.aborted || ctx.log.warn({ error: String(error) }, 'an outage was not recorded'),
      );
  }

  function soFar(slot: SlotKey): OutageReport | undefined {
    const outage = tracker.of(slot);
    return outage && reportOf(outage, clock.mono());
  }

  /** Counts the time of `step` as `phase`. If the step fails, the outage stays in that phase until the next attempt. */
  async function during<T>(replica: DesiredReplica, phase: OutagePhase, step: () => Promise<T>): Promise<T> {
    const begun = tracker.starting(replica, phase, clock.mono());
    if (begun) comparisons.set(begun, compareWithOthers(begun));
    const result = await step();
    tracker.starting(replica, 'container', clock.mono());
    return result;
  }

  return {
    timed: (phase, service, isNeeded = () => true) => ({
      ...service,
      preStart: (replica, start) =>
        during(
          replica,
          isNeeded(replica.spec) ? phase : 'container',
          async () => (await service.preStart?.(replica, start)) ?? replica,
        ),
    }),
    timedData: (hooks) => ({
      ...hooks,
      beforeStart: (replica, ...rest) => {
        const { kind } = dataSetLocation(peer.state(), dataSetOf(replica.spec.name, replica.slot));
        const hasData = replica.spec.backup !== undefined || replica.spec.volumes.length > 0;
        return during(replica, kind === 'replicated' ? 'mount' : hasData ? 'data' : 'container', () =>
          hooks.beforeStart(replica, ...rest),
        );
      },
    }),
    views: {
      slotFields: (task, slot) => {
        const seen = soFar({ taskId: task.id, slot });
        const outage = seen ? { ...seen, ms: outageMs(seen) } : outageInRecords(task, slot, peer.facts(), clock.wall());
        if (outage === undefined) return {};
        // The time is in whole seconds, so that the page is not sent the task again with every update.
        const seconds = Math.floor(outage.ms / 1000);
        return { outage: { kind: outage.kind, previousNode: peerName(peer.state(), outage.previousNode), seconds } };
      },
      metrics: async () => (await import('./service/metrics.ts')).outageMetrics(peer.state()),
    },
    onRequest: (method, payload) => {
      if (method !== METHOD_SO_FAR) return undefined;
      return Promise.resolve(encodeCbor(soFar(readMessage(payload, checker(Question), method)) ?? null));
    },
    start: () => {
      unsubscribe = ctx.notices.subscribe((notice) => {
        if (notice.type === 'member' && notice.change.to === 'dead') tracker.memberDied(notice.change, clock.mono());
        if (notice.type === 'tasks-changed') tracker.tasksChanged(notice.tasks, clock.mono(), clock.wall());
        if (['member', 'role', 'tasks-changed', 'replicas-changed', 'remote-replicas-changed'].includes(notice.type))
          advance();
      });
    },
    stop: () => {
      unsubscribe();
      closing.abort();
    },
  };
}
