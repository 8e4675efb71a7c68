import type { DesiredReplica } from '#core/reconcile/types.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import {
  currentPins,
  type ImagePin,
  MAX_PLATFORMS,
  pinFor,
  pinnedReference,
  registrySourceFor,
  releasePins,
} from '#model/image-pin.ts';
import { isTag, shortImageId } from '#model/image-reference.ts';
import { canRun, describePlatform, lacksVariant } from '#model/platform.ts';
import { isExclusive, keepsLayer, type TaskSpec } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Clock } from '#ports/clock.ts';
import type { ImageCatalog } from '#ports/image-catalog.ts';
import type { Log } from '#ports/log.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { pullTimes } from '../core.ts';
import { wrongPlatform, choosePins, newestFirst, pinOf } from './choose-pins.ts';
import type { ImageFetcher, OnTransfer } from './image-fetcher.ts';
import { pullKey } from './image-pulls.ts';
import type { ImageTags } from './image-tags.ts';

const REGISTRY_LOOKUP_MS = 10_000;
const ENGINE_LOOKUP_MS = 30_000;
/** How long a start waits for its pin to be committed. */
const COMMIT_MS = 5_000;

interface Dependencies {
  readonly driver: Pick<PeerDriver, 'peer' | 'propose'>;
  readonly catalog: ImageCatalog;
  readonly tags: Pick<ImageTags, 'resolveHere' | 'survey'>;
  readonly fetcher: Pick<ImageFetcher, 'bring'>;
  readonly arch: string;
  readonly cpuVariant?: string | undefined;
  readonly emulates: () => readonly string[];
  readonly mayPull: boolean;
  readonly clock: Clock;
  readonly log: Log;
}

/** Pins the images of tasks, and gets the pinned image onto this machine. README.md has the safety argument. */
export class TaskImages {
  readonly #deps: Dependencies;

  constructor(deps: Dependencies) {
    this.#deps = deps;
  }

