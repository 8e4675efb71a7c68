import type { Bind, ContainerOptions, Share } from './task-container.ts';

// Shared storage: a bind of a share that the machines mount, or a share that the peer mounts for a task.

/** What a machine has at a path that tasks expect a share at. */
export interface ShareReport {
  readonly path: string;
  /** What is mounted there, down to the path itself: `nas:/export/films`. Absent: nothing, or it cannot be told. */
  readonly from?: string;
  /** Whether `from` may be taken for a share without having been remembered. */
  readonly isShare?: boolean;
  /** Why the path cannot be used now, as a sentence without its full stop. */
  readonly problem?: string;
}

export const needsShare = ({ shared, mountedFrom }: Bind): boolean => shared === true || mountedFrom !== undefined;

/** Why a machine cannot provide the bind; undefined if it has the share. */
export function shareProblem({ source, mountedFrom }: Bind, report: Omit<ShareReport, 'path'>): string | undefined {
  if (report.problem !== undefined) return report.problem;
  if (mountedFrom === undefined) return report.isShare ? undefined : `no share is mounted at ${source}`;
  if (report.from === mountedFrom) return undefined;
  return report.isShare
    ? `${source} is on ${report.from}, not on ${mountedFrom}`
    : `${mountedFrom} is not mounted at ${source}`;
}

export const shareOption = ({ options = '' }: Pick<Share, 'options'>, name: string): string | undefined =>
  options
    .split(',')
    .find((option) => option.startsWith(`${name}=`))
    ?.slice(name.length + 1);

/** The name or address of its server; empty if it has none. */
export const serverOf = (share: Pick<Share, 'device' | 'options'>): string =>
  shareOption(share, 'addr') ??
  shareOption(share, 'ip') ??
  /^(?:\/\/([^/]+)|\[?(.*?)\]?:)\//.exec(share.device)?.slice(1).join('') ??
  '';

/** Docker's habit is to name an NFS server only in the options. */
export function shareName(share: Pick<Share, 'device' | 'options'>): string {
  const server = serverOf(share);
  return share.device.startsWith(':') ? (server.includes(':') ? `[${server}]` : server) + share.device : share.device;
}

/** The mounts of a task that are on shared storage. `share` is the bind's source while nothing is remembered. */
export const sharedMounts = ({ binds = [], shares = [] }: ContainerOptions) => [
  ...binds.filter(needsShare).map(({ target, source, mountedFrom = source }) => ({ target, share: mountedFrom })),
  ...shares.map((share) => ({ target: share.target, share: shareName(share) })),
];

/** Of those that the peer mounts. */
export const writtenShares = ({ shares = [] }: ContainerOptions): string[] =>
  shares.filter(({ readOnly }) => !readOnly).map(shareName);

export const writesSharedStorage = ({ binds = [], shares = [] }: ContainerOptions): boolean =>
  [...binds.filter(({ shared }) => shared), ...shares].some(({ readOnly }) => !readOnly);

/** Remembering a share changes nothing for a replica that runs. */
export const withoutRememberedShares = (binds: readonly Bind[] | undefined): Bind[] | undefined =>
  binds?.map(({ mountedFrom: _, ...bind }) => bind);

export const replacesShare = ({ binds = [] }: ContainerOptions, after: ContainerOptions): boolean =>
  binds.some(({ mountedFrom }, i) => mountedFrom && (after.binds?.[i]?.mountedFrom ?? mountedFrom) !== mountedFrom);
