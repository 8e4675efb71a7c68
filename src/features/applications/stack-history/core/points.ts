import { commonInstants, rootAtInstant } from '#core/backup/instants.ts';
import { peerName } from '#core/state/peer-name.ts';
import { newestData, pointId, type StackEvent } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import {
  type BackupRecord,
  type BranchRecord,
  backupOf,
  completedAt,
  type DataSetId,
  partsOfDataSet,
  snapshotsOf,
} from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { type FailoverRecord, mayHaveLostWrites } from '#model/failovers.ts';
import { sameBase } from '#model/generation.ts';
import { NEAR_INSTANT_MS } from '#model/instants.ts';
import { isActive } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import type { PointKind } from '../model.ts';
import { describeChanges } from './changes.ts';
import { type Version, versionsOf } from './versions.ts';

// Derives the points of a stack's history from its events and its backups. ../README.md has the rules.

/** Of routine backups from different moments, the history lists the last within this time. */
const MIXED_ROW_MS = 60_000;
const SAME_FAILOVER_MS = 60_000;
const CHANGES_NAMED = 3;

export interface PointData {
  readonly set: DataSetId;
  readonly backup: BackupRecord;
}

export interface Point {
  readonly id: string;
  readonly at: number;
  readonly kind: PointKind;
  readonly description: string;
  readonly version: Version;
  readonly data: readonly PointData[];
  /** Its backups may show different moments. */
  readonly isMixed: boolean;
  /** From this time on, the stack was in this state. Infinite if only its id or its listed time chooses it. */
  readonly validFrom: number;
  readonly isListed: boolean;
  /** It is the state just before the event of its version. */
  readonly isEvent?: true;
}

export const dataTimeOf = (data: readonly PointData[]): number =>
  Math.max(...data.map(({ backup }) => completedAt(backup)));

export const isSameData = (a: readonly PointData[], b: readonly PointData[]): boolean =>
  a.length === b.length && a.every(({ backup }, i) => backup.root === b[i]?.backup.root);

export const lookUp = (state: ClusterState, data: StackEvent['data']): PointData[] =>
  data.flatMap(({ set, root }) => {
    const backup = backupOf(state.dataSets.get(set), root);
    return backup === undefined ? [] : { set, backup };
  });

/** Each set's last backup that was complete by then. A set without one is left out. */
export const dataUpTo = (state: ClusterState, sets: readonly DataSetId[], atMs: number): PointData[] =>
  sets.flatMap((set) => {
    let backup: BackupRecord | undefined;
    for (const one of state.dataSets.get(set)?.backups ?? [])
      if (completedAt(one) <= atMs && (backup === undefined || one.at >= backup.at)) backup = one;
    return backup === undefined ? [] : { set, backup };
  });

/** Whether the backups are not those of one common instant. It runs for each backup of a stack, so it looks only at the first one's marks. */
export function isMixed(state: ClusterState, data: readonly PointData[]): boolean {
  const [first, second] = data;
  if (first === undefined || second === undefined) return false;
  const { backups = [], branches = [] } = state.dataSets.get(first.set) ?? {};
  return ![...backups, ...branches]
    .filter(({ root }) => root === first.backup.root)
    .flatMap(({ instants = [] }) => instants)
    .some((mark) => data.every(({ set, backup }) => rootAtInstant(state.dataSets.get(set), mark) === backup.root));
}

const isWithin = ({ since, until }: Version, at: number): boolean => at > since && at <= until;

function describeEvent({ kind, note, lacksWrites }: StackEvent, before: Version, after: Version | undefined): string {
  if (kind === 'deletion') return 'before it was taken down';
  if (kind === 'restore')
    return `before going back to ${note}${lacksWrites ? ', perhaps without the last writes' : ''}`;
  const changes = before.specs && after?.specs ? describeChanges(before.specs, after.specs) : [];
  const what = { deployment: 'a deployment', commit: note, update: 'an update', rollback: 'a rollback' };
  return `before ${what[kind]}${changes.length > 0 ? `: ${shortList(changes, CHANGES_NAMED)}` : ''}`;
}

/** Writes that a restore could not back up become an undo point later, once a machine that has them can. */
function withLateWrites(state: ClusterState, event: StackEvent, { set, backup }: PointData): PointData {
  const late = state.dataSets
    .get(set)
    ?.branches.findLast(
      (one) => one.isUndoPoint && completedAt(one) > event.at && sameBase(one.generation, backup.generation),
    );
  return { set, backup: late ?? backup };
}

