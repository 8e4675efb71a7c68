import type { ClusterState } from '#core/state/types.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { firstSeenAt } from '#features/applications/images/core.ts';
import { endedUpdates, type Waiting } from '../model.ts';
import { fingerprintsOf } from './plan.ts';

export interface Now {
  readonly wall: number;
  /** The greatest age that can be believed, from `watchClocks`. It is infinite while the clocks are trusted. */
  readonly credibleAgeMs: number;
}

/** Says which of the new versions are younger than `minAgeMs`. Undefined if all are old enough. */
export function waitingFor(
  state: ClusterState,
  stack: string,
  specs: readonly TaskSpec[],
  minAgeMs: number,
  { wall, credibleAgeMs }: Now,
): Waiting | undefined {
  const services = specs.flatMap((spec) => {
    const seenAt = firstSeenAt(state, normalizeImage(spec.image), fingerprintsOf(spec)) ?? wall;
    const until = Math.ceil(Math.max(seenAt, wall - credibleAgeMs) + minAgeMs);
    return until > wall ? { service: spec.service ?? spec.name, until } : [];
  });
  const before = endedUpdates(state, stack).findLast(({ state }) => state !== 'skipped')?.waiting;
  return services.length > 0 ? { services, since: before?.since ?? wall } : undefined;
}
