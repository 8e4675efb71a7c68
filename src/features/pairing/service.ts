import type { FastifyInstance } from 'fastify';
import { Type } from 'typebox';
import type { ApiContext } from '../../services/api/context.ts';
import { errors, NodeParam } from '../../services/api/openapi.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import { readClusterKey } from './keys.ts';
import { checkLeave, leave, METHOD_LEAVE, removeMember } from './leave.ts';
import { Pairing } from './pairing.ts';
import { AdmittedNode, PairingView, PendingNodes } from './schemas.ts';

const CLOSED = { additionalProperties: false };

export function createPairingService(ctx: FeatureContext): FeatureService {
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

function pairingRoutes(app: FastifyInstance, ctx: FeatureContext, pairing: () => Pairing): void {
  app.get(
    '/pending-nodes',
    { schema: { summary: 'Search the LAN for machines to admit', response: { 200: PendingNodes, ...errors } } },
    () => pairing().list(),
  );
  app.post<{ Params: { node: string }; Body: { code: string } }>(
    '/pending-nodes/:node/admit',
    {
      schema: {
        summary: 'Admit a pending machine with its pairing code',
        params: NodeParam,
        body: Type.Object({ code: Type.String({ maxLength: 64 }) }, CLOSED),
        response: { 200: AdmittedNode, ...errors },
      },
    },
    ({ params, body }) => pairing().admit(params.node, body.code),
  );
  app.get(
    '/pairing',
    { schema: { summary: "This machine's pairing code", response: { 200: PairingView, ...errors } } },
    () => pairing().view(),
  );
  app.post<{ Body: { force?: boolean; dryRun?: boolean } }>(
    '/leave',
    {
      schema: {
        summary: 'Remove this machine from its cluster and stop its peer',
        body: Type.Object(
          {
            force: Type.Optional(
              Type.Boolean({ description: 'Even if it runs tasks or has the only copy of a backup.' }),
            ),
            dryRun: Type.Optional(Type.Boolean({ description: 'Only check that the others keep a majority.' })),
          },
          CLOSED,
        ),
        response: { 200: AdmittedNode, ...errors },
      },
    },
    async ({ body }) => {
      if (body.dryRun) checkLeave(ctx);
      else await leave(ctx, body.force === true);
      return { id: ctx.transport.self, name: ctx.name };
    },
  );
}
