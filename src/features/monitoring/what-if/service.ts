import { setImmediate as nextTurn } from 'node:timers/promises';
import { soleImages } from '#core/state/sole-images.ts';
import { SiteWhatIfView } from '#model/offsite-views.ts';
import { NodeParam, route } from '#services/api/openapi.ts';
import { WhatIfView } from '#services/api/schemas-data.ts';
import { whatIfView } from '#services/api/task-data.ts';
import { findNode, nodeName } from '#services/api/views.ts';
import type { DataSetId } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { viewWhatIf } from '#services/api/views-data.ts';
import { viewSeparated } from '#services/api/views-relays.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { shortfallOf } from '#features/cluster/capacity/core.ts';
import type { FeatureContext } from '#features/context.ts';
import { publishedOnlyBy } from '#features/network/sites/core.ts';
import { findCircles } from './core/circles.ts';
import { keepNamesResolved, surroundingsOf } from './service/surroundings.ts';
import { startViews } from './service/views.ts';

export function createWhatIfService(ctx: FeatureContext): FeatureService {
  let resolving: { stop(): Promise<void> } | undefined;
  return {
    views: startViews(ctx.driver),
    start: ({ views }) => {
      resolving = keepNamesResolved(ctx, views);
    },
    stop: () => resolving?.stop(),
    routes: (app, { driver, data, clock, views }) => {
      const { peer } = driver;
      app.get(
        '/cluster/what-if',
        route('viewer', 'What the off-site targets would bring back if every machine were lost now', SiteWhatIfView),
        async () => (await import('./core.ts')).whatIfSite(peer.state(), clock.wall()),
      );
      app.get(
        '/nodes/:node/what-if',
        route(
          'viewer',
          'What would be lost if this machine died now: the placement that would follow, without doing it',
          WhatIfView,
          { params: NodeParam },
        ),
        async (request) => {
          const node = findNode(peer, request.params.node);
          const { whatIfPlanned } = await import('./core.ts');
          const [looks, reported] = await Promise.all([data.looks(), views.ask()]);
          const standbyMs = (set: DataSetId, on: NodeId) => looks.get(set)?.standbys?.get(on);
          const ofPeer = { self: peer.self, members: peer.members(), consensus: peer.consensus() };
          const work = whatIfPlanned({ ...driver.clusterView(), ...whatIfView(driver), ...ofPeer, standbyMs }, node);
          let step = work.next();
          for (; !step.done; step = work.next()) await nextTurn();
          const separates = viewSeparated(peer, node);
          const { isAlive } = whatIfView(driver);
          const machines = [...peer.facts().values()].filter(({ nodeId }) => nodeId === node || isAlive(nodeId));
          const images = soleImages(peer.state().tasks.values(), machines).filter((one) => one.node === node);
          const shortfall = step.value.hasMajority ? shortfallOf(driver.clusterView(), node) : undefined;
          const circles = findCircles(step.value.losses, step.value.hasMajority, surroundingsOf(ctx, views));
          const unpublished = publishedOnlyBy(peer.state(), node, isAlive);
          return {
            ...viewWhatIf(peer, looks, nodeName(peer, node), step.value, reported),
            ...(shortfall && { shortfall }),
            ...(unpublished.length > 0 && { unpublished }),
            ...(circles.length > 0 && { circles }),
            ...(separates.length > 0 && { separates }),
            ...(images.length > 0 && { soleImages: images.map(({ image, tasks }) => ({ image, tasks })) }),
          };
        },
      );
    },
  };
}
