import { join } from 'node:path';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import { TelemetryExchange } from './exchange.ts';
import { telemetryRoutes } from './routes.ts';
import { Sampler } from './sampler.ts';
import { TelemetryStore } from './store.ts';

const FLUSH_MS = 30_000;

export function createTelemetryService(ctx: FeatureContext): FeatureService {
  const { settings, clock, log } = ctx;
  const store = new TelemetryStore(join(ctx.dataDir, 'telemetry'), log);
  const exchange = new TelemetryExchange(ctx, store);
  const sampler = new Sampler(ctx);
  const timers: NodeJS.Timeout[] = [];
  let isSampling = false;

  async function sample(): Promise<void> {
    if (isSampling) return;
    isSampling = true;
    try {
      const samples = await sampler.sample();
      store.add(samples);
      await exchange.copy(samples);
    } catch (error) {
      log.warn({ error: String(error) }, 'telemetry not sampled');
    } finally {
      isSampling = false;
    }
  }

  return {
    routes: (app, api) => telemetryRoutes(app, api, exchange),
    onRequest: (method, payload, _signal, from) => exchange.onRequest(method, payload, from),
    start: async () => {
      if (!settings.telemetry.enabled) return;
      await sampler.start();
      timers.push(
        setInterval(() => void sample(), settings.telemetry.intervalMs),
        setInterval(() => void store.flush(clock.wall()), FLUSH_MS),
      );
    },
    stop: () => {
      for (const timer of timers) clearInterval(timer);
      return store.close(clock.wall());
    },
  };
}
