import { release } from 'node:os';
import { type Static, Type } from 'typebox';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { LIMITS } from '#model/limits.ts';
import { checker } from '#model/record-schemas.ts';
import type { ApiContext } from '#services/api/context.ts';
import { NodeParam, route } from '#services/api/openapi.ts';
import { SettingView } from '#services/api/schemas.ts';
import { findNode, viewNode } from '#services/api/views.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';

const METHOD = 'node.diagnostics';
const TIMEOUT_MS = 8000;
const METRICS_CHARACTERS = 256 * 1024;

const Diagnostics = Type.Object({
  versions: Type.Record(Type.String(), Type.String()),
  view: Type.Unknown({ description: 'the master and the members as this machine sees them' }),
  settings: Type.Array(SettingView),
  metrics: Type.String(),
  log: Type.String({ description: "the end of its peer's log, unfiltered" }),
});
export type Diagnostics = Static<typeof Diagnostics>;
const checkDiagnostics = checker(Diagnostics);

/** Serves each machine's part of `task-org doctor --bundle`. */
export function createBugReportService({ transport, dataDir }: FeatureContext): FeatureService {
  let api: ApiContext | undefined;

  async function describe(ctx: ApiContext): Promise<Diagnostics> {
    const { peer } = ctx.driver;
    const { logTail } = await import('#features/cluster/local-install/client.ts');
    const [metrics, log] = await Promise.all([ctx.metrics(), logTail(dataDir)]);
    const members = [...peer.state().peers.keys()].map((id) => {
      const { name, status, role, factAgeMs } = viewNode(peer, id, ctx.clock.mono());
      return { name, status, role, factAgeMs };
    });
    return {
      versions: { version: ctx.version, release: ctx.release, nodejs: process.version, kernel: release() },
      view: { at: ctx.clock.wall(), master: peer.leader(), term: peer.consensus().term, members },
      settings: ctx.configShown().map(({ key, value, origin }) => ({ key, value, origin })),
      metrics: metrics.slice(0, METRICS_CHARACTERS),
      log,
    };
  }

  return {
    start: (ctx) => {
      api = ctx;
    },
    onRequest: (method) => (method === METHOD && api ? describe(api).then(encodeCbor) : undefined),
    routes: (app, ctx) => {
      app.get(
        '/nodes/:node/diagnostics',
        route('admin', "A machine's own view, settings, metrics and log", Diagnostics, { params: NodeParam }),
        async ({ params }) => {
          const node = findNode(ctx.driver.peer, params.node);
          if (node === ctx.self) return await describe(ctx);
          const answer = await transport.request(node, METHOD, new Uint8Array(0), { timeoutMs: TIMEOUT_MS });
          return readMessage(answer, checkDiagnostics, METHOD, LIMITS.rpcFrameBytes);
        },
      );
    },
  };
}
