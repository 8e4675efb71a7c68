import type { ClusterState } from '#core/state/types.ts';
import { ownSpec } from '#core/state/volume-holds.ts';
import { currentPins, type ImagePin } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { keepsLayer, type TaskSpec } from '#model/task-spec.ts';
import { stackTasks } from '../model.ts';
import { revisionsOf } from './revisions.ts';

// An update moves a tag when it pulls, before it knows whether the new version works. So the tag does not say which version a stack
// has accepted. The pins of its services do.

type Pins = readonly ImagePin[];

export const isHeld = (pins: Pins = []): boolean => pins.some(({ held }) => held !== undefined);

const builtAt = (pins: Pins): number => Math.max(0, ...pins.map((pin) => pin.builtAt));
const isSameTag = (a: string, b: string): boolean => normalizeImage(a) === normalizeImage(b);

/** Whether an update of the stack of `spec` to this version has failed or was undone. */
function hasFailed(state: ClusterState, spec: TaskSpec, imagePins: Pins): boolean {
  const fingerprints = currentPins({ ...spec, imagePins }).map(({ fingerprint }) => fingerprint);
  return state.catalog.hooks.some((hook) => hook.hasFailed?.(state, spec, fingerprints));
}

/**
 * The service's own version, unless that is held back while another service has moved on: the newer one may have converted their
 * data. Without one of its own, the newest of the others, and a failed one only if there is no other.
 */
function choose(state: ClusterState, spec: TaskSpec, own: Pins | undefined, others: readonly Pins[]): Pins | undefined {
  const isHolder = spec.service === undefined && spec.oneOff === undefined;
  if (own !== undefined && (!isHeld(own) || keepsLayer(spec) || isHolder)) return own;
  const newestFirst = others.toSorted((a, b) => builtAt(b) - builtAt(a));
  const accepted = newestFirst.find((pins) => !hasFailed(state, spec, pins));
  if (own === undefined) return accepted ?? newestFirst[0];
  return accepted !== undefined && builtAt(accepted) > builtAt(own) ? accepted : own;
}

/** The version of the tag of `spec` that the deployed services of its stack have accepted. `own` is the service's present one. */
export function deployedVersion(state: ClusterState, spec: TaskSpec, own: Pins | undefined): Pins | undefined {
  const others = stackTasks(state, spec.stack ?? '')
    .map((task) => ownSpec(state, task))
    .filter(({ service, image }) => service !== undefined && isSameTag(image, spec.image))
    .flatMap(({ imagePins }) => (imagePins ? [imagePins] : []));
  return choose(state, spec, own, others);
}

/** The version that the stack had accepted when its last service with that tag was removed. */
export function removedVersion(state: ClusterState, spec: TaskSpec): Pins | undefined {
  for (const { pins = [] } of revisionsOf(state, spec.stack ?? '')) {
    const users = pins.filter(({ tag }) => isSameTag(tag, spec.image));
    if (users.length === 0) continue;
    const own = users.find(({ task }) => task === spec.name)?.pins;
    const others = users.map((user) => user.pins);
    return choose(state, spec, own, others);
  }
  return undefined;
}

/** The version that a task of any stack has stayed on, because an update to the pins of `resolved` has failed. */
export function versionBeforeFailure(state: ClusterState, resolved: TaskSpec): Pins | undefined {
  const stayed = [...state.tasks.values()].flatMap(({ spec }) =>
    spec.imagePins !== undefined &&
    isHeld(spec.imagePins) &&
    isSameTag(spec.image, resolved.image) &&
    hasFailed(state, spec, resolved.imagePins ?? [])
      ? [spec.imagePins]
      : [],
  );
  return stayed.toSorted((a, b) => builtAt(b) - builtAt(a))[0];
}