  #pinHere(spec: TaskSpec): ImagePin | undefined {
    const { arch, emulates } = this.#deps;
    return pinFor(spec, arch) ?? pinFor(spec, arch, emulates());
  }

  /** `spec`, which replaces `before`, with the pins that its tag resolves to now. None if no machine has it. */
  async resolve(spec: TaskSpec, before?: TaskSpec): Promise<TaskSpec> {
    if (spec.runtime !== 'docker') return spec;
    const old = before?.image === spec.image ? before.imagePins : [];
    // An unpinned task's containers may run any version of the tag, so the machines that run them choose the pin.
    if (old === undefined) return spec;
    // A saved writable layer fits only the image that it was written on.
    if (old.length > 0 && keepsLayer(spec)) return { ...spec, imagePins: old };
    const held = old.find((pin) => pin.held && pin.held.pulledAt >= this.#pulledAt(spec))?.held;
    const kept = held ? old : releasePins(old);
    const found = await this.#deps.tags.survey(spec.image);
    const pins = choosePins(kept, held ? found.filter(({ builtAt }) => builtAt > held.builtAt) : found);
    return pins.length === 0 ? spec : { ...spec, imagePins: await this.#withRegistryPlatforms(pins, kept) };
  }

  /** `spec`, pinned to this machine's image `id` so that `resolve` keeps it, whatever the tag names now. Throws image_missing. */
  async resolveId(spec: TaskSpec, id: string): Promise<TaskSpec> {
    const { driver, tags } = this.#deps;
    const node = driver.peer.self;
    const signal = AbortSignal.timeout(ENGINE_LOOKUP_MS);
    const version = await tags.resolveHere(spec.image, signal, id);
    if (version === undefined)
      throw new TaskOrgError('image_missing', `${spec.name}: this machine has no image ${shortImageId(id)}`, {
        hint: 'send the request to the peer whose engine has it',
      });
    // A survey leaves out an engine that is slow to answer, and this one's tag matters most.
    const here = await tags.resolveHere(spec.image, signal);
    const found = [...(here ? [{ ...here, node }] : []), ...(await tags.survey(spec.image))];
    // An engine forgets the registry of an image that it got from another machine, as in an eject.
    const { repoDigest } =
      [version, ...found].find((one) => one.repoDigest && one.fingerprint === version.fingerprint) ?? {};
    const pin = pinOf({ ...version, ...(repoDigest && { repoDigest }) }, node);
    const held = { builtAt: newestFirst(found)[0]?.builtAt ?? 0, pulledAt: this.#pulledAt(spec) };
    const pins = [choosePins([pin], found).includes(pin) ? pin : { ...pin, held }];
    return { ...spec, imagePins: await this.#withRegistryPlatforms(pins, pins) };
  }

  #pulledAt({ image }: TaskSpec): number {
    return pullTimes.get(this.#deps.driver.peer.state(), pullKey(image)) ?? 0;
  }

  /** Lets machines of other architectures pull the same release, rather than use what their tag named at another time. */
  async #withRegistryPlatforms(pins: ImagePin[], old: readonly ImagePin[]): Promise<ImagePin[]> {
    const { driver, catalog, mayPull, log } = this.#deps;
    const [newest] = newestFirst(pins.filter((pin) => !pin.outdated));
    if (!mayPull || newest?.repoDigest === undefined || newest.registryPlatforms !== undefined) return pins;
    const machines = [...driver.peer.facts().values()].filter(({ runtimes }) => runtimes.includes('docker'));
    if (machines.every(({ arch }) => canRun(arch, newest.platform))) return pins;
    try {
      const offered = await catalog.registryPlatforms(newest.repoDigest, AbortSignal.timeout(REGISTRY_LOOKUP_MS));
      return pins.map((pin) => {
        if (pin === newest) return { ...pin, registryPlatforms: offered.slice(0, MAX_PLATFORMS) };
        const isOtherRelease = pin.repoDigest !== newest.repoDigest && offered.includes(pin.platform);
        return isOtherRelease && !old.includes(pin) ? { ...pin, outdated: true } : pin;
      });
    } catch (error) {
      log.warn(
        { image: newest.repoDigest, error: String(error) },
        'the registry did not list the platforms of an image',
      );
      return pins;
    }
  }

  /** Returns the replica with a committed pin for this machine, pulling the image first if necessary. */
  async pin(replica: DesiredReplica, signal: AbortSignal, onProgress: OnTransfer): Promise<DesiredReplica> {
    const { driver, arch } = this.#deps;
    const { spec } = replica;
    if (spec.runtime !== 'docker' || this.#pinHere(spec) !== undefined) return replica;
    const pins = await this.#missingPins(spec, signal, onProgress);
    await this.#commit(replica, pins, signal);
    const task = driver.peer.state().tasks.get(replica.taskId);
    // Another replica may have pinned it first.
    const committed = task?.specVersion === replica.specVersion ? task.spec.imagePins : undefined;
    const isCommitted = pins.every(({ platform }) =>
      committed?.some((pin) => pin.platform === platform && !pin.outdated),
    );
    // A task that prefers availability starts without a quorum too; `pinRunning` records its image later.
    if (!isCommitted && isExclusive(spec))
      throw new TaskOrgError('no_master', `the version of ${spec.image} could not be recorded`, { retryable: true });
    const pinned = { ...spec, imagePins: isCommitted && committed ? committed : pins };
    const pin = this.#pinHere(pinned);
    if (pin === undefined) throw wrongPlatform(spec.image, currentPins(pinned), arch);
    if (lacksVariant(this.#deps, pin)) throw wrongPlatform(spec.image, [pin], arch, this.#deps.cpuVariant);
    return { ...replica, spec: pinned };
  }

  async #missingPins(spec: TaskSpec, signal: AbortSignal, onProgress: OnTransfer): Promise<ImagePin[]> {
    const { driver, tags, fetcher, arch } = this.#deps;
    const isFirst = spec.imagePins === undefined;
    const known = isFirst ? currentPins(await this.resolve(spec)) : [];
    if (known.length > 0) return known;
    const reference = isFirst ? spec.image : registrySourceFor(spec, arch);
    if (reference === undefined) throw wrongPlatform(spec.image, currentPins(spec), arch);
    await fetcher.bring(reference, signal, onProgress);
    const version = await tags.resolveHere(reference, signal);
    if (version === undefined)
      throw new TaskOrgError('image_missing', `${reference} was removed as soon as it arrived`);
    // After a pull by digest, this machine's tag says nothing about the pin.
    return isFirst ? this.#withRegistryPlatforms([pinOf(version, driver.peer.self)], []) : [pinOf(version, '')];
  }

  /** Ignores a failed proposal. Callers read the outcome from the replicated state. */
  async #commit(
    { taskId, specVersion }: Pick<DesiredReplica, 'taskId' | 'specVersion'>,
    pins: ImagePin[],
    signal: AbortSignal,
  ): Promise<void> {
    const { driver, clock } = this.#deps;
    const proposal = driver.propose({
      type: 'task.pin',
      by: driver.peer.self,
      at: clock.wall(),
      taskId,
      specVersion,
      pins,
    });
    await unlessAborted(proposal, AbortSignal.any([signal, AbortSignal.timeout(COMMIT_MS)])).catch(() => {});
    signal.throwIfAborted();
  }

  /** Pins tasks that run here without a pin (started by an earlier release, or without a quorum) to the image that they run. */
  async pinRunning(signal: AbortSignal): Promise<void> {
    const { driver, catalog, arch } = this.#deps;
    const { peer } = driver;
    for (const { taskId } of [...(peer.state().assignments.get(peer.self)?.values() ?? [])]) {
      const task = peer.state().tasks.get(taskId);
      if (task === undefined || task.spec.runtime !== 'docker' || this.#pinHere(task.spec) !== undefined) continue;
      const running = await catalog.runningImage(taskId, task.specVersion, signal);
      if (
        running === undefined ||
        !(canRun(arch, running.platform) || this.#deps.emulates().includes(running.platform))
      )
        continue;
      await catalog.tag(running.id, pinnedReference(task.spec.image, running), signal);
      const found = await this.#deps.tags.survey(task.spec.image);
      const pulled = found.find(({ fingerprint, repoDigest }) => fingerprint === running.fingerprint && repoDigest);
      const others = choosePins([], found).filter(
        ({ platform }) => platform !== running.platform && !task.spec.imagePins,
      );
      const own = pinOf(pulled ?? running, peer.self);
      const pins = await this.#withRegistryPlatforms([own, ...others].slice(0, MAX_PLATFORMS), [own]);
      await this.#commit({ taskId, specVersion: task.specVersion }, pins, signal);
    }
  }

  /** Gets the task's image: from this engine, another machine or its registry, in this order. Never another version of the tag. */
  async fetch(spec: TaskSpec, signal: AbortSignal, onProgress?: OnTransfer): Promise<void> {
    const { catalog, tags, fetcher, arch, mayPull } = this.#deps;
    const { image } = spec;
    if (spec.imagePins === undefined) return fetcher.bring(image, signal, onProgress);
    const pin = this.#pinHere(spec);
    if (pin === undefined) throw wrongPlatform(image, currentPins(spec), arch);
    const reference = pinnedReference(image, pin);
    const adopt = async (name: string): Promise<boolean> => {
      const version = await catalog.identify(name, signal);
      if (version?.fingerprint !== pin.fingerprint) return false;
      await catalog.tag(version.id, reference, signal);
      return true;
    };
    if ((await adopt(image)) || (await adopt(pin.id))) return;
    try {
      await fetcher.bring(reference, signal, onProgress).catch(async (error: unknown) => {
        if (toTaskOrgError(error).code !== 'image_missing') throw error;
        // A machine may have it under the plain tag only.
        if (!(await tags.survey(image)).some(({ fingerprint }) => fingerprint === pin.fingerprint))
          throw lost(spec, pin);
        await fetcher.bring(reference, signal, onProgress);
      });
    } catch (error) {
      if (!mayPull || pin.repoDigest === undefined || toTaskOrgError(error).code === 'disk_full') throw error;
      // Left to itself, the engine would pull the variant that suits this processor.
      await fetcher.bring(pin.repoDigest, signal, onProgress, pin.variant && describePlatform(pin));
      if (!(await adopt(pin.repoDigest))) throw error;
    }
    if (isTag(image) && (await catalog.identify(image, signal)) === undefined)
      await catalog.tag(reference, image, signal);
  }
}

const lost = ({ name, image }: TaskSpec, pin: ImagePin): TaskOrgError =>
  new TaskOrgError('image_missing', `no machine in reach has version ${shortImageId(pin.id)} of ${image}`, {
    hint: `docker load it on any machine, or rebuild it and run task-org restart ${name}`,
  });
