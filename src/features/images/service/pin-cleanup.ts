import type { Peer } from '../../../core/peer/peer.ts';
import { currentPins, isPinnedReference, pinnedReference } from '../../../model/image-pin.ts';
import type { Clock } from '../../../ports/clock.ts';
import type { ImageCatalog } from '../../../ports/image-catalog.ts';
import type { ImageStore } from '../../../ports/images.ts';
import type { Log } from '../../../ports/log.ts';
import { specsInUse } from '../../rollout/model.ts';

export const CLEANUP_EVERY_MS = 3_600_000;

/** Returns a job that, once a pass is due, removes pinned references that were unused in two passes in a row. */
export function createPinCleanup(deps: {
  readonly peer: Pick<Peer, 'state'>;
  readonly imageStore: Pick<ImageStore, 'list'>;
  readonly catalog: Pick<ImageCatalog, 'untag'>;
  readonly clock: Pick<Clock, 'mono'>;
  readonly log: Log;
}): (signal: AbortSignal) => Promise<void> {
  const { peer, imageStore, catalog, clock, log } = deps;
  let lastPass = clock.mono();
  let unusedBefore = new Set<string>();
  return async (signal) => {
    if (clock.mono() - lastPass < CLEANUP_EVERY_MS) return;
    lastPass = clock.mono();
    const unused = new Set(
      (await imageStore.list(signal)).flatMap(({ references }) => references.filter(isPinnedReference)),
    );
    for (const spec of specsInUse(peer.state()))
      for (const pin of currentPins(spec)) unused.delete(pinnedReference(spec.image, pin));
    for (const image of [...unused].filter((one) => unusedBefore.has(one)))
      await catalog
        .untag(image, signal)
        .catch((error: unknown) => log.debug({ image, error: String(error) }, 'an unused image was not removed'));
    unusedBefore = unused;
  };
}
