import { encode } from '@ipld/dag-cbor';
import { Type } from 'typebox';
import type { Peer } from '#core/peer/peer.ts';
import { readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { ImageVersion, pinnedReference } from '#model/image-pin.ts';
import { isTag, shortImageId } from '#model/image-reference.ts';
import { bestFor } from '#model/platform.ts';
import { checker } from '#model/record-schemas.ts';
import type { ImageCatalog } from '#ports/image-catalog.ts';
import type { Transport } from '#ports/transport.ts';
import { wrongPlatform, newestFirst, type TaggedImage } from './choose-pins.ts';
import { Wanted } from './image-exchange.ts';
import type { OnTransfer } from './image-fetcher.ts';
import type { ImageOperations } from './image-operations.ts';

// Finds out which image a tag refers to on each machine, and copies a tag's image to another machine.

const METHOD_RESOLVE = 'image.resolve';
const METHOD_RETAG = 'image.retag';
/** A machine that takes longer is left out of a survey. */
const RESOLVE_TIMEOUT_MS = 5_000;
const RETAG_TIMEOUT_MS = 30_000;

const checkVersion = checker(Type.Union([ImageVersion, Type.Null()]));
const checkRetag = checker(
  Type.Object({
    image: Type.String({ minLength: 1, maxLength: 512 }),
    fingerprint: ImageVersion.properties.fingerprint,
  }),
);

export interface ImageTags {
  /** The local image that `image` refers to, or the one with this `id`. Also adds its pinned reference, so that a rebuild cannot lose it. */
  resolveHere(image: string, signal: AbortSignal, id?: string): Promise<ImageVersion | undefined>;
  /** `resolveHere` on every live machine, this one first. Concurrent callers share one survey. */
  survey(image: string): Promise<readonly TaggedImage[]>;
  /** Points `image` on `to` at the newest build that it can run. Resolves with a note on what was replaced, or ''. */
  push(image: string, to: NodeId, onProgress: OnTransfer, signal: AbortSignal): Promise<string>;
  /** Points `image` on `to` at this version, which it fetches from the machines that have it. */
  retag(image: string, version: ImageVersion, to: NodeId, onProgress: OnTransfer, signal: AbortSignal): Promise<void>;
  onRequest(method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined;
}

interface Dependencies {
  readonly peer: Peer;
  readonly transport: Pick<Transport, 'connected' | 'request'>;
  readonly catalog: ImageCatalog;
  readonly operations: Pick<ImageOperations, 'bring'>;
  readonly onChanged: () => void;
}

export function createImageTags(deps: Dependencies): ImageTags {
  const { peer, transport, catalog, operations } = deps;
  const surveys = new Map<string, Promise<readonly TaggedImage[]>>();

  const resolveHere: ImageTags['resolveHere'] = async (image, signal, id = image) => {
    const version = await catalog.identify(id, signal, image);
    if (version === undefined) return undefined;
    const reference = pinnedReference(image, version);
    if ((await catalog.identify(reference, signal)) === undefined) {
      await catalog.tag(version.id, reference, signal);
      deps.onChanged();
    }
    return version;
  };

  async function ask(node: NodeId, image: string): Promise<TaggedImage[]> {
    const options = { timeoutMs: RESOLVE_TIMEOUT_MS, signal: AbortSignal.timeout(RESOLVE_TIMEOUT_MS) };
    const version =
      node === peer.self
        ? await resolveHere(image, options.signal)
        : readMessage(
            await transport.request(node, METHOD_RESOLVE, encode({ image }), options),
            checkVersion,
            'an image',
          );
    return version ? [{ ...version, node }] : [];
  }

  const survey: ImageTags['survey'] = (image) => {
    const running = surveys.get(image);
    if (running !== undefined) return running;
    const others = transport.connected().filter((node) => peer.members().get(node)?.status !== 'dead');
    const nodes = [peer.self, ...others.sort()].filter(
      (node) => peer.facts().get(node)?.runtimes.includes('docker') ?? true,
    );
    const started = Promise.all(nodes.map((node) => ask(node, image).catch(() => [])))
      .then((answers) => answers.flat())
      .finally(() => surveys.delete(image));
    surveys.set(image, started);
    return started;
  };

  async function retagHere(tag: { image: string; fingerprint: string }, signal: AbortSignal): Promise<void> {
    await catalog.tag(pinnedReference(tag.image, tag), tag.image, signal);
    deps.onChanged();
  }

  const retag: ImageTags['retag'] = async (image, version, to, onProgress, signal) => {
    await operations.bring(pinnedReference(image, version), to, onProgress, signal);
    const tag = { image, fingerprint: version.fingerprint };
    if (to === peer.self) await retagHere(tag, signal);
    else await transport.request(to, METHOD_RETAG, encode(tag), { timeoutMs: RETAG_TIMEOUT_MS, signal });
  };

  const push: ImageTags['push'] = async (image, to, onProgress, signal) => {
    const found = isTag(image) ? await survey(image) : [];
    const { arch, emulates } = peer.facts().get(to) ?? {};
    if (arch === undefined) throw new TaskOrgError('unreachable', 'the machine has not reported its architecture yet');
    const wanted =
      bestFor(newestFirst(found), arch) ??
      newestFirst(found).find(({ platform, repoDigest }) => !repoDigest && emulates?.includes(platform));
    const there = found.find(({ node }) => node === to);
    if (wanted === undefined) {
      // A registry may have it for this architecture too.
      if (found.length > 0 && (there !== undefined || !found.some(({ repoDigest }) => repoDigest)))
        throw wrongPlatform(image, found, arch);
      await operations.bring(image, to, onProgress, signal);
      return '';
    }
    if (there?.fingerprint === wanted.fingerprint) return '';
    await retag(image, wanted, to, onProgress, signal);
    return there === undefined ? '' : `${shortImageId(wanted.id)} replaces ${shortImageId(there.id)}`;
  };

  return {
    resolveHere,
    survey,
    retag,
    push,
    onRequest: (method, payload, signal) => {
      if (method === METHOD_RESOLVE)
        return resolveHere(readMessage(payload, Wanted, 'a tag').image, signal).then((version) =>
          encode(version ?? null),
        );
      if (method !== METHOD_RETAG) return undefined;
      return retagHere(readMessage(payload, checkRetag, 'a tag'), signal).then(() => new Uint8Array(0));
    },
  };
}
