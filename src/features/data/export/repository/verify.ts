import { hasCode, toTaskOrgError } from '#model/errors.ts';
import { contentsOf } from '../contents.ts';
import { includesKey } from '../recovery-key.ts';
import { type Catalog, isSafe, loadCatalog } from './catalog.ts';
import { encodeCondemnation, randomName } from './encoding.ts';
import { EntryCipher, type Key, keysIn } from './entries.ts';
import { ignoreDamaged, otherKey, readHeader } from './header.ts';
import { KeyTable } from './key-table.ts';
import { findLosses, keysOf, listFinder, listsOf, nameOf, readLists } from './lists.ts';
import { listManifests, readSnapshots } from './manifests.ts';
import type { Objects } from './objects.ts';
import type { Damage, Snapshot, Snapshots, Verified, VerifyOptions } from './types.ts';

/** The most packs that one run records as damaged. */
const MAX_CONDEMNED = 100_000;

export async function verify(objects: Objects, { sampleBytes, key, onRead }: VerifyOptions): Promise<Verified> {
  // A restore needs no header, so a check does not either.
  const header = await readHeader(objects).catch(ignoreDamaged);
  if (key && header && !includesKey(key, header.keyId)) throw otherKey(objects);
  const first = opened(await readSnapshots(objects), key);
  // Only opening a manifest shows wrong bytes in its sealed part, and those may be the fault of the connection.
  const { sound, broken } = key && first.broken.length > 0 ? opened(await readSnapshots(objects), key) : first;
  const catalog = await loadCatalog(objects);
  const refs = new Map(sound.flatMap(({ about }) => listsOf(about)).map((ref) => [nameOf(ref), ref]));
  const listOf = await readLists(catalog, [...refs.values()]);
  const live = new KeyTable();
  for (const ref of refs.values()) for (const key of keysOf(listOf(ref))) if (!live.has(key)) live.add(key);

  let readBytes = 0;
  const losses = await findLosses(catalog, keysToRead(catalog, live, sampleBytes), (bytes) => {
    readBytes += bytes;
    onRead?.(readBytes);
  });
  await condemn(catalog);

  /** The damaged objects of each list that has any. */
  const objectsOf = new Map<string, ReadonlySet<string>>();
  for (const [name, ref] of refs) {
    const list = listOf(ref);
    const names = new Set(losses.size === 0 ? [] : keysOf(list).flatMap((one) => losses.get(nameOf(one)) ?? []));
    if (!list.isIntact && names.size === 0) {
      const unread =
        typeof ref === 'string' ? [[`whole/${ref}`]] : (await findLosses(catalog, keysIn(list.parts))).values();
      for (const object of [...unread].flat()) names.add(object);
    }
    if (names.size > 0) objectsOf.set(name, names);
  }
  // A snapshot that was pruned meanwhile is not damaged.
  const still = objectsOf.size === 0 ? undefined : new Set((await listManifests(objects)).committed);
  const listed = sound.filter(({ name }) => still?.has(name) ?? true);
  const counts = listed.map(({ name, about }): [string, number] => [
    name,
    listsOf(about).filter((ref) => objectsOf.has(nameOf(ref))).length,
  ]);
  const lacking = new Map(counts.filter(([, count]) => count > 0));
  await objects.checkStillThere();
  const damage = damageOf(
    listed.filter(({ name }) => lacking.has(name)),
    objectsOf,
    key,
  );
  return { sound: listed, broken, readBytes, damage, lacking };
}

/** A manifest whose sealed part does not open is broken too. */
function opened(snapshots: Snapshots, key: Uint8Array | undefined): Snapshots {
  const broken = [...snapshots.broken];
  const sound = snapshots.sound.filter(({ name, open }) => {
    try {
      if (key) open(key);
      return true;
    } catch (error) {
      broken.push({ name, error: toTaskOrgError(error) });
      return false;
    }
  });
  return { sound, broken };
}

function damageOf(
  snapshots: readonly Snapshot[],
  objectsOf: ReadonlyMap<string, ReadonlySet<string>>,
  key: Uint8Array | undefined,
): Damage[] {
  const found = new Map<string, { readonly snapshots: Set<number>; readonly contents: Set<string> }>();
  for (const { about, open } of snapshots) {
    const findList = key && listFinder([about], new EntryCipher(key));
    const contents = Map.groupBy(key ? contentsOf(open(key)) : [], ({ list }) => nameOf(findList?.(list) ?? list));
    for (const list of listsOf(about).map(nameOf))
      for (const object of objectsOf.get(list) ?? []) {
        const uses = found.get(object) ?? { snapshots: new Set(), contents: new Set() };
        found.set(object, uses);
        uses.snapshots.add(about.at);
        for (const { label } of contents.get(list) ?? []) uses.contents.add(label);
      }
  }
  return [...found].map(([object, uses]) => ({ object, snapshots: [...uses.snapshots], contents: [...uses.contents] }));
}

/** Every entry without a safe copy, so that known damage shows in each run; then the entries of random packs. */
function* keysToRead(catalog: Catalog, live: KeyTable, sampleBytes: number): Generator<Key> {
  // Chosen before the first read, which may refresh the catalog.
  const chosen = new KeyTable();
  for (const key of live.keys()) if (!catalog.hasSafe(key)) chosen.add(key);
  const shuffled = catalog.packs
    .filter(isSafe)
    .map((pack) => ({ pack, rank: Math.random() }))
    .sort((a, b) => a.rank - b.rank);
  let bytes = 0;
  for (const { pack } of shuffled) {
    if (bytes >= sampleBytes) break;
    const entries = catalog.entriesOf(pack);
    // From a random entry on, so that a sample smaller than a pack does not always read its start.
    const start = sampleBytes - bytes < (pack.sizeBytes ?? 0) ? Math.floor(Math.random() * entries.length) : 0;
    for (const { key, length } of [...entries.slice(start), ...entries.slice(0, start)]) {
      if (bytes >= sampleBytes || !live.has(key) || chosen.has(key)) continue;
      chosen.add(key);
      bytes += length;
    }
  }
  yield* chosen.keys();
}

/** Uploaders then send these packs' chunks again, and the pruner replaces the packs. A read-only copy stays as it is. */
async function condemn({ objects, packs }: Catalog): Promise<void> {
  const names = packs.filter((pack) => pack.isDamaged && pack.isIndexed && !pack.isCondemned).map(({ name }) => name);
  try {
    if (names.length === 0 || (await readHeader(objects)) === undefined) return;
    const condemnation = encodeCondemnation({ names: names.slice(0, MAX_CONDEMNED), isFinished: true });
    await objects.write(`condemned/${randomName()}`, condemnation);
  } catch (error) {
    if (!hasCode(error, 'refused', 'disk_full', 'invalid_input', 'wrong_version')) throw error;
  }
}
