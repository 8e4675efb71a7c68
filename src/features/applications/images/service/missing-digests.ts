import type { PeerDriver } from '#driver/peer-driver.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { currentPins, type ImagePin, LATE_DIGESTS_SINCE, pinnedReference } from '#model/image-pin.ts';
import { isTag } from '#model/image-reference.ts';
import type { Clock } from '#ports/clock.ts';
import type { RegistryDigests } from './registry-digests.ts';

// A pin is made without its registry digest while the registry is slow, down or rate-limited, and then counts as a local build,
// which gets no updates. The digest is therefore added as soon as a machine can confirm it.

interface Dependencies {
  readonly driver: Pick<PeerDriver, 'peer' | 'propose'>;
  readonly digests: Pick<RegistryDigests, 'identifyWithBackoff'>;
  readonly clock: Pick<Clock, 'wall'>;
}

/** For the pins that were resolved on this machine, and those of the tasks that it runs. The next call repeats a failed proposal. */
export async function addMissingDigests({ driver, digests, clock }: Dependencies, signal: AbortSignal): Promise<void> {
  const { peer } = driver;
  if (!clusterSupports(peer.state(), LATE_DIGESTS_SINCE)) return;
  for (const { id: taskId, spec, specVersion, slots } of [...peer.state().tasks.values()]) {
    if (!isTag(spec.image)) continue;
    const runsHere = slots.some(({ state }) => state.kind === 'assigned' && state.node === peer.self);
    const pins: ImagePin[] = [];
    for (const pin of currentPins(spec)) {
      if (pin.repoDigest !== undefined || !(runsHere || pin.source === peer.self)) continue;
      const found = await digests.identifyWithBackoff(pinnedReference(spec.image, pin), signal, spec.image);
      if (found?.repoDigest !== undefined && found.fingerprint === pin.fingerprint)
        pins.push({ ...pin, repoDigest: found.repoDigest });
    }
    if (pins.length > 0)
      await driver.propose({ type: 'task.pin', by: peer.self, at: clock.wall(), taskId, specVersion, pins });
  }
}
