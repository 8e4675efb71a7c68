import { inParallel } from '#driver/in-parallel.ts';
import { TaskOrgError } from '#model/errors.ts';
import { damaged, decodeManifest } from '../manifest.ts';
import { randomName } from './encoding.ts';
import { REQUESTS_AT_ONCE, type Objects } from './objects.ts';
import type { BrokenSnapshot, Header, Snapshot, Snapshots } from './types.ts';

// manifests/TIME-RANDOM            a manifest
// manifests/TIME-RANDOM.committed  empty; written last, and makes it a snapshot
// manifests/TIME-RANDOM.abandoned  empty; a pruner gave it up, so a marker that its uploader writes later does not count
// manifests/TIME                   a manifest of version 1, which was written atomically and needs no marker

export const COMMITTED = '.committed';
export const ABANDONED = '.abandoned';
const NAME = /^(manifests\/\d{4}-[\dT.-]+Z-[0-9a-f]{32})(\..*)?$/;

/** Some file systems do not allow colons in names. */
export const newManifestName = (at: number): string =>
  `manifests/${new Date(at).toISOString().replaceAll(':', '-')}-${randomName()}`;

/** The time in a manifest's name, or 0. */
export function timeOf(name: string): number {
  const [, day, hour, minute, second] = /^manifests\/([\d-]{10})T(\d\d)-(\d\d)-([\d.]{6})Z/.exec(name) ?? [];
  return Date.parse(`${day}T${hour}:${minute}:${second}Z`) || 0;
}

/** Who wrote it. Version 1 says so only in the sealed part. Without that, it is the cluster that initialised the repository. */
export function clusterOf(snapshot: Snapshot, header: Header | undefined, key?: Uint8Array): string | undefined {
  try {
    return snapshot.about.clusterId ?? (key ? snapshot.open(key) : header)?.clusterId;
  } catch (error) {
    if (!(error instanceof TaskOrgError)) throw error;
    return header?.clusterId;
  }
}

export const hasMarker = (name: string): boolean => NAME.test(name);

/** Each newest first. */
export interface ManifestNames {
  readonly committed: readonly string[];
  /** Their uploaders may still commit them. */
  readonly unfinished: readonly string[];
  /** Objects that nothing needs: abandoned manifests, and temporary files older than the newest snapshot. */
  readonly leftovers: readonly string[];
}

export async function listManifests(objects: Objects): Promise<ManifestNames> {
  const names = (await objects.list('manifests'))
    .map(({ name }) => name)
    .sort()
    .reverse();
  const all = new Set(names);
  const committed: string[] = [];
  const unfinished: string[] = [];
  const leftovers: string[] = [];
  for (const name of names) {
    const [, manifest, suffix] = NAME.exec(name) ?? [];
    if (manifest === undefined) {
      if (timeOf(name) > 0 && !name.endsWith('.tmp')) committed.push(name);
    } else if (all.has(manifest + ABANDONED)) {
      if (suffix !== ABANDONED) leftovers.push(name);
    } else if (suffix === COMMITTED) committed.push(manifest);
    else if (suffix === undefined) {
      if (!all.has(manifest + COMMITTED)) unfinished.push(manifest);
    } else if (committed.length > 0) leftovers.push(name);
  }
  return { committed, unfinished, leftovers };
}

/** Undefined if it does not exist. It counts as broken only after a second read, because the pruner removes broken ones. */
export async function readManifest(objects: Objects, name: string): Promise<Snapshot | BrokenSnapshot | undefined> {
  const first = await readManifestOnce(objects, name);
  return first !== undefined && 'error' in first ? await readManifestOnce(objects, name) : first;
}

async function readManifestOnce(objects: Objects, name: string): Promise<Snapshot | BrokenSnapshot | undefined> {
  const bytes = await objects.read(name);
  try {
    return bytes && { name, ...decodeManifest(bytes, `${objects.label}/${name}`) };
  } catch (error) {
    if (!(error instanceof TaskOrgError)) throw error;
    return { name, error };
  }
}

/** Reads the committed manifests of these names. Omits those that a pruner has removed since they were listed. */
export async function readCommitted(objects: Objects, names: readonly string[]): Promise<Snapshots> {
  const found = new Map<string, Snapshot | BrokenSnapshot | undefined>();
  await inParallel(names, REQUESTS_AT_ONCE, async (name) => void found.set(name, await readManifest(objects, name)));
  const absent = names.filter((name) => found.get(name) === undefined);
  const still = absent.length === 0 ? [] : (await listManifests(objects)).committed;
  for (const name of absent)
    if (still.includes(name)) found.set(name, { name, error: damaged(`${objects.label}/${name}`, 'it is missing') });
  const all = names.flatMap((name) => found.get(name) ?? []);
  return { sound: all.filter((one) => 'about' in one), broken: all.filter((one) => 'error' in one) };
}

export async function readSnapshots(objects: Objects, limit = Number.POSITIVE_INFINITY): Promise<Snapshots> {
  return await readNewest(objects, (await listManifests(objects)).committed, limit);
}

export async function readNewest(objects: Objects, committed: readonly string[], limit: number): Promise<Snapshots> {
  const unread = [...committed];
  const sound: Snapshot[] = [];
  const broken: BrokenSnapshot[] = [];
  while (unread.length > 0 && sound.length < limit) {
    const more = await readCommitted(objects, unread.splice(0, limit - sound.length));
    sound.push(...more.sound);
    broken.push(...more.broken);
  }
  return { sound, broken };
}
