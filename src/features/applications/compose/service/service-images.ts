import { type ImagePin, releasePins } from '#model/image-pin.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { presentPins } from '#services/api/present-pins.ts';
import { deployedVersion, isHeld, removedVersion, versionBeforeFailure } from '../core/accepted-images.ts';

interface ImageChoice {
  /** The image has just been built, so the tag counts. */
  readonly followsTag?: boolean | undefined;
  /** A build cannot be repeated, and may have lost its tag with its machine. */
  readonly reusesBuild?: boolean | undefined;
}

/**
 * `spec`, pinned to the version that its service is to run. That is the tag's, unless an update has pulled a version which the stack
 * has not accepted. `deployed` is the service's present spec.
 */
export async function withServiceImage(
  api: ApiContext,
  spec: TaskSpec,
  deployed: TaskSpec | undefined,
  { followsTag, reusesBuild }: ImageChoice = {},
): Promise<TaskSpec> {
  const state = api.driver.peer.state();
  const resolveFrom = (pins: readonly ImagePin[]): Promise<TaskSpec> =>
    api.images.resolve(spec, { ...spec, imagePins: followsTag ? releasePins(pins) : [...pins] });
  if (deployed?.image === spec.image) {
    const pins = deployed.imagePins && deployedVersion(state, spec, deployed.imagePins);
    return await (pins === undefined ? api.images.resolve(spec, deployed) : resolveFrom(pins));
  }
  const inUse = deployedVersion(state, spec, undefined);
  if (inUse !== undefined) return await (isHeld(inUse) ? resolveFrom(inUse) : api.images.resolve(spec, deployed));

  const removed = removedVersion(state, spec) ?? [];
  const isBuild = removed.some(({ repoDigest }) => repoDigest === undefined);
  const kept = isHeld(removed) || (reusesBuild && isBuild) ? await presentPins(api, spec, removed) : [];
  const resolved = await (kept.length > 0 ? resolveFrom(kept) : api.images.resolve(spec, deployed));
  const stayed = followsTag ? undefined : versionBeforeFailure(state, resolved);
  const held = stayed?.find((pin) => pin.held)?.held;
  if (stayed === undefined || held === undefined) return resolved;
  // Another stack's version may be older than this stack's data.
  const earlier = removed.length > 0 ? await presentPins(api, spec, removed) : stayed;
  return earlier.length > 0 ? await resolveFrom(earlier.map((pin) => ({ ...pin, held }))) : resolved;
}
