import { Type } from 'typebox';
import { isPaired } from '#core/consensus/take-over.ts';
import { upgradeBlockers } from '#core/peer/version-gate.ts';
import { clusterVersion } from '#model/cluster-version.ts';
import { lostWithMachine } from '#core/backup/history-loss.ts';
import { unlimitedLeasesOf } from '#core/state/unlimited-leases.ts';
import { TaskOrgError } from '#model/errors.ts';
import { onlyCopyWarnings } from '#model/history-loss.ts';
import { formatGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { type ApiContext, proposeOrThrow } from './context.ts';
import { REPLICATION_SETTING } from '#core/state/default-protection.ts';
import { fields, flag, NodeParam, OPTIONAL_BODY, route, type Routes } from './openapi.ts';
import { isNeededForMajority } from './quorum.ts';
import { recoveryRoutes } from './routes-recovery.ts';
import { ChangeView, ClusterView, EventView, itemsOf, listOf, NodeView, SettingView, TokenView } from './schemas.ts';
import { openLines } from './streaming.ts';
import { viewConsensus } from './views-consensus.ts';
import { viewSoleRelays } from './views-relays.ts';
import { isThere } from './task-data.ts';
import {
  findNode,
  listing,
  named,
  nodeName,
  oldestFactMs,
  viewEvent,
  viewMisconduct,
  viewNode,
  viewOnlyCopies,
  viewSide,
} from './views.ts';
import { expectNoConflict } from './operations.ts';

export function clusterRoutes(app: Routes, ctx: ApiContext): void {
  const { peer } = ctx.driver;

  app.get(
    '/version',
    route(
      'viewer',
      'Version and identity',
      Type.Object({ version: Type.String(), release: Type.String(), node: Type.String(), clusterId: Type.String() }),
      { errors: {} },
    ),
    () => ({ version: ctx.version, release: ctx.release, node: ctx.self, clusterId: ctx.clusterId }),
  );

  app.get('/cluster', route('viewer', 'Master, term, quorum, peers and who sees them', ClusterView), async () => {
    const state = peer.state();
    const views = await ctx.viewsOfPeers();
    const view = peer.consensus();
    const leader = peer.leader();
    const soleRelays = viewSoleRelays(peer);
    const seenBy = (id: NodeId): string[] =>
      [...views].filter(([from, seen]) => from !== id && seen[id] === 'alive').map(([from]) => nodeName(peer, from));
    return {
      clusterId: ctx.clusterId,
      name: state.cluster?.name ?? '',
      epoch: state.cluster?.epoch ?? 0,
      self: ctx.self,
      masterName: leader === null ? null : nodeName(peer, leader),
      term: view.term,
      ...viewConsensus(peer),
      ...(soleRelays.length > 0 && { soleRelays }),
      ...(state.settings.has(REPLICATION_SETTING) && { defaultReplication: state.settings.get(REPLICATION_SETTING) }),
      commit: view.commit,
      applied: state.applied,
      peers: [...state.peers.keys()].map((id) => ({
        id,
        name: nodeName(peer, id),
        status: viewNode(peer, id, ctx.clock.mono()).status,
        seenBy: seenBy(id),
      })),
      pendingSubmissions: peer.pending().size,
      side: viewSide(peer, ctx.clock.mono()),
      epochId: state.cluster?.epochId ?? '',
      version: {
        current: clusterVersion(state),
        supported: RECORDS_VERSION,
        waitingFor: upgradeBlockers(state, peer.facts(), isThere(peer)).map((id) => nodeName(peer, id)),
      },
      rejected: ctx.rejectedPeers().map((one) => ({ ...one, peer: nodeName(peer, one.peer) })),
      misconduct: viewMisconduct(peer, ctx.misconduct()),
      ...ctx.views.problemFields(),
      oldestFactMs: oldestFactMs(peer, ctx.clock.mono()),
    };
  });

  recoveryRoutes(app, ctx);

  app.get('/nodes', route('viewer', 'Machines', listOf(NodeView)), () =>
    listing(
      ctx,
      [...peer.state().peers.keys()]
        .map((id) => viewNode(peer, id, ctx.clock.mono()))
        .sort((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true })),
    ),
  );

  app.get('/nodes/:node', route('viewer', 'One machine', NodeView, { params: NodeParam }), (request) => {
    const id = findNode(peer, request.params.node);
    return { ...viewNode(peer, id, ctx.clock.mono()), ...viewOnlyCopies(peer, id) };
  });

  app.get(
    '/nodes/:node/drain',
    route('viewer', 'Fail if an operation conflicts with a drain now', Type.Object({}), { params: NodeParam }),
    async (request) => {
      await expectNoConflict(ctx, 'drain', { kind: 'drain', machines: [findNode(peer, request.params.node)] });
      return {};
    },
  );

  for (const [verb, availability, summary] of [
    ['drain', 'drain', 'Move its tasks away and give it nothing new'],
    ['undrain', 'active', 'Let it run tasks again'],
  ] as const) {
    app.post(`/nodes/:node/${verb}`, route('operator', summary, ChangeView, { params: NodeParam }), async (request) => {
      const nodeId = findNode(peer, request.params.node);
      if (verb === 'drain') await expectNoConflict(ctx, verb, { kind: verb, machines: [nodeId] });
      return proposeOrThrow(ctx, verb, { type: 'peer.update', nodeId, patch: { availability } });
    });
  }

  app.delete(
    '/nodes/:node',
    route('admin', 'Remove a machine and rotate the cluster secret', ChangeView, {
      params: NodeParam,
      querystring: fields({ force: flag('also one that is alive, or that may still run tasks that cannot fail over') }),
    }),
    async (request) => {
      const nodeId = findNode(peer, request.params.node);
      const status = viewNode(peer, nodeId, ctx.clock.mono()).status;
      const name = nodeName(peer, nodeId);
      // It would be cut off while it still has its vote, and could win at the tie-breaker.
      if (isPaired(peer.consensus().membership))
        throw new TaskOrgError('refused', `${name} has one of the two votes`, {
          hint: 'run task-org node leave on it, or task-org cluster tie-breaker rm first',
        });
      if (status === 'alive' && request.query.force !== true) {
        throw new TaskOrgError('refused', `${name} is alive`, {
          hint: `stop task-org-peer on ${name} first, or task-org node rm --force ${name}`,
        });
      }
      if (nodeId === ctx.self)
        throw new TaskOrgError('refused', 'a peer cannot remove itself', {
          hint: 'run task-org node rm on another peer',
        });
      if (isNeededForMajority(peer, nodeId))
        throw new TaskOrgError('refused', `without ${name} the voters in reach would have no majority`, {
          hint: 'start the missing machines, or remove them first',
        });
      const pinned = new Set(unlimitedLeasesOf(peer.state(), nodeId).map(([, lease]) => lease.name));
      if (pinned.size > 0 && (status === 'alive' || request.query.force !== true))
        throw new TaskOrgError(
          'refused',
          `${name} may still run ${[...pinned].sort().join(', ')}, which would then run twice`,
          {
            hint:
              status === 'alive'
                ? `run task-org node drain ${name} first`
                : `if ${name} is switched off: task-org node rm --force ${name}`,
          },
        );
      const warnings = onlyCopyWarnings(name, lostWithMachine(peer.state(), nodeId), ctx.clock.wall());
      const done = await proposeOrThrow(ctx, 'node rm', { type: 'peer.remove', nodeId });
      await ctx.rotateSecret();
      return { ...done, ...(warnings.length > 0 && { warnings }) };
    },
  );

  app.post(
    '/tokens',
    {
      ...route('admin', 'Make a join token', TokenView, {
        body: fields({
          expiresMs: Type.Optional(Type.Integer({ minimum: 1000, maximum: 30 * 86_400_000 })),
          uses: Type.Optional(Type.Integer({ minimum: 1, maximum: 10_000 })),
        }),
      }),
      ...OPTIONAL_BODY,
    },
    async (request) => {
      const expiresMs = request.body.expiresMs ?? 3_600_000;
      const uses = request.body.uses ?? 1;
      const token = await ctx.makeToken({ expiresMs, uses });
      return { token, expiresAt: ctx.clock.wall() + expiresMs, uses };
    },
  );

  app.get(
    '/events',
    route('viewer', 'List events; follow=true streams them as JSON lines', listOf(EventView), {
      querystring: fields({
        since: Type.Optional(Type.Number({ description: 'epoch ms' })),
        follow: Type.Optional(Type.Boolean()),
      }),
    }),
    async (request, reply) => {
      const since = request.query.since ?? 0;
      const kept = peer
        .state()
        .events.filter((e) => e.at >= since)
        .map((e) => viewEvent(peer, e));
      if (request.query.follow !== true) return listing(ctx, kept);
      const writeLine = openLines<EventView>(reply);
      const write = (event: EventView) => writeLine(request.redact?.(event) ?? event);
      const { raw } = reply;
      raw.flushHeaders(); // the reader knows that it listens, though nothing may happen for hours
      for (const e of kept) write(e);
      const line = (e: EventView): void => {
        // A reader that does not keep up is cut off rather than buffered for without bound.
        if (raw.writableLength > 1024 * 1024) raw.destroy();
        else write(e);
      };
      const stop = ctx.notices.subscribe((notice) => {
        if (notice.type === 'cluster-event') line(viewEvent(peer, notice.event));
        else if (notice.type === 'member')
          line({
            index: 0,
            at: notice.at,
            type: `node.${notice.change.to}`,
            subject: nodeName(peer, notice.change.id),
            message: `seen here: ${notice.change.from} -> ${notice.change.to}${notice.change.evidence.length ? ` (${named(peer, notice.change.evidence.join('; '))})` : ''}`,
          });
        else if (notice.type === 'role')
          line({
            index: 0,
            at: ctx.clock.wall(),
            type: 'role',
            role: notice.role,
            subject: nodeName(peer, ctx.self),
            message: `term ${notice.term}: this peer is ${notice.role}; master ${notice.leader === null ? 'unknown' : nodeName(peer, notice.leader)}`,
          });
        else if (notice.type === 'caretaker')
          line({
            index: 0,
            at: notice.at,
            type: 'caretaker',
            subject: notice.caretaker === null ? '' : nodeName(peer, notice.caretaker),
            message: notice.alone
              ? `no majority in reach; ${notice.caretaker === null ? 'this side chooses a caretaker' : `${nodeName(peer, notice.caretaker)} is caretaker of this side`}`
              : 'a majority is in reach again',
          });
        else if (notice.type === 'held-off')
          line({
            index: 0,
            at: notice.at,
            type: 'node.held-off',
            subject: nodeName(peer, notice.peer),
            message: `${nodeName(peer, notice.peer)} ${notice.what}: ${nodeName(peer, ctx.self)} keeps it away for ${Math.ceil(notice.forMs / 1000)} s`,
          });
        else if (notice.type === 'provisional') {
          const { order, node, at } = notice.decision;
          line({
            index: 0,
            at,
            type: 'slot.provisional',
            subject: peer.state().tasks.get(order.taskId)?.spec.name ?? order.taskId,
            message: named(
              peer,
              `${formatGeneration(order.generation)} starts on ${nodeName(peer, node)}: ${order.reason}`,
            ),
          });
        }
      });
      raw.on('close', stop);
      return reply;
    },
  );

  app.get('/config', route('admin', "This machine's settings and where each came from", itemsOf(SettingView)), () => ({
    items: [...ctx.configShown()],
  }));
}
