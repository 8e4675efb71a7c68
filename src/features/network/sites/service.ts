import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { originKey, origins } from '#features/network/service-network/core.ts';
import { firstOrigin } from './core/origins.ts';
import { misplacement, publishedOn, relayWarnings, siteWarnings } from './core/views.ts';
import { SiteReporter } from './service/reporter.ts';

export function createSiteService(ctx: FeatureContext): FeatureService {
  const { peer } = ctx.driver;
  const reporter = new SiteReporter(ctx);
  return {
    views: {
      taskFields: () => (task) => {
        const machines = publishedOn(peer.state(), task.spec);
        return machines === undefined ? {} : { publishedOn: machines };
      },
      slotFields: (task, slot) => {
        const fault = misplacement(peer.state(), task, slot);
        return fault === undefined ? {} : { fault };
      },
      originOf: (spec) =>
        (origins.get(peer.state(), originKey(spec)) ?? firstOrigin(peer.state(), spec, peer.self))?.node,
      warnings: (spec) => [siteWarnings, relayWarnings].flatMap((warn) => warn(peer.state(), spec, peer.self)),
    },
    start: () => reporter.start(),
    stop: () => reporter.stop(),
  };
}
