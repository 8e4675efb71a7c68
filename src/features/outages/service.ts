import { setTimeout as delay } from 'node:timers/promises';
import type { SlotKey } from '../../core/lease/types.ts';
import type { DesiredReplica } from '../../core/reconcile/types.ts';
import { dataSetLocation } from '../../core/state/data-location.ts';
import { peerName } from '../../core/state/peer-name.ts';
import { pollUntil } from '../../driver/retry.ts';
import { dataSetOf } from '../../model/backups.ts';
import { encodeCbor, readMessage } from '../../model/cbor.ts';
import { clusterSupports } from '../../model/cluster-version.ts';
import type { NodeId } from '../../model/ids.ts';
import { OUTAGE_VERSION, type OutagePhase } from '../../model/outage.ts';
import { checker, NodeIdSchema, Null, Whole } from '../../model/record-schemas.ts';
import type { DataHooks } from '../../ports/replica-hooks.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import { tryAsk } from '../../services/remote/ask-peer.ts';
import type { FeatureContext } from '../context.ts';
import { recordOutage } from './core.ts';
import { type Outage, OutageTracker, reportOf } from './core/tracker.ts';

/** Asks how many milliseconds ago a peer last heard a machine before its latest death. */
const METHOD_SILENCE = 'outages.silence';
const ASK = { peers: 3, timeoutMs: 1000 } as const;
/** A successor that is still not routed then gets no report. */
const ROUTED = { everyMs: 20, timeoutMs: 60_000 } as const;
const RETRY_MS = 1000;

export interface OutageService extends FeatureService {
  /** The same service, whose pre-start hook counts as `phase`. */
  timed(phase: OutagePhase, service: FeatureService): FeatureService;
  timedData(hooks: DataHooks): DataHooks;
}

/** `isRouted`: whether this machine sends clients to its replica of the slot. */
export function createOutageService(ctx: FeatureContext, isRouted: (slot: SlotKey) => boolean): OutageService {
  const { driver, clock, transport } = ctx;
  const { peer } = driver;
  const tracker = new OutageTracker(peer);
  const closing = new AbortController();
  const { signal } = closing;
  let unsubscribe = (): void => {};

  /** The latest that this peer, the master or an accuser knows of: each hears a machine only a few times a second. */
  async function lastHeard({ previousNode, noticedAt }: Outage): Promise<number | undefined> {
    const own = tracker.deaths.get(previousNode);
    const others = new Set([peer.leader() ?? peer.self, ...(own?.accusers ?? [])].filter((id) => id !== peer.self));
    const options = { payload: encodeCbor(previousNode), timeoutMs: ASK.timeoutMs };
    const askedAt = clock.mono();
    const ask = (id: NodeId) => tryAsk(transport, id, METHOD_SILENCE, checker(Null(Whole())), options);
    const ages = await Promise.all([...others].slice(0, ASK.peers).map(ask));
    const times = [own?.heardAt, ...ages.map((ms) => (typeof ms === 'number' ? askedAt - ms : undefined))];
    const before = times.filter((at): at is number => at !== undefined && at <= noticedAt);
    return before.length === 0 ? undefined : Math.max(...before);
  }

  async function report(ended: Outage): Promise<void> {
    const { taskId, slot, startedAs: generation } = ended;
    if (!(await pollUntil(() => isRouted(ended), { ...ROUTED, clock, signal }))) return;
    const [routedAt, at] = [clock.mono(), clock.wall()];
    const outage = reportOf(ended, ended.kind === 'failover' ? await lastHeard(ended) : undefined, routedAt);
    if (outage === undefined || generation === undefined || !clusterSupports(peer.state(), OUTAGE_VERSION)) return;
    const command = recordOutage.create({ by: peer.self, at }, { taskId, slot, generation, outage });
    while (!(await driver.propose(command)).ok) await delay(RETRY_MS, undefined, { signal });
  }

  function advance(): void {
    for (const ended of tracker.advance(clock.mono()))
      report(ended).catch(
        (error: unknown) => signal.aborted || ctx.log.warn({ error: String(error) }, 'an outage was not recorded'),
      );
  }

  /** A step that fails keeps its phase until the next attempt. */
  async function during<T>(replica: DesiredReplica, phase: OutagePhase, step: () => Promise<T>): Promise<T> {
    tracker.starting(replica, phase, clock.mono());
    const result = await step();
    tracker.starting(replica, 'container', clock.mono());
    return result;
  }

  return {
    timed: (phase, service) => {
      const { preStart } = service;
      return preStart
        ? { ...service, preStart: (replica, start) => during(replica, phase, () => preStart(replica, start)) }
        : service;
    },
    timedData: (hooks) => ({
      ...hooks,
      beforeStart: (replica, ...rest) => {
        const { kind } = dataSetLocation(peer.state(), dataSetOf(replica.spec.name, replica.slot));
        return during(replica, kind === 'replicated' ? 'mount' : 'data', () => hooks.beforeStart(replica, ...rest));
      },
    }),
    views: {
      slotFields: (task, slot) => {
        const outage = tracker.of({ taskId: task.id, slot });
        if (outage === undefined) return {};
        const { kind, previousNode, noticedAt } = outage;
        const heardAt = kind === 'failover' ? tracker.deaths.get(previousNode)?.heardAt : undefined;
        // Whole seconds, so that the page is not sent the task again with every update.
        const seconds = Math.floor((clock.mono() - Math.min(heardAt ?? noticedAt, noticedAt)) / 1000);
        return { outage: { kind, previousNode: peerName(peer.state(), previousNode), seconds } };
      },
      metrics: async () => (await import('./service/metrics.ts')).outageMetrics(peer.state()),
    },
    onRequest: (method, payload) => {
      if (method !== METHOD_SILENCE) return undefined;
      const heardAt = tracker.deaths.get(readMessage(payload, checker(NodeIdSchema), method))?.heardAt;
      return Promise.resolve(encodeCbor(heardAt === undefined ? null : Math.round(clock.mono() - heardAt)));
    },
    start: () => {
      unsubscribe = ctx.notices.subscribe((notice) => {
        if (notice.type === 'member' && notice.change.to === 'dead') tracker.memberDied(notice.change, clock.mono());
        if (notice.type === 'tasks-changed') tracker.tasksChanged(notice.tasks, clock.mono());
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
