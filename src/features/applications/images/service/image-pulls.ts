import { hash } from 'node:crypto';
import { encode } from '@ipld/dag-cbor';
import { peerName } from '#core/state/peer-name.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { currentPins, ImageVersion } from '#model/image-pin.ts';
import { isTag, normalizeImage, shortImageId } from '#model/image-reference.ts';
import { checker } from '#model/record-schemas.ts';
import type { Clock } from '#ports/clock.ts';
import type { ImageStore } from '#ports/images.ts';
import type { ByteStream, Transport } from '#ports/transport.ts';
import { decodeFrames, encodeError, encodeFrame, errorOfFrame, FRAME } from '#services/remote/stream-frames.ts';
import { pullTimes, recordPull } from '../core.ts';
import type { PullRequest, PullResult } from '../schemas.ts';
import { choosePins, type TaggedImage } from './choose-pins.ts';
import { Wanted } from './image-exchange.ts';
import type { ImageTags } from './image-tags.ts';

// Pulls a tag from its registry on one machine of each architecture, and points that tag at the result wherever it exists.

export const METHOD_PULL = 'image.pull';
/** Machines that are tried, since not all may reach the registry or have its credentials. */
const MAX_ATTEMPTS = 3;
const PROGRESS_STEP_PERCENT = 10;

/** The key of `pullTimes`. */
export const pullKey = (image: string): string => hash('sha256', normalizeImage(image));

const checkVersion = checker(ImageVersion);

type Report = (words: string) => void;

interface Dependencies {
  readonly driver: Pick<PeerDriver, 'peer' | 'propose'>;
  readonly transport: Pick<Transport, 'connected' | 'openStream'>;
  readonly imageStore: Pick<ImageStore, 'pull'>;
  readonly tags: Pick<ImageTags, 'resolveHere' | 'survey' | 'retag'>;
  readonly mayPull: boolean;
  readonly clock: Pick<Clock, 'wall'>;
}

export class ImagePulls {
  readonly #deps: Dependencies;

  constructor(deps: Dependencies) {
    this.#deps = deps;
  }