function eventPoint(state: ClusterState, version: Version, next: Version | undefined): Point[] {
  const { event, specs = [] } = version;
  if (event === undefined || specs.length === 0) return [];
  const recorded = lookUp(state, event.data);
  if (recorded.length < event.data.length) return [];
  const data = event.lacksWrites ? recorded.map((one) => withLateWrites(state, event, one)) : recorded;
  // The other kinds stop the whole stack first.
  const isOneInstant = event.kind !== 'deployment' && !event.lacksWrites;
  return [
    {
      id: pointId(event.index),
      at: event.at,
      kind: event.kind === 'rollback' ? 'restore' : event.kind,
      description: describeEvent(event, version, next),
      version,
      data,
      isMixed: !isOneInstant && isMixed(state, data),
      validFrom: Math.max(event.since ?? event.at, dataTimeOf(recorded)),
      isListed: true,
      isEvent: true,
    },
  ];
}

type Label = Pick<Point, 'kind' | 'description'>;
const ROUTINE: Label = { kind: 'backup', description: 'backup' };
const taskOf = (set: DataSetId): string => partsOfDataSet(set).taskName;

function labelOfBackups(data: readonly PointData[], isManual: boolean): Label {
  const held = data.find(({ backup }) => backup.held !== undefined);
  if (held !== undefined)
    return { kind: 'held', description: `held: later backups of ${taskOf(held.set)} may lack data` };
  return isManual ? { kind: 'manual', description: 'manual backup' } : ROUTINE;
}

function instantPoints(state: ClusterState, version: Version): Point[] {
  const { sets } = version;
  return commonInstants(sets.map((set) => state.dataSets.get(set)))
    .filter(({ at }) => isWithin(version, at))
    .map(({ index, at, roots, isManual }) => {
      const data = lookUp(
        state,
        roots.map((root, i) => ({ set: sets[i] as DataSetId, root })),
      );
      const label = labelOfBackups(data, isManual === true && data.every(({ backup }) => backup.pinned));
      const isOlder = label === ROUTINE && dataTimeOf(data) < version.since;
      const description = isOlder ? `with the data of ${formatTime(dataTimeOf(data))}` : label.description;
      return {
        ...label,
        description,
        id: pointId(index),
        at,
        version,
        data,
        isMixed: false,
        validFrom: at,
        isListed: true,
      };
    });
}

const labelOfBranch = (set: DataSetId, branch: BranchRecord): Label =>
  branch.isUndoPoint
    ? { kind: 'restore', description: `before a restore of ${taskOf(set)}` }
    : { kind: 'failover', description: `with the writes that ${taskOf(set)} has left behind on another machine` };

/** One point for each backup that is in none of `known`, with the other sets' backups of that time. */
function backupPoints(state: ClusterState, version: Version, known: readonly Point[]): Point[] {
  const knownByRoot = Map.groupBy(
    known.flatMap((point) => point.data.map(({ backup }) => ({ point, root: backup.root }))),
    ({ root }) => root,
  );
  return version.sets.flatMap((set) => {
    const record = state.dataSets.get(set);
    return snapshotsOf(record).flatMap((backup): Point | [] => {
      const at = completedAt(backup);
      if (!isWithin(version, at)) return [];
      const others = dataUpTo(state, version.sets, at);
      const data = version.sets.flatMap((one) =>
        one === set ? { set, backup } : others.filter((other) => other.set === one),
      );
      // A service that was added later is not known to have been.
      if (data.length < version.sets.length && version.specs !== undefined) return [];
      const branch = record?.branches.find(({ root }) => root === backup.root);
      const label = branch ? labelOfBranch(set, branch) : labelOfBackups([{ set, backup }], backup.pinned === true);
      const isOfEvent = branch !== undefined && version.event?.data.some(({ root }) => root === backup.root);
      const covers = (other: Point): boolean =>
        label === ROUTINE ? other.at - at <= NEAR_INSTANT_MS : other.kind === label.kind || branch !== undefined;
      return {
        ...label,
        id: pointId(backup.root),
        at,
        version,
        data,
        isMixed: isMixed(state, data),
        validFrom: branch && !branch.isUndoPoint ? Number.POSITIVE_INFINITY : at,
        isListed:
          !(isOfEvent && known.some(({ isEvent }) => isEvent)) &&
          !knownByRoot.get(backup.root)?.some(({ point }) => covers(point)),
      };
    });
  });
}

