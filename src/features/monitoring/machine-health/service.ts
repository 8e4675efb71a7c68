import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { clockCheck, METHOD_CLOCK } from './clock-check.ts';
import { delayChecks } from './delay-checks.ts';
import { reportStart } from './start-report.ts';

/** What the peer observes about its own machine's clock, delays and reboots. */
export function createMachineHealthService(ctx: FeatureContext): FeatureService {
  const stopped = new AbortController();
  const report = reportStart(ctx);
  return {
    checks: [clockCheck(ctx), ...delayChecks(ctx.driver)],
    onRequest: (method) =>
      method === METHOD_CLOCK ? Promise.resolve(Buffer.from(String(ctx.clock.wall()))) : undefined,
    start: () => {
      report(stopped.signal).catch((error: unknown) => {
        if (!stopped.signal.aborted) ctx.log.warn({ error: String(error) }, 'the start was not recorded');
      });
    },
    stop: () => stopped.abort(),
  };
}
