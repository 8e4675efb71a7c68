import { Type } from 'typebox';
import type { LeaderController } from '#core/peer/controllers.ts';
import { deleteDataSet } from '#core/state/change.ts';
import { defineCommand, seedsOfFeatures } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf, partsOfDataSet } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { monoMs } from '#model/ids.ts';
import { CLOSED } from '#model/record-schemas.ts';
import { specsInUse } from '#features/applications/rolling-updates/model.ts';
import { SHIPPED_PREFIX, ShippedSeed, shippedSeeds } from '../model.ts';

// Shipped files stay while a record or a task names them. The commands that add such a record check that they are still there.

/** Time for the document to follow its upload. */
const UPLOAD_KEPT_MS = 3_600_000;
/** A check reads every task. */
const CHECK_EVERY_MS = 1000;
const RELEASED_AT_ONCE = 256;

export const storedShippedSeeds = ({ dataSets }: ClusterState): string[] =>
  [...dataSets.keys()].filter((id) => id.startsWith(SHIPPED_PREFIX)).map((id) => partsOfDataSet(id).taskName);

const SHIPPED_VERSION = 9;

const seedsInUse = (state: ClusterState): Set<string> =>
  new Set([...seedsOfFeatures(state), ...shippedSeeds(specsInUse(state))]);

export function shippedRefusal(state: ClusterState, seeds: readonly string[]): Refusal | undefined {
  if (!logHasReached(state, SHIPPED_VERSION)) return undefined;
  const missing = seeds.find((seed) => !state.dataSets.has(dataSetOf(seed, 0)));
  return missing === undefined
    ? undefined
    : refused('not_found', `the files ${missing} are not in the cluster; upload them again`);
}

export const releaseShipped = defineCommand({
  name: 'mounts.release-shipped',
  leaderOnly: true,
  schema: Type.Object({ seeds: Type.Array(ShippedSeed, { maxItems: RELEASED_AT_ONCE }) }, CLOSED),
  apply: (change, { seeds }) => {
    const used = seedsInUse(change.state);
    for (const seed of seeds) {
      const set = change.state.dataSets.get(dataSetOf(seed, 0));
      if (set !== undefined && !used.has(seed)) deleteDataSet(change, set);
    }
    return OK;
  },
});

export const shippedController: LeaderController = {
  name: 'shipped-files',
  isActive: (state) => state.dataSets.size > 0,
  create: () => {
    /** By seed: from when it may be released. */
    let keptUntil = new Map<string, number>();
    let checkAt = 0;
    return ({ state, self, wall }, now) => {
      if (now < checkAt) return { wakeAt: monoMs(checkAt) };
      const stored = storedShippedSeeds(state);
      const used = stored.length === 0 ? new Set() : seedsInUse(state);
      keptUntil = new Map(
        stored.map((seed) => [seed, used.has(seed) ? 0 : (keptUntil.get(seed) ?? now + UPLOAD_KEPT_MS)]),
      );
      if (stored.length > 0) checkAt = now + CHECK_EVERY_MS;
      const unused = [...keptUntil].filter(([seed]) => !used.has(seed));
      if (unused.length === 0) return {};
      const seeds = unused.flatMap(([seed, until]) => (until <= now ? seed : [])).slice(0, RELEASED_AT_ONCE);
      if (seeds.length === 0) return { wakeAt: monoMs(Math.min(...unused.map(([, until]) => until))) };
      // The same files may be uploaded again before the next check.
      for (const seed of seeds) keptUntil.delete(seed);
      return { commands: [releaseShipped.create({ by: self, at: wall }, { seeds })] };
    };
  },
};
