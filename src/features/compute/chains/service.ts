import type { Endpoint } from '#model/endpoint.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { TelemetryService } from '#features/monitoring/telemetry/service.ts';
import { chains, sessionOf } from './core/records.ts';
import { CHAIN_LABEL } from './model.ts';
import { METHOD_PREFIX, METHODS } from './service/cluster.ts';
import { chainRoutes } from './service/routes-chains.ts';
import { packetRoutes } from './service/routes-packets.ts';
import { traceRoutes } from './service/routes-traces.ts';
import type { ChainRuntime } from './service/runtime.ts';

interface ChainService extends FeatureService {
  /** A loopback port that answers as the chain's `port` does, until the chain is removed or the agent ends. */
  localEntry(chain: string): Promise<Endpoint>;
}

export function createChainService(ctx: FeatureContext, telemetry: TelemetryService): ChainService {
  let loading: Promise<ChainRuntime> | undefined;
  let runtime: ChainRuntime | undefined;
  let isStopped = false;

  function load(): Promise<ChainRuntime> {
    loading ??= import('./service/runtime.ts').then((module) => {
      runtime = new module.ChainRuntime(ctx, telemetry);
      return runtime;
    });
    return loading;
  }

  function onRecordsChanged(): void {
    if (runtime === undefined && chains.all(ctx.driver.peer.state()).size === 0) return;
    load()
      .then((loaded) => isStopped || loaded.maintain())
      .catch((error: unknown) => ctx.log.error({ error: String(error) }, 'chains not maintained'));
  }

  return {
    localEntry: async (chain) => await (await load()).listeners.local(chain),
    routes: (app, api) => {
      chainRoutes(app, api, load);
      packetRoutes(app, api, load);
      traceRoutes(app, api, load, telemetry);
    },
    onRequest: (method, payload) =>
      method.startsWith(METHOD_PREFIX) ? load().then((loaded) => loaded.answer(method, payload)) : undefined,
    onStream: (from, method, _payload, stream, signal) =>
      method === METHODS.packets
        ? load().then(({ dataPlane }) => dataPlane.streams.serve(from, stream, signal))
        : undefined,
    views: {
      // No client sees the errors of a source's packets, so its task reports them.
      slotFields: ({ spec: { name, labels } }) => {
        const chain = labels[CHAIN_LABEL];
        const session = chain === undefined ? undefined : sessionOf(ctx.driver.peer.state(), chain, name.split('.')[1]);
        const cause = session?.stages.find(({ task }) => task === name)?.problem;
        if (!cause) return {};
        return {
          fault: { kind: 'chain', affects: [], cause, remedy: `see task-org chain trace ${chain} -s ${session?.name}` },
        };
      },
    },
    problems: () => runtime?.listeners.problems ?? [],
    start: () => {
      ctx.notices.subscribe((notice) => {
        if (notice.type !== 'records-changed') return;
        if (notice.keys === 'all' || notice.keys.some((key) => key.startsWith('chain'))) onRecordsChanged();
      });
      onRecordsChanged();
    },
    stop: async () => {
      isStopped = true;
      await (await loading)?.close();
    },
  };
}
