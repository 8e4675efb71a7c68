import { Type } from 'typebox';
import { endUnlimitedLeases, unlimitedLeasesOf } from '#core/state/unlimited-leases.ts';
import { newestKey } from '#model/data-keys.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, proposeOrThrow } from './context.ts';
import { fields, flag, route, type Routes } from './openapi.ts';
import { RecoveryView } from './schemas.ts';
import { isThere } from './task-data.ts';
import { findNode, nodeName, viewConflicts } from './views.ts';

// A cluster whose majority is gone for good, and recoveries that meet.

const RISKS =
  'what only the lost machines know is lost; if their majority is still running somewhere, two clusters run until one of them is given up';

export function recoveryRoutes(app: Routes, ctx: ApiContext): void {
  const { peer } = ctx.driver;

  app.post(
    '/cluster/recover',
    route(
      'admin',
      "Recover from the permanent loss of a majority with this peer's records; restarts the agent",
      RecoveryView,
      {
        body: fields({
          force: flag('must be true'),
          dead: Type.Optional(
            Type.Array(Type.String(), {
              maxItems: 1000,
              description: 'machines that certainly run nothing any more',
            }),
          ),
        }),
      },
    ),
    async (request) => {
      const dead = (request.body.dead ?? []).map((name) => findNode(peer, name));
      const alive = dead.find(isThere(peer));
      if (alive !== undefined)
        throw new TaskOrgError('refused', `${nodeName(peer, alive)} is alive: it cannot be named dead`);
      if (request.body.force !== true)
        throw new TaskOrgError('refused', `recovery without a majority is not safe: ${RISKS}`, {
          hint: 'when the others are certainly gone: task-org cluster recover --force [--dead NODE]...',
        });
      const cluster = peer.state().cluster;
      if (cluster?.unsettled !== undefined && peer.leader() !== null) {
        if (dead.length === 0)
          throw new TaskOrgError('refused', 'the cluster has been recovered already', {
            hint: 'name those that are certainly dead, so that exclusive tasks may run: task-org cluster recover --force --dead NODE',
          });
        await proposeOrThrow(ctx, 'recover', { type: 'cluster.account', nodes: dead, how: 'named dead' });
        return { epoch: cluster.epoch, started: false };
      }
      const ids = dead.flatMap((node) => unlimitedLeasesOf(peer.state(), node).map(([id]) => id));
      if (cluster !== undefined && ids.length > 0 && peer.leader() !== null) {
        const end = endUnlimitedLeases.create({ by: ctx.self, at: ctx.clock.wall() }, { ids });
        await proposeOrThrow(ctx, 'recover', end);
        return { epoch: cluster.epoch, started: false };
      }
      // The recovered cluster would have no data key.
      newestKey(ctx.dataKeys);
      const { epoch } = await ctx.recover(dead);
      return { epoch, started: true };
    },
  );

  app.post(
    '/cluster/rejoin',
    route(
      'admin',
      "Join another epoch, setting this peer's records aside; restarts the agent",
      Type.Object({ epochId: Type.String() }),
      {
        body: fields({ epochId: Type.String({ minLength: 1, maxLength: 128 }) }),
      },
    ),
    async (request) => {
      const { epochId } = request.body;
      if (!viewConflicts(peer).some((c) => c.epochId === epochId))
        throw new TaskOrgError('not_found', `no peer in reach is of epoch ${epochId}`, {
          hint: 'task-org cluster status lists the epochs that are',
        });
      await ctx.rejoin(epochId);
      return { epochId };
    },
  );
}
