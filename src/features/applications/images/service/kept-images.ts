import { referencedImages } from '#core/state/image-references.ts';
import { stackEventSpecs } from '#core/state/stack-events.ts';
import { TRASH_PREFIXES, trashedTasks } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import { currentPins, isPinnedReference, pinnedReference } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { Submission } from '#model/records.ts';
import type { LocalImage } from '#ports/images.ts';
import type { SpaceItem } from '#storage/blobs/space-keeper.ts';
import { historyOf, previousRevision, revisionOf } from '#features/applications/rolling-updates/core.ts';
import { revisionSpecs } from '#features/applications/rolling-updates/model.ts';
import type { Dependencies } from './image-cleanup.ts';

// The histories of tasks and stacks keep the images of earlier versions, and the trash those of its tasks. Those that a registry can supply again
// give way before a disk is full.

type KeptKind = 'earlier-image' | 'previous-image';

interface Kept {
  /** By pinned reference, oldest first. */
  readonly dispensable: ReadonlyMap<string, KeptKind>;
  /** Names and ids. */
  readonly needed: ReadonlySet<string>;
}

function keptIn(state: ClusterState, pending: Iterable<Submission>, mayPull: boolean): Kept {
  const needed = new Set(
    referencedImages(state, pending, [revisionSpecs.prefix, stackEventSpecs.prefix, ...TRASH_PREFIXES]),
  );
  const previous = new Set<string>();
  const found: { reference: string; at: number }[] = [];
  for (const task of state.tasks.values()) {
    const history = historyOf(state, task);
    const rollbackTargets = [revisionOf(task) - 1, previousRevision(state, task)?.revision];
    // An update that has not ended may roll back by itself, which must not depend on a registry.
    const hasEnded = ['completed', 'rolled-back'].includes(history.at(-1)?.status ?? '');
    for (const { revision, at } of history) {
      const spec = revisionSpecs.get(state, `${task.id}.${revision}`) ?? { image: '' };
      for (const pin of currentPins(spec)) {
        const reference = pinnedReference(spec.image, pin);
        if (rollbackTargets.includes(revision)) (hasEnded ? previous : needed).add(reference);
        if (pin.repoDigest === undefined || (!mayPull && previous.has(reference))) needed.add(reference);
        found.push({ reference, at });
      }
    }
  }
  for (const spec of trashedTasks.all(state).values())
    for (const pin of currentPins(spec)) {
      const reference = pinnedReference(spec.image, pin);
      (pin.repoDigest === undefined || !mayPull ? needed : previous).add(reference);
      found.push({ reference, at: 0 });
    }
  for (const spec of stackEventSpecs.all(state).values())
    for (const pin of currentPins(spec)) {
      const reference = pinnedReference(spec.image, pin);
      if (pin.repoDigest === undefined) needed.add(reference);
      if (!found.some((one) => one.reference === reference)) found.push({ reference, at: 0 });
    }
  const kindOf = (reference: string): KeptKind => (previous.has(reference) ? 'previous-image' : 'earlier-image');
  const sorted = found.sort((a, b) => a.at - b.at).filter(({ reference }) => !needed.has(reference));
  return { dispensable: new Map(sorted.map(({ reference }) => [reference, kindOf(reference)])), needed };
}

/** The images on this machine that only a rollback or the trash needs, oldest first. */
async function findKept(deps: Dependencies, signal: AbortSignal): Promise<(LocalImage & { kind: KeptKind })[]> {
  const { driver, imageStore, fetched } = deps;
  const kept = (): Kept => keptIn(driver.peer.state(), driver.peer.pending().values(), deps.mayPull);
  const isUnused = [revisionSpecs, stackEventSpecs, trashedTasks].every(
    (table) => table.all(driver.peer.state()).size === 0,
  );
  if (isUnused || kept().dispensable.size === 0) return [];
  await fetched.load();
  const [images, inContainers] = await Promise.all([imageStore.list(signal), deps.imagesOfContainers(signal)]);
  const { dispensable, needed } = kept();
  const own = images.filter(({ id, references }) => {
    // An image that the peer has not fetched, or that has a name which the peer has not given it, is the user's.
    const given = fetched.entries.get(id)?.names;
    const isOwnName = (name: string): boolean =>
      isPinnedReference(name) ? dispensable.has(name) : given?.includes(name) === true && !needed.has(name);
    if (given === undefined || inContainers.has(id) || needed.has(id)) return false;
    return (
      references.map(normalizeImage).every(isOwnName) && !given.some((one) => one.includes('@') && needed.has(one))
    );
  });
  const sorted = [...dispensable.keys()].flatMap((one) => own.find((image) => image.references.includes(one)) ?? []);
  return [...new Set(sorted)].map((image) => ({
    ...image,
    kind: image.references.some((one) => dispensable.get(one) === 'previous-image')
      ? 'previous-image'
      : 'earlier-image',
  }));
}

/** Needs current records. */
async function remove(deps: Dependencies, id: string, kind: KeptKind, signal: AbortSignal): Promise<boolean> {
  const { imageStore, catalog, log } = deps;
  const image = (await findKept(deps, signal)).find((one) => one.id === id && one.kind === kind);
  if (image === undefined) return false;
  // The pinned tags go last, so that an interrupted removal is found again.
  const names = image.references.toSorted((a, b) => Number(isPinnedReference(a)) - Number(isPinnedReference(b)));
  for (const name of names) await catalog.untag(name, signal);
  // Its registry digest is a name too.
  if ((await imageStore.find(id, signal)) !== undefined) await catalog.untag(id, signal);
  log.info({ image: names[0] }, 'the image of an earlier revision is removed to make room');
  deps.onChanged();
  return true;
}

export const keptImageItems = async (deps: Dependencies, signal: AbortSignal): Promise<SpaceItem[]> =>
  (await findKept(deps, signal)).map(({ id, kind, sizeBytes: bytes }) => ({
    kind,
    id,
    bytes,
    release: (s) => remove(deps, id, kind, s),
  }));
