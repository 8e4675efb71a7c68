import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK } from '#core/state/results.ts';
import { Closed, Whole } from '#model/record-schemas.ts';
import { imageSightings } from './core/sightings.ts';
import { imageChecks, recordCheck, schedules, setSchedule } from './core/updates.ts';

export { firstSeenAt, imageSightings, noteSighting } from './core/sightings.ts';
export { newerImages } from './core/updates.ts';

/** The oldest is forgotten, which only makes its next pull come early. */
const MAX_PULL_TIMES = 1000;

/** When each image was last pulled on request, by the SHA-256 of its normalized name. */
export const pullTimes = defineRecord({ prefix: 'image-pull', schema: Whole() });

export const recordPull = defineCommand({
  name: 'image.pulled',
  schema: Closed({ key: Type.String({ pattern: '^[0-9a-f]{64}$' }) }),
  apply: (change, { key }) => {
    pullTimes.put(change, key, change.at);
    const all = pullTimes.all(change.state);
    if (all.size <= MAX_PULL_TIMES) return OK;
    const [oldest] = [...all].sort(([a, x], [b, y]) => x - y || (a < b ? -1 : 1));
    if (oldest !== undefined) pullTimes.delete(change, oldest[0]);
    return OK;
  },
});

export const imagesCore: FeatureCore = {
  records: [pullTimes, imageChecks, imageSightings, schedules],
  commands: [recordPull, recordCheck, setSchedule],
};
