import { referencedImages } from '#core/state/image-references.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { isPinnedReference } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { Clock } from '#ports/clock.ts';
import type { ImageCatalog } from '#ports/image-catalog.ts';
import type { ImageStore, LocalImage } from '#ports/images.ts';
import type { Log } from '#ports/log.ts';
import type { MayExpire } from '#services/local-expiry.ts';
import type { SpaceItem } from '#storage/blobs/space-keeper.ts';
import type { FetchedImages } from './fetched-images.ts';

// Removes the pinned tags and the fetched images that nothing uses. README.md says why that is safe.

export const CLEANUP_EVERY_MS = 60_000;
const KEEP_PINNED_MS = 3_600_000;
/** Applies when the disk is short, and after a restart or a jump of the clock. It covers a submission that is under way. */
const KEEP_AT_LEAST_MS = 600_000;
const MAX_REMOVALS_PER_PASS = 200;

export interface Dependencies {
  readonly driver: Pick<PeerDriver, 'peer' | 'readCurrent'>;
  readonly imageStore: Pick<ImageStore, 'list' | 'find'>;
  readonly catalog: Pick<ImageCatalog, 'untag'>;
  readonly fetched: FetchedImages;
  /** The ids of the images of all containers, running or not. */
  readonly imagesOfContainers: (signal: AbortSignal) => Promise<ReadonlySet<string>>;
  readonly keepUnusedMs: number;
  readonly mayPull: boolean;
  readonly mayExpire: MayExpire;
  readonly onChanged: () => void;
  readonly clock: Pick<Clock, 'mono' | 'wall'>;
  readonly log: Log;
}

/** Brings the times of last use up to date, and returns the unused images that have something to remove. */
async function findUnused(deps: Dependencies, signal: AbortSignal): Promise<LocalImage[]> {
  const { driver, imageStore, fetched, clock } = deps;
  const recorded = [...fetched.entries.keys(), ...fetched.idleSince.keys()];
  const images = await imageStore.list(signal);
  fetched.noteExisting(images);
  const present = new Set(images.map(({ id }) => id));
  for (const id of recorded.filter((one) => !present.has(one))) {
    fetched.entries.delete(id);
    fetched.idleSince.delete(id);
  }
  const own = images.filter(({ id, references }) => fetched.entries.has(id) || references.some(isPinnedReference));
  if (own.length === 0) return [];
  const inContainers = await deps.imagesOfContainers(signal);
  const referenced = referencedImages(driver.peer.state(), driver.peer.pending().values());
  return own.filter(({ id, references }) => {
    const entry = fetched.entries.get(id);
    // A listing leaves out digests. The other names on the list may have moved to a newer image.
    const names = [id, ...references.map(normalizeImage), ...(entry?.names.filter((one) => one.includes('@')) ?? [])];
    if (inContainers.has(id) || names.some((name) => referenced.has(name))) {
      fetched.markUsed(id);
      return false;
    }
    if (!fetched.idleSince.has(id)) fetched.idleSince.set(id, clock.mono());
    if (entry !== undefined) entry.unusedSince ??= clock.wall();
    return true;
  });
}

/** The names to remove now. The engine deletes an image with its last name. */
function expiredNames(deps: Dependencies, { id, references }: LocalImage, isShort: boolean): string[] {
  const { fetched, clock, keepUnusedMs } = deps;
  const idleMs = clock.mono() - (fetched.idleSince.get(id) ?? Number.POSITIVE_INFINITY);
  if (idleMs < Math.min(keepUnusedMs, KEEP_AT_LEAST_MS)) return [];
  const pinned = references.filter(isPinnedReference);
  const entry = fetched.entries.get(id);
  const isOld = deps.mayExpire(keepUnusedMs) && clock.wall() - (entry?.unusedSince ?? clock.wall()) >= keepUnusedMs;
  // An image whose tag has moved on is left with its digest, and is removed by id.
  if (entry !== undefined && (isShort || isOld))
    return [...new Set([...pinned, ...entry.names]), ...(references.length === 0 ? [id] : [])];
  return isShort || idleMs >= Math.min(keepUnusedMs, KEEP_PINNED_MS) ? pinned : [];
}

async function remove(deps: Dependencies, id: string, name: string, signal: AbortSignal): Promise<void> {
  const { imageStore, catalog, fetched, log } = deps;
  // Since the listing, the user may have moved the tag, or a submission may have resolved to the image.
  if ((await imageStore.find(name, signal)) === id) {
    if (!fetched.idleSince.has(id)) return;
    await catalog.untag(name, signal);
    log.info({ image: name }, 'unused image removed');
  }
  const entry = fetched.entries.get(id);
  if (entry !== undefined) entry.names = entry.names.filter((one) => one !== name);
}

/** The unused images that can give way, the longest unused first. One with a name of the user's stays. */
export async function unusedImageItems(deps: Dependencies, signal: AbortSignal): Promise<SpaceItem[]> {
  const { fetched } = deps;
  await fetched.load();
  const since = ({ id }: LocalImage): number => fetched.entries.get(id)?.unusedSince ?? Number.MAX_SAFE_INTEGER;
  return (await findUnused(deps, signal))
    .filter((image) => {
      const names = expiredNames(deps, image, true).map(normalizeImage);
      return names.length > 0 && image.references.every((name) => names.includes(normalizeImage(name)));
    })
    .sort((a, b) => since(a) - since(b))
    .map(({ id, sizeBytes: bytes }) => ({
      kind: 'unused-image',
      id,
      bytes,
      release: (s) => cleanUpImages(deps, s, id),
    }));
}

/** One pass. The image `givesWay` goes before its time. Returns whether anything was removed. */
export async function cleanUpImages(deps: Dependencies, signal: AbortSignal, givesWay?: string): Promise<boolean> {
  const { driver, fetched, log } = deps;
  await fetched.load();
  const unused = await findUnused(deps, signal);
  let removals = 0;
  const expired = (images: readonly LocalImage[]) =>
    images.flatMap((image) => expiredNames(deps, image, image.id === givesWay).map((name) => ({ id: image.id, name })));
  // Records that are out of date could miss a task that needs the image.
  if (expired(unused).length > 0 && (await driver.readCurrent()).ok) {
    for (const { id, name } of expired(await findUnused(deps, signal))) {
      if (removals >= MAX_REMOVALS_PER_PASS || signal.aborted) break;
      await remove(deps, id, name, signal).then(
        () => removals++,
        (error: unknown) => log.debug({ image: name, error: String(error) }, 'an unused image was not removed'),
      );
    }
    if (removals > 0) deps.onChanged();
  }
  await fetched.save();
  return removals > 0;
}
