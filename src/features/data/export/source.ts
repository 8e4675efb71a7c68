import { existsSync } from 'node:fs';
import { resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { isStoreUrl } from '#model/store-location.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';
import type { ObjectStore } from '#ports/object-store.ts';
import { hasConnectionOptions, readConnection } from '#terminal/connection-options.ts';
import { readPointInTime } from '#terminal/point-in-time.ts';
import { type ClusterChoice, chooseCluster, describeClusters } from './choose-cluster.ts';
import { readKeyFile } from './cli/recovery-key-file.ts';
import type { SourceFlags } from './cli/source-options.ts';
import type { Manifest } from './manifest.ts';
import { includesKey, parseRecoveryKey } from './recovery-key.ts';
import { directoryStore } from './repository/directory-store.ts';
import { ignoreDamaged } from './repository/header.ts';
import { clusterOf, timeOf } from './repository/manifests.ts';
import { openRepository } from './repository/repository.ts';
import type { Repository, RepositoryReader, Snapshot } from './repository/types.ts';

// Opens the exports that a user names by directory, URL or off-site target. Nothing here writes to them.

export type OpenTarget = (
  client: ApiClient,
  name: string,
) => Promise<{ readonly store: ObjectStore; readonly key: Uint8Array }>;

export interface Location {
  readonly kind: 'directory' | 'url' | 'target';
  readonly store: ObjectStore;
  readonly key: Uint8Array | undefined;
}

export interface OpenSnapshot {
  readonly at: number;
  readonly manifest: Manifest;
  readonly reader: RepositoryReader;
}

export interface Source extends OpenSnapshot {
  readonly kind: Location['kind'];
  readonly label: string;
  /** The unreadable snapshots that would have been chosen instead, and the other clusters that have snapshots here. */
  readonly warnings: readonly string[];
  /** The same cluster's snapshots before this one, newest first. */
  earlier(): AsyncIterable<OpenSnapshot>;
  close(): Promise<void>;
}

/** Asks the cluster only for the name of a target. The caller closes the store. */
export async function openLocation(
  client: ApiClient,
  from: string,
  options: SourceFlags,
  openTarget: OpenTarget,
): Promise<Location> {
  const key = await keyOf(options);
  if (isStoreUrl(from) && !existsSync(from)) {
    const connection = await readConnection(from, options);
    const { openRclone } = await import('#adapters/rclone/rclone-store.ts');
    return { kind: 'url', store: await openRclone(connection), key };
  }
  if (hasConnectionOptions(options))
    throw new TaskOrgError('invalid_input', 'connection flags apply only to a URL', {
      hint: 'leave them out, or name the location as s3://BUCKET/PATH, sftp://USER@HOST/PATH or rclone:REMOTE:PATH',
    });
  const directory = { kind: 'directory', store: directoryStore(resolve(from)), key } as const;
  if (holdsExport(from) || !new RegExp(NAME_PATTERN).test(from)) return directory;
  const target = await openTarget(client, from).catch((error: unknown) => {
    if (existsSync(`${from}/`)) return undefined;
    if (toTaskOrgError(error).code !== 'not_found') throw error;
    throw new TaskOrgError('not_found', `${from} is neither a directory nor an off-site target of this cluster`, {
      hint: 'a new cluster has no targets: give the URL, its connection flags and --key-file',
    });
  });
  return target === undefined ? directory : { kind: 'target', store: target.store, key: key ?? target.key };
}

const holdsExport = (dir: string): boolean => ['export.json', 'manifests'].some((name) => existsSync(`${dir}/${name}`));

/**
 * Chooses a snapshot and checks the key. Throws invalid_input, not_found, refused or wrong_version. The name of a target means the
 * snapshots of the cluster that has it, unless `isForLostCluster`.
 */
export async function openSource(
  client: ApiClient,
  from: string,
  options: SourceFlags,
  openTarget: OpenTarget,
  isForLostCluster = false,
): Promise<Source> {
  const at = options.atMs ?? (options.at === undefined ? undefined : await readPointInTime(options.at));
  const location = await openLocation(client, from, options, openTarget);
  try {
    const own = async (): Promise<string> => (await client.get<{ clusterId: string }>('/v1/version')).clusterId;
    const meansOwn = location.kind === 'target' && !isForLostCluster;
    return await openSnapshot(location, at, { cluster: options.cluster, own: meansOwn ? own : undefined });
  } catch (error) {
    await location.store.close();
    throw error;
  }
}

/** Opens one cluster's last snapshot at or before `at` (epoch ms), or the newest. Closing the result closes the store. */
export async function openSnapshot(
  { kind, store, key }: Location,
  at: number | undefined,
  choice: Omit<ClusterChoice, 'at'> = {},
): Promise<Source> {
  if (key === undefined) throw noKey('the recovery key is required: --key-file FILE, or --key KEY');
  const closing = new AbortController();
  const repository = openRepository(store, closing.signal);
  const { sound: all, broken, header } = await listChecked(repository, key);
  const owned = all.map((one) => ({
    ...one.about,
    clusterId: clusterOf(one, header, key) ?? 'unknown',
    taskNames: () => taskNamesOf(one, key),
  }));
  const cluster = await chooseCluster(store.label, owned, { ...choice, at });
  const isChosen = (clusterId: string | undefined): boolean => cluster === undefined || clusterId === cluster;
  const sound = all.filter((_, i) => isChosen(owned[i]?.clusterId));
  const index = sound.findIndex(({ about }) => at === undefined || about.at <= at);
  const chosen = sound[index];
  const skipped = broken.filter(
    ({ name }) => name > (chosen?.name ?? '') && timeOf(name) <= (at ?? Number.POSITIVE_INFINITY),
  );
  // If the very snapshot that was asked for is unreadable, fail instead of restoring an older one.
  const wanted = skipped.find(({ name }) => at === undefined || chosen === undefined || timeOf(name) === at);
  if (wanted !== undefined) throw wanted.error;
  if (chosen === undefined)
    throw new TaskOrgError(
      'not_found',
      `${store.label} holds no export that old${cluster ? ` of cluster ${cluster}` : ''}`,
      {
        hint: `the oldest is of ${new Date(sound.at(-1)?.about.at ?? 0).toISOString()}`,
      },
    );
  const open = async (snapshot: typeof chosen): Promise<OpenSnapshot> => ({
    at: snapshot.about.at,
    manifest: snapshot.open(key),
    reader: await repository.reader(snapshot, key),
  });
  return {
    ...(await open(chosen)),
    kind,
    label: store.label,
    warnings: [
      ...skipped.map(({ error }) => `a newer snapshot was skipped: ${error.message}`),
      ...describeClusters(owned.filter(({ clusterId }) => !isChosen(clusterId))).map(
        ({ path, message }) => `another cluster has ${message}; to use them, add --cluster ${path}`,
      ),
    ],
    earlier: async function* () {
      for (const snapshot of sound.slice(index + 1)) yield await open(snapshot);
    },
    close: () => {
      closing.abort();
      return store.close();
    },
  };
}

/** One cluster's damaged manifest must not prevent the restore of another. */
function taskNamesOf(snapshot: Snapshot, key: Uint8Array): string[] {
  try {
    return snapshot.open(key).tasks.map(({ name }) => name);
  } catch {
    return ['unreadable'];
  }
}

async function listChecked(repository: Repository, key: Uint8Array) {
  const header = await repository.header().catch(ignoreDamaged);
  const snapshots = await repository.snapshots();
  if (snapshots.sound.length + snapshots.broken.length === 0)
    throw new TaskOrgError('not_found', `${repository.label} holds no export`, {
      hint: 'check the path; task-org backup export and task-org offsite now make one',
    });
  // A damaged header does not block a restore, because opening a manifest checks the key too.
  if (header !== undefined && !includesKey(key, header.keyId))
    throw new TaskOrgError('refused', `this is not the recovery key of ${repository.label}`, {
      hint: 'it was shown at the first export or by offsite add; if that cluster still exists: task-org backup export ... --key-file FILE, or task-org offsite key',
    });
  return { ...snapshots, header };
}

export async function keyOf({ key, keyFile }: SourceFlags): Promise<Uint8Array | undefined> {
  if (key !== undefined) return parseRecoveryKey(key);
  if (keyFile === undefined) return undefined;
  const found = await readKeyFile(keyFile === '-' ? '/dev/stdin' : keyFile);
  if (found === undefined) throw noKey(`there is no file ${keyFile}`);
  return found;
}

const noKey = (message: string): TaskOrgError =>
  new TaskOrgError('invalid_input', message, {
    hint: 'it was shown, or written to a file, at the first export or by offsite add',
  });