  /**
   * Changes no task: each keeps its pinned version until it is updated. Throws image_missing. `keepsHeldPins`: the pull is not
   * recorded, because a recorded one lets held pins follow the tag again.
   */
  async pull(
    { image, maxAgeMs }: PullRequest,
    report: Report,
    signal: AbortSignal,
    { keepsHeldPins = false } = {},
  ): Promise<PullResult> {
    const { driver, tags, clock } = this.#deps;
    const { peer } = driver;
    const key = pullKey(image);
    // Also gives every earlier version its pinned reference, before the tag moves.
    const before = await tags.survey(image);
    if (
      maxAgeMs !== undefined &&
      before.length > 0 &&
      Math.abs(clock.wall() - (pullTimes.get(peer.state(), key) ?? 0)) < maxAgeMs
    )
      return { words: `${image} is present, so it was not pulled`, warnings: [] };
    const pins = [...peer.state().tasks.values()].flatMap(({ spec }) =>
      spec.image === image ? currentPins(spec) : [],
    );
    const machines = this.#machines(before);
    const concerned = machines.filter(
      (node) => before.some((one) => one.node === node) || pins.some(({ source }) => source === node),
    );
    const archOf = (node: NodeId): string | undefined => peer.facts().get(node)?.arch;
    const pulled: TaggedImage[] = [];
    const warnings: string[] = [];
    for (const arch of new Set((concerned.length > 0 ? concerned : machines.slice(0, 1)).map(archOf))) {
      const candidates = machines.filter((node) => archOf(node) === arch).slice(0, MAX_ATTEMPTS);
      // An image that is new to the cluster may exist only for another architecture.
      const others = concerned.length > 0 ? [] : machines.filter((node) => archOf(node) !== arch).slice(0, 1);
      const version = await this.#pullOnAny([...candidates, ...others], image, report, signal);
      pulled.push(version);
      const isBehind = (node: NodeId): boolean =>
        node !== version.node && before.find((one) => one.node === node)?.fingerprint !== version.fingerprint;
      for (const node of isTag(image) ? concerned.filter((one) => archOf(one) === arch && isBehind(one)) : [])
        await tags
          .retag(image, version, node, () => {}, signal)
          .catch((error: unknown) => {
            warnings.push(`${this.#nameOf(node)} keeps its earlier ${image}: ${toTaskOrgError(error).message}`);
          });
    }
    if (pulled.length === 0) throw new TaskOrgError('no_runtime', 'no machine in reach has a Docker Engine');
    if (!keepsHeldPins) await driver.propose(recordPull.create({ by: peer.self, at: clock.wall() }, { key }));
    const isNew = pulled.some(({ fingerprint }) => !before.some((one) => one.fingerprint === fingerprint));
    const words = `${image} ${isNew ? 'was pulled' : 'is up to date'} (${pulled.map(({ id }) => shortImageId(id)).join(', ')})`;
    return { words, warnings: [...warnings, ...(await this.#notFollowing(image, pulled))] };
  }

  /** A pin moves to an older build only if the machine that it came from says so. */
  async #notFollowing(image: string, pulled: readonly TaggedImage[]): Promise<string[]> {
    const found = await this.#deps.tags.survey(image);
    return [...this.#deps.driver.peer.state().tasks.values()].flatMap(({ spec }) => {
      if (spec.image !== image || spec.imagePins === undefined || spec.oneOff) return [];
      const next = choosePins(spec.imagePins, found);
      return pulled.every(({ fingerprint }) => next.some((pin) => pin.fingerprint === fingerprint))
        ? []
        : `${spec.name} will not move to the pulled ${image}, which is not its newest build; name it by another tag or its digest`;
    });
  }

  /** Those with an engine: this one first, then those that have the image. */
  #machines(holders: readonly TaggedImage[]): NodeId[] {
    const { peer } = this.#deps.driver;
    const reachable = [peer.self, ...this.#deps.transport.connected()];
    return [...new Set([peer.self, ...holders.map(({ node }) => node), ...reachable.toSorted()])].filter(
      (node) =>
        reachable.includes(node) &&
        peer.members().get(node)?.status !== 'dead' &&
        peer.facts().get(node)?.runtimes.includes('docker'),
    );
  }

  #nameOf = (node: NodeId): string => peerName(this.#deps.driver.peer.state(), node);

  async #pullOnAny(nodes: readonly NodeId[], image: string, report: Report, signal: AbortSignal): Promise<TaggedImage> {
    const failures: TaskOrgError[] = [];
    for (const node of nodes)
      try {
        const onProgress: Report = (words) => report(`${words} on ${this.#nameOf(node)}`);
        const isHere = node === this.#deps.driver.peer.self;
        const pulling = isHere
          ? this.#pullHere(image, onProgress, signal)
          : this.#pullOn(node, image, onProgress, signal);
        return { ...(await pulling), node };
      } catch (error) {
        signal.throwIfAborted();
        failures.push(toTaskOrgError(error));
      }
    throw failures.find(({ code }) => code === 'image_missing') ?? failures[0];
  }

  async #pullHere(image: string, report: Report, signal: AbortSignal): Promise<ImageVersion> {
    const { imageStore, tags, mayPull } = this.#deps;
    if (!mayPull)
      throw new TaskOrgError('refused', `cannot pull ${image}: images.registry is never`, {
        hint: 'set it to fallback on a machine that reaches the registry, or docker load the image',
      });
    let reported = 0;
    await imageStore.pull(image, signal, (percent) => {
      if (percent < reported + PROGRESS_STEP_PERCENT) return;
      reported = percent;
      report(`pulling image ${percent} %`);
    });
    const version = await tags.resolveHere(image, signal);
    if (version === undefined) throw new TaskOrgError('image_missing', `${image} was removed as soon as it arrived`);
    return version;
  }

  async #pullOn(node: NodeId, image: string, report: Report, signal: AbortSignal): Promise<ImageVersion> {
    const stream = await this.#deps.transport.openStream(node, METHOD_PULL, encode({ image }), signal);
    await stream.end();
    for await (const { kind, body } of decodeFrames(stream.source)) {
      if (kind === FRAME.error) throw errorOfFrame(body);
      if (kind === FRAME.exit) return readMessage(body, checkVersion, 'a pulled image');
      report(new TextDecoder().decode(body.subarray(0, 256)));
    }
    throw new TaskOrgError('unreachable', `${this.#nameOf(node)} did not finish pulling ${image}`);
  }

  /** Answers with frames: progress as output, then the version as the exit, or an error. */
  async serve(payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    let written = Promise.resolve();
    const send = (frame: Uint8Array): void => {
      written = written.then(() => stream.write(frame)).catch(() => {});
    };
    try {
      const { image } = readMessage(payload, Wanted, 'an image to pull');
      const version = await this.#pullHere(image, (words) => send(encodeFrame(FRAME.stdout, words)), signal);
      send(encodeFrame(FRAME.exit, encode(version)));
    } catch (error) {
      send(encodeError(error));
    }
    await written;
    await stream.end();
  }
}
