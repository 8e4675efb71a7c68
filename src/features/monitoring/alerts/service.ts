import { isWitness, keyHolders } from '#core/state/witness.ts';
import type { NodeId } from '#model/ids.ts';
import type { ApiContext } from '#services/api/context.ts';
import { quorumOf } from '#services/api/quorum.ts';
import { isThere, type LastLooks } from '#services/api/task-data.ts';
import { look, viewNode, viewTask } from '#services/api/views.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { CapacityView, Shortfall } from '#features/cluster/capacity/model.ts';
import type { FeatureContext } from '#features/context.ts';
import { repairedDamage } from '#features/data/offsite/core.ts';
import {
  backupAlerts,
  branchAlerts,
  capacityAlert,
  certificateAlert,
  checkAlerts,
  faultAlerts,
  machineAlerts,
  newerImageAlerts,
  offsiteAlerts,
  rebootAlerts,
  replicationAlerts,
  shortfallsOfLost,
  taskAlerts,
  tieBreakerAlerts,
  waitingAlerts,
} from './conditions.ts';
import { openAlerts, webhooks } from './core.ts';
import { type Alert, eventsOf } from './model.ts';
import { Outbox } from './outbox.ts';
import { Pinger } from './pinger.ts';
import { webhookRoutes } from './routes.ts';
import { openTarget } from './sealed-target.ts';
import { serverOfUrl } from '#model/dependencies.ts';
import { gitAlerts, isBeingUpdated, updateAlerts } from './update-alerts.ts';
import { isInTestStack } from '#model/test-stacks.ts';

const CHECK_MS = 2000;
/** Asking for the state of backups costs a request to each machine. */
const BACKUPS_EVERY_CHECKS = 5;

/** The master sends the alerts. Without a majority, the caretaker of each side does. For a witness, another machine does. */
export function createAlertService(ctx: FeatureContext, capacity: () => Promise<CapacityView>): FeatureService {
  const {
    driver: { peer },
    notices,
    clock,
    log,
  } = ctx;
  const outboxes = new Map<string, Outbox>();
  const pingers = new Map<string, Pinger>();
  let timer: NodeJS.Timeout | undefined;
  let lastBackups: LastLooks = new Map();
  let shortfalls: readonly Shortfall[] = [];
  let checks = 0;
  let caretaker: NodeId | null = null;
  const unsubscribe = notices.subscribe((notice) => {
    if (notice.type === 'caretaker') caretaker = (notice.alone && notice.caretaker) || null;
  });

  /** The targets are encrypted, so the first machine with the data key stands in for a witness. */
  function sendsFor(node: NodeId | null): boolean {
    if (node === null || ctx.dataKeys.length === 0) return false;
    const standIn = isWitness(peer.state(), node) ? keyHolders(peer.state()).find(isThere(peer)) : undefined;
    return (standIn ?? node) === peer.self;
  }

  async function conditions(api: ApiContext): Promise<Alert[]> {
    if (checks++ % BACKUPS_EVERY_CHECKS === 0) {
      lastBackups = await api.data.looks();
      ({ shortfalls } = await capacity());
    }
    const view = look(peer, new Map(), lastBackups, await api.views.ask());
    const { peers, dataSets } = peer.state();
    const tasks = [...peer.state().tasks.values()].filter(({ spec }) => !isInTestStack(spec));
    const nodes = [...peers.keys()].map((id) => viewNode(peer, id, clock.mono()));
    const { offsiteProblems = [], certificateProblems = [], rebootProblem, tieBreaker } = api.views.problemFields();
    return [
      ...[...dataSets.values()].flatMap(backupAlerts),
      ...nodes.flatMap(machineAlerts),
      ...nodes.flatMap(faultAlerts),
      ...[...offsiteProblems, ...repairedDamage(peer.state(), clock.wall())].flatMap(offsiteAlerts),
      ...certificateProblems.map(certificateAlert),
      ...rebootAlerts(rebootProblem),
      ...tieBreakerAlerts(tieBreaker),
      ...shortfalls.map(capacityAlert),
      ...gitAlerts(peer.state(), clock.wall()),
      ...tasks.flatMap(waitingAlerts),
      ...tasks.flatMap((task) => {
        const shown = viewTask(view, task);
        const own = taskAlerts(shown, task.spec.backup?.everyMs ?? 0, clock.wall());
        return [...(isBeingUpdated(peer.state(), task.spec.stack) ? [] : own), ...replicationAlerts(shown)];
      }),
    ];
  }

  async function check(api: ApiContext): Promise<void> {
    const stored = webhooks.all(peer.state());
    for (const senders of [outboxes, pingers])
      for (const [name, { hook }] of senders)
        if (stored.get(name)?.sinceIndex !== hook.sinceIndex) senders.delete(name);
    for (const [name, hook] of stored)
      if (hook.format === 'ping' && !pingers.has(name)) pingers.set(name, new Pinger(api, hook));
    for (const pinger of pingers.values()) void pinger.update(sendsFor(peer.leader()) && quorumOf(peer).ok);
    const hooks = [...stored].filter(([name]) => !pingers.has(name));
    if (hooks.length === 0) return;
    const common = sendsFor(caretaker) || sendsFor(peer.leader()) ? await conditions(api) : undefined;
    const { stackChecks = [] } = (common && api.views.problemFields()) ?? {};
    for (const [name, hook] of hooks) {
      const open = openAlerts.get(peer.state(), name)?.alerts ?? [];
      const outbox = outboxes.get(name) ?? new Outbox(api, hook);
      outboxes.set(name, outbox);
      const all = common?.concat(
        [...peer.state().dataSets.values()].flatMap((set) => branchAlerts(set, hook.sinceIndex)),
        updateAlerts(peer.state(), hook.sinceIndex, clock.wall()),
        newerImageAlerts(peer.state(), hook.sinceIndex),
        shortfallsOfLost(open, common),
        stackChecks.flatMap((one) => checkAlerts(one, open)),
      );
      const events = eventsOf(hook);
      void outbox.update(all?.filter(({ type }) => events.includes(type)));
    }
  }

  return {
    routes: webhookRoutes,
    views: {
      dependencies: () =>
        [...webhooks.all(peer.state()).values()].map((hook) => ({
          ...serverOfUrl(new URL(openTarget(ctx, hook).url)),
          neededFor: 'alerts',
          what: `webhook ${hook.name}`,
        })),
    },
    problems: () =>
      [outboxes, pingers].flatMap((senders) =>
        [...senders.values()].flatMap(({ problem }) => problem ?? []).slice(0, 1),
      ),
    start: (api) => {
      const onError = (error: unknown) => log.warn({ error: String(error) }, 'alerts not checked');
      timer = setInterval(() => void check(api).catch(onError), CHECK_MS);
    },
    stop: () => {
      clearInterval(timer);
      unsubscribe();
    },
  };
}
