import { pointId } from '#core/state/stack-events.ts';
import { type Trashed, trashContents } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import { completedAt, type DataSetId, snapshotsOf } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { NEAR_INSTANT_MS } from '#model/instants.ts';
import { withEntry } from '#features/data/trash/core.ts';
import type { PointChoice } from '../model.ts';
import { dataTimeOf, dataUpTo, isMixed, isSameData, type Point, type PointData, pointsOf } from './points.ts';
import { type Version, versionsOf } from './versions.ts';

// Finds the point that an id, a time or the ids of backups mean. `restore` and `try` both use it.

const MIN_ID_CHARACTERS = 6;

export interface FoundPoint extends Point {
  /** The records that it is read from. For a point in the trash, those that its entry would bring back. */
  readonly state: ClusterState;
  readonly trash?: Trashed;
}

/** With the points of what the trash has under that name. Oldest first. */
export function historyOf(state: ClusterState, stack: string): FoundPoint[] {
  const points = new Map<string, FoundPoint>(pointsOf(state, stack).map((one) => [one.id, { ...one, state }]));
  for (const trash of trashContents(state).filter(({ kind, name }) => kind === 'stack' && name === stack)) {
    const restored = withEntry(state, trash);
    for (const point of pointsOf(restored, stack).filter(({ at }) => at <= trash.at))
      if (!points.has(point.id)) points.set(point.id, { ...point, state: restored, trash });
  }
  return [...points.values()].sort((a, b) => a.at - b.at);
}

const notFound = (stack: string, message: string, hint = `task-org history ${stack} lists its points`): TaskOrgError =>
  new TaskOrgError('not_found', message, { hint });

/** The stack as it was at that time. Backups of one moment are preferred to slightly later ones of different moments. */
function pointAt(stack: string, points: readonly FoundPoint[], atMs: number): FoundPoint {
  // The time that a listing shows for a point or a backup chooses that.
  const listed = points.findLast(({ at, isListed }) => isListed && at === atMs);
  if (listed !== undefined) return listed;
  const withBackup = points
    .filter(({ data }) => data.some(({ backup }) => completedAt(backup) === atMs))
    .filter(({ at }) => Math.abs(at - atMs) <= NEAR_INSTANT_MS)
    .sort((a, b) => Number(a.isMixed) - Number(b.isMixed) || Math.abs(a.at - atMs) - Math.abs(b.at - atMs));
  if (withBackup[0] !== undefined) return withBackup[0];
  const earlier = points
    .filter(({ validFrom }) => validFrom <= atMs)
    .sort((a, b) => a.validFrom - b.validFrom || Number(a.isListed) - Number(b.isListed));
  const last = earlier.at(-1);
  if (last === undefined) {
    const first = points.find(({ isListed }) => isListed);
    const oldest = first ? `; the oldest is from ${formatTime(first.at)}` : '';
    const hint = `task-org history ${stack} lists its points, and task-org restore --stack ${stack} --offsite the off-site snapshots`;
    throw notFound(stack, `stack ${stack} has no point from ${formatTime(atMs)} or earlier${oldest}`, hint);
  }
  return earlier.findLast((one) => !one.isMixed && last.validFrom - one.validFrom <= NEAR_INSTANT_MS) ?? last;
}

function backupsNamed(state: ClusterState, stack: string, sets: readonly DataSetId[], id: string): PointData[] {
  if (id.length < MIN_ID_CHARACTERS)
    throw new TaskOrgError(
      'invalid_input',
      `'${id}': expected at least ${MIN_ID_CHARACTERS} characters of a backup id`,
    );
  const found = sets.flatMap((set) => {
    const matches = snapshotsOf(state.dataSets.get(set)).filter(({ root }) => root.startsWith(id) || root.endsWith(id));
    return matches.map((backup) => ({ set, backup }));
  });
  if (found.length === 0) throw notFound(stack, `stack ${stack} has no backup ${id}`);
  if (found.some(({ backup }) => backup.root !== found[0]?.backup.root))
    throw new TaskOrgError('invalid_input', `${id} matches several backups`, { hint: 'give more of the id' });
  return found;
}

/** The backups that are named, and for the other data sets those of the point that has them, or of the time. */
function pointOfBackups(state: ClusterState, stack: string, points: FoundPoint[], choice: PointChoice): FoundPoint {
  const { atMs, backups: ids = [], mixTimes } = choice;
  const versions = versionsOf(state, stack);
  const sets = [...new Set(versions.flatMap((one) => one.sets))];
  const named = ids.flatMap((id) => backupsNamed(state, stack, sets, id));
  const twice = named.find(({ set, backup }) => named.some((one) => one.set === set && one.backup !== backup));
  if (twice !== undefined)
    throw new TaskOrgError('invalid_input', `several backups of ${twice.set} are given; choose one`);
  const own = points.filter(({ trash }) => trash === undefined);
  if (atMs === undefined) {
    const matching = own.filter(({ data }) => named.every((one) => data.some(({ backup }) => backup === one.backup)));
    const rank = ({ kind, isMixed }: Point): number => (kind === 'manual' ? 0 : isMixed ? 2 : 1);
    const [best] = matching.toSorted((a, b) => rank(a) - rank(b));
    if (best !== undefined) return best;
  }
  const at = named.length > 0 ? dataTimeOf(named) : (atMs as number);
  const version = versions.find(({ until }) => at <= until) as Version;
  const others =
    atMs === undefined || mixTimes ? dataUpTo(state, version.sets, atMs ?? at) : pointAt(stack, own, atMs).data;
  const data = version.sets.flatMap((set) => [...named, ...others].find((one) => one.set === set) ?? []);
  if (data.length === 0) throw notFound(stack, `stack ${stack} has no backup from ${formatTime(at)} or earlier`);
  const same = own.find((one) => one.version.until === version.until && isSameData(one.data, data));
  return (
    same ?? {
      id: pointId(`${data.map(({ backup }) => backup.root)}`),
      at: dataTimeOf(data),
      kind: 'backup',
      description: 'chosen backups',
      version,
      data,
      isMixed: isMixed(state, data),
      validFrom: at,
      isListed: false,
      state,
    }
  );
}

/** Throws not_found or invalid_input. */
export function choosePoint(state: ClusterState, stack: string, choice: PointChoice): FoundPoint {
  const { point, atMs, backups, mixTimes } = choice;
  if ((point === undefined) === ((atMs ?? backups) === undefined))
    throw new TaskOrgError('invalid_input', 'give either a point, or a time or backups');
  const points = historyOf(state, stack);
  if (point === undefined)
    return atMs !== undefined && backups === undefined && !mixTimes
      ? pointAt(stack, points, atMs)
      : pointOfBackups(state, stack, points, choice);
  const found = points.find(({ id }) => id === point);
  if (found === undefined) throw notFound(stack, `stack ${stack} has no point ${point}; it may have expired`);
  return found;
}
