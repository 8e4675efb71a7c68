import { liveMounts, type MountEntry, readMounts } from '#adapters/host/mounts.ts';
import {
  bindGrants,
  ENGINE_SOCKETS,
  grantPath,
  HOST_ACCESS_LIMITS,
  type HostAccess,
  missingGrants,
} from '#model/host-access.ts';
import type { PathKind } from '#model/host-paths.ts';
import type { TaskRecord } from '#model/records.ts';
import { needsShare, type ShareReport } from '#model/shares.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { localPath } from './enforce.ts';
import { examine, isDanglingLink, reportShare } from './inspect.ts';

export interface Scan extends Required<Pick<HostAccess, 'paths' | 'empty' | 'special' | 'missing'>> {
  readonly isPartial?: true;
  readonly shares: readonly ShareReport[];
  readonly errors: readonly string[];
}

interface Options {
  /** What the machine allows that task. By default, `allow`. */
  readonly allowedTo?: (spec: TaskSpec) => readonly string[];
  /** The most paths that exist, and the most that are missing, which the cluster's members can read. */
  readonly maxPaths?: number;
}

/** Whether the master or a machine may be deciding now where the task starts. */
const isUnsettled = ({ desired, slots, update }: TaskRecord): boolean =>
  desired === 'running' &&
  (update?.status === 'updating' ||
    update?.status === 'rolling-back' ||
    slots.some(({ state }) => state.kind === 'pending' || (state.kind === 'assigned' && state.move !== undefined)));

/** The specs with binds, in the order in which their paths matter: tasks that are being placed, and then the newest. */
export function inScanOrder(tasks: Iterable<TaskRecord>): TaskSpec[] {
  return [...tasks]
    .filter(({ spec }) => spec.binds !== undefined)
    .sort((a, b) => Number(isUnsettled(b)) - Number(isUnsettled(a)) || b.acceptedIndex - a.acceptedIndex)
    .map(({ spec }) => spec);
}

/** Looks at the allowed paths of `specs` in their order, and then at those that `allow` names, until the report is full. */
export async function scanPaths(
  specs: readonly TaskSpec[],
  allow: readonly string[],
  { allowedTo = () => allow, maxPaths = HOST_ACCESS_LIMITS.paths }: Options = {},
): Promise<Scan> {
  const live = allow.length > 0 ? liveMounts() : [];
  const listed = [
    // Looking into a live folder would be a request to another machine.
    ...allow.flatMap((grant) => (grant.startsWith('/') && !live.includes(grantPath(grant)) ? grantPath(grant) : [])),
    ...(allow.includes('engine-socket') ? ENGINE_SOCKETS : []),
  ];
  const wanted = specs.flatMap((spec) => {
    const allowed = allowedTo(spec);
    return (spec.binds ?? []).filter(
      (bind) => missingGrants(bindGrants({ ...bind, readOnly: true }), allowed).length === 0,
    );
  });
  const onShares = new Set(wanted.filter(needsShare).map(({ source }) => source));
  const byKind: Record<PathKind, string[]> = { data: [], empty: [], special: [], missing: [] };
  const paths: string[] = [];
  const shares: ShareReport[] = [];
  const errors: string[] = [];
  let isPartial = false;
  let reportBytes = 0;
  let mounts: readonly MountEntry[] | undefined;
  for (const path of new Set([...wanted.map(({ source }) => source), ...listed])) {
    if (path.length > HOST_ACCESS_LIMITS.pathLength) continue;
    if (reportBytes >= HOST_ACCESS_LIMITS.reportBytes || shares.length === HOST_ACCESS_LIMITS.paths) {
      isPartial = true;
      break;
    }
    mounts ??= readMounts();
    const examined = await examine(localPath(path), mounts);
    const found = isDanglingLink(examined) ? { kind: 'missing' as const, path } : examined;
    if (onShares.has(path) || (found.kind === 'failed' && found.share)) {
      shares.push(reportShare(path, found));
      reportBytes += sizeOf(shares.at(-1));
    }
    // The path stays unreported, so no task that needs it is placed here, and no other machine starts such a task on an empty directory.
    if (found.kind === 'failed') {
      if (found.cause !== 'hanging' && found.cause !== 'unmounted') errors.push(`cannot read ${path} (${found.cause})`);
      continue;
    }
    const list = found.kind === 'missing' ? byKind.missing : paths;
    if (list.length === maxPaths) {
      isPartial = true;
      continue;
    }
    const lists = found.kind === 'empty' || found.kind === 'special' ? [list, byKind[found.kind]] : [list];
    for (const one of lists) one.push(path);
    reportBytes += lists.length * sizeOf(path);
  }
  // Sorted, so that a change of the tasks' order is no change of the machine's facts.
  for (const list of [paths, errors, ...Object.values(byKind)]) list.sort();
  shares.sort((a, b) => (a.path < b.path ? -1 : 1));
  const { empty, special, missing } = byKind;
  return { errors, paths, empty, special, missing, shares, ...(isPartial && { isPartial }) };
}

const sizeOf = (value: unknown): number => Buffer.byteLength(JSON.stringify(value));
