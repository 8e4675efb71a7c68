import { reportedLedger, roomFor } from '#core/space/ledger.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { dataSetOf } from '#model/backups.ts';
import { currentPins, missingImage, pinFor, pinnedReference } from '#model/image-pin.ts';
import { canRun, lacksVariant } from '#model/platform.ts';
import type { ImageCatalog } from '#ports/image-catalog.ts';
import type { Peer } from '#core/peer/peer.ts';
import { type SoleImage, soleImages } from '#core/state/sole-images.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { peerName } from '#core/state/peer-name.ts';
import { coalesce } from '#driver/coalesce.ts';
import { type NodeFacts, standbyPercent } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { TaskRecord } from '#model/records.ts';
import { hashText, rendezvousScore } from '#model/rendezvous.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { Clock } from '#ports/clock.ts';
import type { ImageStore } from '#ports/images.ts';
import type { Log } from '#ports/log.ts';
import { startRounds } from '#services/rounds.ts';
import type { ImageOperations } from './image-operations.ts';

// A task cannot fail over if its image exists only on the machine that died. So the sole holder of a running task's
// image copies it to a second machine. A task with data fails over to a machine with a copy or a standby of that, so its machine
// copies the image there too. Exactly one machine is responsible for each copy, with no need for agreement.

/** Short, because a task cannot fail over while its pinned image is on its own machine only. */
const ROUND_MS = 5_000;
const RETRY_MS = 30_000;
/** Loading needs a multiple of the image's size, because the engine unpacks it while it still has the archive. */
const DISK_FACTOR = 3;
/** A transfer keeps two engines busy, so none begins while the successors of a machine that has just died are starting. */
const FAILOVER_MS = 5_000;
const BRING_MS = 1_800_000;
const MAX_PROBLEMS = 4;
const MAX_PROBLEM_CHARS = 1000;

type View = Pick<Peer, 'self' | 'state' | 'facts' | 'members'>;

const healthy = (view: View): readonly NodeFacts[] =>
  [...view.facts().values()].filter(
    ({ nodeId }) =>
      view.state().peers.has(nodeId) && (nodeId === view.self || view.members().get(nodeId)?.status === 'alive'),
  );

/** Images of assigned tasks that this machine reports and no other healthy machine does. */
export function imagesOnlyHere(view: View): readonly string[] {
  const wanted = new Set<string>();
  for (const { spec, slots } of view.state().tasks.values())
    if (spec.runtime === 'docker' && !isInTestStack(spec) && slots.some(({ state }) => state.kind === 'assigned')) {
      if (spec.imagePins === undefined) wanted.add(normalizeImage(spec.image));
      for (const pin of currentPins(spec)) wanted.add(pinnedReference(spec.image, pin));
    }
  if (wanted.size === 0) return [];
  const holders = new Map<string, NodeId[]>();
  for (const { nodeId, images } of healthy(view))
    for (const image of new Set(images.map(normalizeImage)))
      if (wanted.has(image)) holders.set(image, [...(holders.get(image) ?? []), nodeId]);
  return [...holders].filter(([, [first, ...others]]) => first === view.self && others.length === 0).map(([i]) => i);
}

/** Chooses the second holder deterministically. Undefined if no machine that can run the image has disk space. */
export function secondHolder(
  view: View,
  image: string,
  sizeBytes: number,
  platform: string,
  variant?: string,
): NodeId | undefined {
  const key = hashText(image);
  const [best] = healthy(view)
    .filter(
      (facts) =>
        facts.nodeId !== view.self &&
        (canRun(facts.arch, platform) || facts.emulates?.includes(platform)) &&
        !lacksVariant(facts, { platform, variant }) &&
        takesContainers(view, facts) &&
        hasRoom(facts, sizeBytes),
    )
    .sort((a, b) => rendezvousScore(hashText(b.nodeId), key) - rendezvousScore(hashText(a.nodeId), key));
  return best?.nodeId;
}

const takesContainers = (view: Pick<Peer, 'state'>, { runtimes, witness, nodeId }: NodeFacts): boolean =>
  runtimes.includes('docker') && !witness && view.state().peers.get(nodeId)?.availability === 'active';

const hasRoom = (facts: NodeFacts, sizeBytes: number): boolean =>
  roomFor('spare-image', reportedLedger(facts)) > sizeBytes * DISK_FACTOR;

/** The machines with an in-sync copy or a standby of a task's data that lack its image, with or without room for it. `from` runs the task. */
export function imageGaps(view: View, task: TaskRecord): { image: string; from: NodeId; to: NodeFacts }[] {
  const { spec, slots } = task;
  return (spec.imagePins === undefined ? [] : slots).flatMap((slot) => {
    const data = dataLocation(view.state(), task, slot);
    if (slot.state.kind !== 'assigned' || (data.kind !== 'replicated' && !(spec.backup ?? spec.group))) return [];
    const from = slot.state.node;
    const set = spec.group === undefined ? dataSetOf(spec.name, slot.slot) : dataSetOf(spec.group, 0);
    const hasData = (one: NodeFacts): boolean =>
      data.kind === 'replicated' ? data.intact.includes(one.nodeId) : standbyPercent(one, set) > 0;
    const successors = healthy(view).filter((one) => one.nodeId !== from && hasData(one) && takesContainers(view, one));
    return successors.flatMap((to) => {
      const [pin, image] = [pinFor(spec, to.arch, to.emulates), missingImage(spec, to)];
      return pin && image && !lacksVariant(to, pin) ? { image, from, to } : [];
    });
  });
}

