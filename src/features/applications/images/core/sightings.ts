import { Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { ImageVersion } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { Closed, Whole } from '#model/record-schemas.ts';
import { MAX_COMPARED } from '../model.ts';

// When the cluster first saw the version that a tag names now. An image's build time is not used, because its publisher chooses that.

const SIGHTINGS_SINCE = 14;

/** By normalized name, for the images of existing tasks. A version has one fingerprint for each platform. */
export const imageSightings = defineRecord({
  prefix: 'image-seen',
  schema: Type.Array(Closed({ fingerprint: ImageVersion.properties.fingerprint, at: Whole() }), {
    maxItems: MAX_COMPARED,
  }),
});

/** The time since which the cluster has known all these fingerprints under the tag. Undefined if one of them is unknown. */
export function firstSeenAt(
  state: ClusterState,
  reference: string,
  fingerprints: readonly string[],
): number | undefined {
  const seen = imageSightings.get(state, reference) ?? [];
  const times = fingerprints.flatMap((one) => seen.find(({ fingerprint }) => fingerprint === one)?.at ?? []);
  return times.length > 0 && times.length === fingerprints.length ? Math.max(...times) : undefined;
}

/** Records what the tag names. The version that it named before is forgotten, so it counts as new if the tag returns to it. */
export function noteSighting(change: Change, reference: string, fingerprints: readonly string[]): void {
  const { state, at } = change;
  if (!logHasReached(state, SIGHTINGS_SINCE) || fingerprints.length === 0) return;
  if (firstSeenAt(state, reference, fingerprints) !== undefined) return;
  const seen = imageSightings.get(state, reference) ?? [];
  // A pull and a check may see different platforms of one version.
  const kept = seen.some(({ fingerprint }) => fingerprints.includes(fingerprint)) ? seen : [];
  const added = fingerprints.filter((one) => !kept.some(({ fingerprint }) => fingerprint === one));
  const all = [...kept, ...added.map((fingerprint) => ({ fingerprint, at }))];
  imageSightings.put(change, reference, all.slice(-MAX_COMPARED));
  const used = new Set([...state.tasks.values()].map(({ spec }) => normalizeImage(spec.image)));
  for (const id of [...imageSightings.all(state).keys()].sort()) if (!used.has(id)) imageSightings.delete(change, id);
}
