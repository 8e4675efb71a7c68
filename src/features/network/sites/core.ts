import type { FeatureCore } from '#core/peer/feature.ts';
import { SITES_VERSION } from '#model/task-sites.ts';
import { isAway, machineSites, origins } from '#features/network/service-network/core.ts';
import { reportSite } from './core/links.ts';
import { keepOrigins } from './core/origins.ts';
import { whyBarred } from './core/placement.ts';

export { publishedOnlyBy } from './core/views.ts';

export const sitesCore: FeatureCore = {
  records: [machineSites, origins],
  commands: [reportSite],
  afterApply: { since: SITES_VERSION, run: keepOrigins, whyBarred, isAway },
};