/** The images of running tasks that would be lost with one machine. None while there is no other machine to copy them to. */
export function imagesAtRisk(view: View): SoleImage[] {
  const { peers, tasks } = view.state();
  if ([...peers.values()].filter(({ witness }) => !witness).length < 2) return [];
  const running = [...tasks.values()].filter(({ slots }) => slots.some(({ state }) => state.kind === 'assigned'));
  return soleImages(running, healthy(view));
}

export function startImageReplication(deps: {
  readonly peer: Peer;
  readonly imageStore: ImageStore;
  readonly catalog: Pick<ImageCatalog, 'identify'>;
  /** Other periodic work on this engine's images, run before each round. */
  readonly jobs: readonly ((signal: AbortSignal) => Promise<void>)[];
  readonly operations: Pick<ImageOperations, 'bring'>;
  readonly clock: Clock;
  readonly log: Log;
}): { problems(): string[]; copyNow(): void; stop(): Promise<void> } {
  const { peer, imageStore, operations, clock, log } = deps;
  /** The last failed transfer of each image that still needs one. */
  const failures = new Map<string, { readonly problem: string; readonly retryAt: number }>();
  const onError = (error: unknown): void =>
    log.warn({ error: String(error) }, 'looking for images without a second copy failed');
  const { signal, stop } = startRounds({ clock, pauseMs: ROUND_MS, retryMs: RETRY_MS }, round, onError);

  async function round(): Promise<void> {
    if (!peer.facts().get(peer.self)?.runtimes.includes('docker')) return;
    for (const job of deps.jobs)
      await job(signal).catch((error: unknown) => log.warn({ error: String(error) }, 'image maintenance failed'));
    await copyImages();
  }

  const copyImages = coalesce(async () => {
    const members = [...peer.members().values()];
    if (members.some(({ status, since }) => status === 'dead' && clock.mono() < since + FAILOVER_MS)) return;
    const gaps = [...peer.state().tasks.values()]
      .flatMap((task) => imageGaps(peer, task))
      .filter(({ from }) => from === peer.self);
    const wanted = new Set([...gaps.map(({ image }) => image), ...imagesOnlyHere(peer)]);
    for (const image of failures.keys()) if (!wanted.has(image)) failures.delete(image);
    const due = [...wanted].filter((image) => (failures.get(image)?.retryAt ?? 0) <= clock.mono());
    const mayTake = (one: NodeFacts): boolean =>
      one.nodeId !== peer.self && takesContainers(peer, one) && hasRoom(one, 0);
    if (due.length === 0 || (gaps.length === 0 && !healthy(peer).some(mayTake))) return;
    const here = await imageStore.list(signal);
    for (const image of due) {
      const found = here.find(({ references }) => references.some((one) => normalizeImage(one) === image));
      const version = await deps.catalog.identify(image, signal);
      const sizeBytes = found?.sizeBytes ?? 0;
      const successors = gaps.flatMap((gap) => (gap.image === image ? gap.to : []));
      const copies = successors.flatMap((to) => (hasRoom(to, sizeBytes) ? to.nodeId : []));
      const needsSecond = found && version && copies.length === 0 && imagesOnlyHere(peer).includes(image);
      const second = needsSecond ? secondHolder(peer, image, sizeBytes, version.platform, version.variant) : undefined;
      const reasons: string[] = [];
      for (const to of new Set(second ? [second] : copies)) reasons.push(...(await copy(image, to)));
      for (const { nodeId } of new Set(successors.filter((to) => !hasRoom(to, sizeBytes))))
        reasons.push(`${peerName(peer.state(), nodeId)} has too little disk space for it; see task-org df`);
      const problem = `the image ${image} cannot be copied to a second machine: ${reasons.join('; ')}`;
      if (reasons.length > 0)
        failures.set(image, { problem: problem.slice(0, MAX_PROBLEM_CHARS), retryAt: clock.mono() + RETRY_MS });
      else failures.delete(image);
    }
  });

  /** Resolves with the reason if it fails. */
  async function copy(image: string, to: NodeId): Promise<string[]> {
    try {
      await operations.bring(image, to, () => {}, AbortSignal.any([signal, AbortSignal.timeout(BRING_MS)]));
      log.info({ image, to }, 'image copied to a second machine');
      return [];
    } catch (error) {
      signal.throwIfAborted();
      const { message, hint } = toTaskOrgError(error);
      log.warn({ image, to, error: message }, 'copying an image to a second machine failed');
      return [hint ? `${message}; ${hint}` : message];
    }
  }

  return {
    problems: () => [...failures.values()].slice(0, MAX_PROBLEMS).map(({ problem }) => problem),
    copyNow: () => void copyImages().catch((error: unknown) => signal.aborted || onError(error)),
    stop,
  };
}
