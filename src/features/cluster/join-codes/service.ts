import { Type } from 'typebox';
import type { ApiContext } from '#services/api/context.ts';
import { fields, flag, NodeParam, route, type Routes } from '#services/api/openapi.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { lostWithMachine } from '#core/backup/history-loss.ts';
import { onlyCopyWarnings } from '#model/history-loss.ts';
import { readClusterKey } from './keys.ts';
import { checkLeave, leave, METHOD_LEAVE, obstacles, removeMember } from './leave.ts';
import { Pairing } from './pairing.ts';
import { AdmittedNode, LeaveView, PairingView, PendingNodes } from './schemas.ts';

export function createJoinCodeService(ctx: FeatureContext): FeatureService {
  let pairing: Pairing | undefined;
  let started: ApiContext | undefined;
  return {
    start: async (api) => {
      const { clusterKeyFile, mdns } = ctx.settings;
      started = api;
      pairing = new Pairing(ctx, api, clusterKeyFile === '' ? undefined : await readClusterKey(clusterKeyFile));
      if (mdns) void pairing.run();
    },
    stop: () => pairing?.stop(),
    problems: () => (pairing?.problem === undefined ? [] : [pairing.problem]),
    onRequest: (method, _payload, _signal, from) =>
      method === METHOD_LEAVE ? started && removeMember(started, from) : undefined,
    routes: (app) => pairingRoutes(app, ctx, () => pairing as Pairing),
  };
}

function pairingRoutes(app: Routes, ctx: FeatureContext, pairing: () => Pairing): void {
  app.get('/pending-nodes', route('viewer', 'Search the LAN for machines to admit', PendingNodes), () =>
    pairing().list(),
  );
  app.post(
    '/pending-nodes/:node/admit',
    route('admin', 'Admit a pending machine with its pairing code', AdmittedNode, {
      params: NodeParam,
      body: fields({ code: Type.String({ maxLength: 64 }) }),
    }),
    ({ params, body }) => pairing().admit(params.node, body.code),
  );
  app.get('/pairing', route('admin', "This machine's pairing code", PairingView), () => pairing().view());
  app.post(
    '/leave',
    route('admin', 'Remove this machine from its cluster and stop its peer', LeaveView, {
      body: fields({
        force: flag('Even if it runs tasks or has the only copy of a backup.'),
        dryRun: flag('Only check that the others keep a majority.'),
      }),
    }),
    async ({ body }) => {
      const lost = lostWithMachine(ctx.driver.peer.state(), ctx.transport.self).filter(
        ({ inTrash }) => inTrash || body.force,
      );
      const warnings = onlyCopyWarnings(ctx.name, lost, ctx.clock.wall());
      if (body.dryRun) checkLeave(ctx);
      else await leave(ctx, body.force === true);
      return {
        id: ctx.transport.self,
        name: ctx.name,
        ...(body.dryRun && { obstacles: obstacles(ctx) }),
        ...(warnings.length > 0 && { warnings }),
      };
    },
  );
}
