import { currentPins, pinnedReference } from '../../../model/image-pin.ts';
import { canRun } from '../../../model/platform.ts';
import type { ImageCatalog } from '../../../ports/image-catalog.ts';
import type { Peer } from '../../../core/peer/peer.ts';
import type { NodeFacts } from '../../../model/facts.ts';
import type { MonoMs, NodeId } from '../../../model/ids.ts';
import { normalizeImage } from '../../../model/image-reference.ts';
import { hashText, rendezvousScore } from '../../../model/rendezvous.ts';
import type { Clock } from '../../../ports/clock.ts';
import type { ImageStore } from '../../../ports/images.ts';
import type { Log } from '../../../ports/log.ts';
import type { ImageOperations } from './image-operations.ts';

// An image that one machine alone has dies with it, and its task with it. So whoever is the only one to have an image of a running
// task gives it to another: that makes one machine responsible for each image, and nobody needs to agree on it.

/** Short, because a task cannot fail over while its pinned image is on its own machine only. */
const ROUND_MS = 5_000;
const RETRY_MS = 30_000;
/** Part of a disk that is left free of images that are there for safety only. */
const FREE_SHARE = 0.2;
/** An engine unpacks an image beside the archive it was given. */
const DISK_FACTOR = 3;
const BRING_MS = 1_800_000;

type View = Pick<Peer, 'self' | 'state' | 'facts' | 'members'>;

const healthy = (of: View): readonly NodeFacts[] =>
  [...of.facts().values()].filter(
    ({ nodeId }) =>
      of.state().peers.has(nodeId) && (nodeId === of.self || of.members().get(nodeId)?.status === 'alive'),
  );

/** Images of tasks that run, of which no other healthy machine tells. */
export function imagesOnlyHere(of: View): readonly string[] {
  const wanted = new Set<string>();
  for (const { spec, slots } of of.state().tasks.values())
    if (spec.runtime === 'docker' && slots.some(({ state }) => state.kind === 'assigned')) {
      if (spec.imagePins === undefined) wanted.add(normalizeImage(spec.image));
      for (const pin of currentPins(spec)) wanted.add(pinnedReference(spec.image, pin));
    }
  if (wanted.size === 0) return [];
  const holders = new Map<string, NodeId[]>();
  for (const { nodeId, images } of healthy(of))
    for (const image of new Set(images.map(normalizeImage)))
      if (wanted.has(image)) holders.set(image, [...(holders.get(image) ?? []), nodeId]);
  return [...holders].filter(([, [first, ...others]]) => first === of.self && others.length === 0).map(([i]) => i);
}

/** Who is to have it as well: the same machine however often it is asked. Undefined where nobody that can run it has room. */
export function secondHolder(of: View, image: string, sizeBytes: number, platform: string): NodeId | undefined {
  const key = hashText(image);
  const [best] = healthy(of)
    .filter(
      (facts) =>
        facts.nodeId !== of.self &&
        (canRun(facts.arch, platform) || facts.emulates?.includes(platform)) &&
        mayTake(of, facts, sizeBytes),
    )
    .sort((a, b) => rendezvousScore(hashText(b.nodeId), key) - rendezvousScore(hashText(a.nodeId), key));
  return best?.nodeId;
}

function mayTake(of: Pick<Peer, 'state'>, facts: NodeFacts, sizeBytes: number): boolean {
  const { diskBytes } = facts.resources;
  const freeBytes = diskBytes - facts.load.diskUsedBytes;
  return (
    facts.runtimes.includes('docker') &&
    !facts.witness &&
    of.state().peers.get(facts.nodeId)?.availability === 'active' &&
    freeBytes - sizeBytes * DISK_FACTOR > diskBytes * FREE_SHARE
  );
}

/** One image at a time. Returns how to end it. */
export function startImageReplication(deps: {
  readonly peer: Peer;
  readonly imageStore: ImageStore;
  readonly catalog: Pick<ImageCatalog, 'identify'>;
  /** Other periodic work on this engine's images, run before each round. */
  readonly jobs: readonly ((signal: AbortSignal) => Promise<void>)[];
  readonly orders: Pick<ImageOperations, 'bring'>;
  readonly clock: Clock;
  readonly log: Log;
}): { stop(): Promise<void> } {
  const { peer, imageStore, orders, clock, log } = deps;
  const closing = new AbortController();
  let working: Promise<void> = Promise.resolve();
  let cancelTimer = clock.at((clock.mono() + ROUND_MS) as MonoMs, begin);

  function begin(): void {
    let pauseMs = ROUND_MS;
    working = round()
      .catch((error: unknown) => {
        pauseMs = RETRY_MS;
        if (!closing.signal.aborted) log.warn({ error: String(error) }, 'an image is on one machine only for now');
      })
      .finally(() => {
        if (!closing.signal.aborted) cancelTimer = clock.at((clock.mono() + pauseMs) as MonoMs, begin);
      });
  }

  async function round(): Promise<void> {
    if (!peer.facts().get(peer.self)?.runtimes.includes('docker')) return;
    for (const job of deps.jobs)
      await job(closing.signal).catch((error: unknown) => log.warn({ error: String(error) }, 'image upkeep failed'));
    const lonely = imagesOnlyHere(peer);
    if (lonely.length === 0 || !healthy(peer).some((facts) => facts.nodeId !== peer.self && mayTake(peer, facts, 0)))
      return;
    const here = await imageStore.list(closing.signal);
    for (const image of lonely) {
      const found = here.find(({ references }) => references.some((one) => normalizeImage(one) === image));
      const version = await deps.catalog.identify(image, closing.signal);
      const to = found && version && secondHolder(peer, image, found.sizeBytes, version.platform);
      if (to === undefined) continue;
      await orders.bring(image, to, () => {}, AbortSignal.any([closing.signal, AbortSignal.timeout(BRING_MS)]));
      log.info({ image, to }, 'an image that only this machine had is on another one, too');
    }
  }

  return {
    stop: async () => {
      closing.abort();
      cancelTimer();
      await working;
    },
  };
}
