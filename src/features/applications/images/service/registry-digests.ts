import { setTimeout as delay } from 'node:timers/promises';
import type { ImageVersion } from '#model/image-pin.ts';
import type { Clock } from '#ports/clock.ts';
import type { ImageCatalog } from '#ports/image-catalog.ts';

// With containerd's store, an engine lists `NAME@ID` under RepoDigests for every tag, also of an image that was built or loaded
// locally (moby, daemon/containerd/image_inspect.go). With a graph driver, an entry comes from a pull or a push, and never has the id.

/** Less than a survey waits for this machine. */
const WAIT_MS = 3_000;
const LOOKUP_TIMEOUT_MS = 30_000;
/** The image may have been pushed since, or the registry may be back. */
const ASK_AGAIN_MS = 600_000;
/** The longest pause between the lookups that nobody waits for. Those of a local build never succeed. */
const MAX_BACKOFF_MS = 6 * 3_600_000;
const MAX_REMEMBERED = 1000;

export interface RegistryDigests {
  /** As the catalog's, but with a `repoDigest` only if a registry is known to have the image. */
  readonly identify: ImageCatalog['identify'];
  /** As `identify`, for periodic use: the pause before the registry is asked again doubles with each failure. */
  readonly identifyWithBackoff: ImageCatalog['identify'];
  /** Call after pulling `reference`, which saves asking its registry. */
  pulled(reference: string, signal: AbortSignal): Promise<void>;
}

interface Lookup {
  readonly isThere: Promise<boolean>;
  readonly at: number;
  /** The lookups so far that have not confirmed the digest. 0 once one has. */
  readonly failures: number;
}

export function createRegistryDigests(deps: {
  readonly catalog: Pick<ImageCatalog, 'identify' | 'registryPlatforms'>;
  readonly mayPull: boolean;
  readonly clock: Pick<Clock, 'mono'>;
}): RegistryDigests {
  const { catalog, mayPull, clock } = deps;
  const lookups = new Map<string, Lookup>();

  function remember(digest: string, isThere: Promise<boolean>, failures: number): Promise<boolean> {
    if (lookups.size >= MAX_REMEMBERED) lookups.clear();
    lookups.set(digest, { isThere, at: clock.mono(), failures });
    return isThere;
  }
  const confirm = (digest: string) => remember(digest, Promise.resolve(true), 0);

  function isInRegistry(digest: string, maxPauseMs: number): Promise<boolean> {
    const last = lookups.get(digest);
    if (last !== undefined) {
      const pauseMs = Math.min(ASK_AGAIN_MS * 2 ** (last.failures - 1), maxPauseMs);
      if (last.failures === 0 || clock.mono() < last.at + pauseMs) return last.isThere;
    }
    // A late answer counts from the next call on.
    const lookup = catalog.registryPlatforms(digest, AbortSignal.timeout(LOOKUP_TIMEOUT_MS)).then(
      () => confirm(digest),
      () => false,
    );
    return remember(digest, Promise.race([lookup, delay(WAIT_MS, false, { ref: false })]), (last?.failures ?? 0) + 1);
  }

  const identifyWith =
    (maxPauseMs: number): ImageCatalog['identify'] =>
    async (reference, signal, name): Promise<ImageVersion | undefined> => {
      const version = await catalog.identify(reference, signal, name);
      if (version === undefined) return undefined;
      const { repoDigest, ...local } = version;
      if (reference.includes('@') || !repoDigest?.endsWith(`@${version.id}`)) return version;
      return mayPull && (await isInRegistry(repoDigest, maxPauseMs)) ? version : local;
    };

  return {
    identify: identifyWith(ASK_AGAIN_MS),
    identifyWithBackoff: identifyWith(MAX_BACKOFF_MS),
    pulled: async (reference, signal) => {
      const digest = (await catalog.identify(reference, signal))?.repoDigest;
      if (digest !== undefined) await confirm(digest);
    },
  };
}
