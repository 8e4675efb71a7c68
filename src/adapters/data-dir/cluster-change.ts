import { existsSync } from 'node:fs';
import { mkdir, rename, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { type ClusterCredentials, readOptionalText, saveCredentials, syncDirectory, writeWhole } from './data-dir.ts';

// Moves a data directory from one cluster to another, or to none. Every step can be repeated after a crash.

/** A join token for the next start, and why the last one failed. */
const REQUEST = 'join-request';
const FAILURE = 'join-error';
/** Collects the old cluster's files. It holds `next/cluster.json` or `left` once the change is decided. */
const STAGING = 'cluster-change';
/** The ids of the cluster and of the peer, after `uninstall` has deleted the files that held them with their keys. */
export const FORMER_IDS = 'former.json';
/** Named one by one, because users keep files of their own in the data directory. */
export const CLUSTER_FILES =
  `cluster.json ${FORMER_IDS} epoch.json epochs db votes chunks trees data volumes work copies branches images
  replicated job-files job-logs logs sandbox scratch stack-copies network telemetry time-zones exported-roots`.split(
    /\s+/,
  );

export async function requestJoin(dataDir: string, token: string): Promise<void> {
  await rm(join(dataDir, FAILURE), { force: true });
  await writeWhole(join(dataDir, REQUEST), Buffer.from(token));
}

export const joinRequest = (dataDir: string): Promise<string | undefined> => readOptionalText(join(dataDir, REQUEST));
export const joinFailure = (dataDir: string): Promise<string | undefined> => readOptionalText(join(dataDir, FAILURE));

export async function closeJoinRequest(dataDir: string, failure?: string): Promise<void> {
  if (failure !== undefined) await writeWhole(join(dataDir, FAILURE), Buffer.from(failure));
  await rm(join(dataDir, REQUEST), { force: true });
}

export const hasLeft = (dataDir: string): boolean => existsSync(join(dataDir, STAGING, 'left'));

async function syncDirectories(...paths: string[]): Promise<void> {
  for (const path of paths) await syncDirectory(path);
}

/** Without `next`, the peer starts over as a new machine. */
export async function beginClusterChange(dataDir: string, next?: ClusterCredentials): Promise<void> {
  const staging = join(dataDir, STAGING);
  await mkdir(join(staging, 'next'), { recursive: true, mode: 0o700 });
  await syncDirectories(staging, dataDir);
  await (next ? saveCredentials(join(staging, 'next'), next) : writeWhole(join(staging, 'left'), new Uint8Array()));
}

/** Call while the store is closed. Returns where the old files are kept, if there was a change. */
export async function finishClusterChange(dataDir: string): Promise<string | undefined> {
  const staging = join(dataDir, STAGING);
  if (!existsSync(staging)) return undefined;
  const next = join(staging, 'next', 'cluster.json');
  const names = hasLeft(dataDir) ? [...CLUSTER_FILES, 'identity.key'] : existsSync(next) ? CLUSTER_FILES : [];
  for (const name of names) if (existsSync(join(dataDir, name))) await rename(join(dataDir, name), join(staging, name));
  await syncDirectories(staging, dataDir);
  if (existsSync(next)) await rename(next, join(dataDir, 'cluster.json'));
  const archive = join(dataDir, `previous-cluster-${Date.now()}`);
  await rename(staging, archive);
  await syncDirectories(dataDir);
  return archive;
}