/** The present definition with the newest backups. It matters if the data has not changed since the last event. */
function presentPoint(state: ClusterState, stack: string, version: Version): Point[] {
  const data = lookUp(state, newestData(state, version.sets));
  if (version.specs?.length === 0 || (version.specs === undefined && data.length === 0)) return [];
  const at = Math.max(version.since, dataTimeOf(data), ...data.map(({ backup }) => backup.restoredAt ?? 0));
  return [
    {
      ...ROUTINE,
      id: pointId(`${version.since} ${data.map(({ backup }) => backup.root)}`),
      at,
      version,
      data,
      // The next start of a stack that does not run would use these, so they are as consistent as its data is.
      isMixed: stackTasks(state, stack).some(isActive) && isMixed(state, data),
      validFrom: at,
      isListed: false,
    },
  ];
}

/** A failover has the first backups after it, or else the last before. Tasks that left one machine together share a point. */
function failoverPoints(state: ClusterState, version: Version, others: readonly Point[]): Point[] {
  const failovers = version.sets
    .flatMap((set) => state.dataSets.get(set)?.failovers?.map((failover) => ({ ...failover, set })) ?? [])
    .filter(({ at }) => isWithin(version, at))
    .sort((a, b) => a.index - b.index);
  const candidates = others
    .filter(({ validFrom }) => validFrom !== Number.POSITIVE_INFINITY)
    .sort((a, b) => a.at - b.at);
  const together = (a: FailoverRecord, b: FailoverRecord): boolean =>
    a.previousNode === b.previousNode && Math.abs(a.at - b.at) < SAME_FAILOVER_MS;
  return failovers.flatMap((first) => {
    const all = failovers.filter((one) => together(one, first));
    const at = Math.max(...all.map((one) => one.at));
    const after = candidates.filter((one) => one.at >= at && one.at - at <= NEAR_INSTANT_MS);
    const source = after.find((one) => !one.isMixed) ?? after[0] ?? candidates.findLast((one) => one.at < at);
    if (all[0] !== first || source === undefined) return [];
    const lossy = all.filter(mayHaveLostWrites).map(({ set }) => taskOf(set));
    const lost = lossy.length === 0 ? 'no write was lost' : `${lossy.join(', ')} may have lost its last writes`;
    const from = first.previousNode ? ` from ${peerName(state, first.previousNode)}` : '';
    const { data, isMixed } = source;
    const label: Label = { kind: 'failover', description: `after a failover${from}: ${lost}` };
    const validFrom = Number.POSITIVE_INFINITY;
    return { ...label, id: pointId(first.index), at, version, data, isMixed, validFrom, isListed: true };
  });
}

/** Whether another row shows the same state, or a better one from about that time. */
function isRedundant(point: Point, others: readonly Point[]): boolean {
  if (point.kind !== 'backup') return false;
  return others.some((other) => {
    if (other === point || !other.isListed) return false;
    const isNear = Math.abs(other.at - point.at) <= NEAR_INSTANT_MS;
    // Somebody who looks for yesterday's row must find it, although nothing has changed until today's deployment.
    if (isSameData(other.data, point.data)) return other.at < point.at || (other.kind !== 'backup' && isNear);
    if (!point.isMixed) return false;
    if (!other.isMixed) return isNear;
    return other.at > point.at && other.at - point.at < MIXED_ROW_MS;
  });
}

/** Oldest first. Those that are not listed can still be chosen, by their time or their id. */
export function pointsOf(state: ClusterState, stack: string): Point[] {
  const versions = versionsOf(state, stack);
  const events = versions.map((version, i) => eventPoint(state, version, versions[i + 1]));
  const late = events
    .flat()
    .flatMap(({ at, data, version }) =>
      data.filter(({ backup }) => version.event?.lacksWrites && completedAt(backup) > at).map(({ backup }) => backup),
    );
  return versions.flatMap((version, i) => {
    const common = [...instantPoints(state, version), ...(events[i] ?? [])];
    const saved = [
      ...(i === versions.length - 1 ? presentPoint(state, stack, version) : []),
      ...backupPoints(state, version, common).filter(({ data }) => !data.some(({ backup }) => late.includes(backup))),
      ...common,
    ];
    const all = [...saved, ...failoverPoints(state, version, saved)];
    return all
      .map((point) => (isRedundant(point, all) ? { ...point, isListed: false } : point))
      .sort((a, b) => a.at - b.at);
  });
}
