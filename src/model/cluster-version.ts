import type { ClusterRecord } from './records.ts';
import { TaskOrgError } from './errors.ts';
import { VERSION } from './version.ts';
import { RECORDS_VERSION } from './wire.ts';

// The cluster version is the highest records version that every member supports. It is replicated, and it only rises.

/** Version of a cluster whose record names none: the first release did not record it. */
export const FIRST_RELEASED_VERSION = 7;

/**
 * The only earlier release that this one runs beside, as a peer or as a client. Stored data of every release still opens.
 * "Release" in docs/architecture.md says how to raise it.
 */
export const PREVIOUS_RELEASE = { version: '0.8.0', records: 14 } as const;

const STEPS_FROM_OLDER_RELEASE = `keep the older release, and upgrade the cluster to ${PREVIOUS_RELEASE.version} first; or run systemctl stop task-org-peer on every machine at once, and then on each install ${VERSION} and reboot`;

/** Of a release's version, such as 0.7.0. */
export const isRetiredRelease = (version: string): boolean =>
  version.localeCompare(PREVIOUS_RELEASE.version, 'en', { numeric: true }) < 0;

/** The refusal of a peer or a cluster from before the previous release. Its message has the steps, as a hint does not travel between peers. */
export const tooOld = (what: string): TaskOrgError =>
  new TaskOrgError(
    'wrong_version',
    `${what} is older than release ${PREVIOUS_RELEASE.version}, and cannot run beside ${VERSION}: ${STEPS_FROM_OLDER_RELEASE}`,
  );

export interface HasCluster {
  readonly cluster: ClusterRecord | undefined;
}

export const clusterVersion = (state: HasCluster): number => state.cluster?.version ?? FIRST_RELEASED_VERSION;

/** The records version after the previous release's. A check for an older one would always be true, and does not compile. */
export type NewVersion = 15;

/** Whether every member, online or not, understands the commands, fields and messages of records version `since`. */
export const clusterSupports = (state: HasCluster, since: NewVersion): boolean => clusterVersion(state) >= since;

/**
 * For code that runs when an entry is applied: whether the log has raised the cluster to `version` by this entry. These checks
 * stay for ever, because a new member replays the log from its start and must reach the same state as the others.
 */
export const logHasReached = (state: HasCluster, version: number): boolean => clusterVersion(state) >= version;

/** The master raises the version by setting this key, so that every release can decode the entry that raises it. */
export const VERSION_SETTING = 'cluster.version';

export const UPGRADE_HINT = 'install the release that the other machines run and start it on the same data directory';

/** This release cannot read a log entry or a stored record. Nothing of it was applied. */
export class UpgradeRequired extends TaskOrgError {
  constructor(reason: string) {
    super('wrong_version', `upgrade this peer: ${reason}`, { hint: UPGRADE_HINT });
  }
}

/** Throws UpgradeRequired for a cluster version above this release's. */
export function requireSupported(version: number): void {
  if (version > RECORDS_VERSION)
    throw new UpgradeRequired(`it supports records version ${RECORDS_VERSION}, and the cluster is at ${version}`);
}
