import { groupOwner } from '#core/state/groups.ts';
import { eventsOf, pointId } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { backupOf } from '#model/backups.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { TaskRecord } from '#model/records.ts';
import { shortLines, shortList } from '#model/short-list.ts';
import { NO_DATA_ROLLBACK_VERSION, type Rollout } from '../model.ts';
import { changesProgram, releasedSlots } from './data-risk.ts';
import { exposedSlots, planEarlierRecovery, type Recovery } from './earlier-recovery.ts';
import { historyOf, specOf } from './history.ts';
import { reachableData } from './reachable-data.ts';

// Decides whether a failed update is rolled back. Clients are not shut out of a rollout, so it never takes data back, and the old
// version never returns to data that the new one could reach.

const NAMES_SHOWN = 3;
const MAX_COMMANDS = 6;

/** Whether the new version, once it runs, may change data that the revision to return to would use or leave behind. */
export function mayChangeData(state: ClusterState, task: TaskRecord, { fallback }: Rollout): boolean {
  const old = specOf(state, task, fallback);
  return old !== undefined && changesProgram(old, task) && reachableData(state, task) !== undefined;
}

/** A slot counts from the entry that lets it run the new version, whatever its machine reports. */
export function mayHaveChangedData(state: ClusterState, task: TaskRecord, rollout: Rollout): boolean {
  if (rollout.isSuccessor) return true;
  if (!logHasReached(state, NO_DATA_ROLLBACK_VERSION)) return exposedSlots(state, task, rollout).length > 0;
  return releasedSlots(task).length > 0 && mayChangeData(state, task, rollout);
}

/** `unstarted` is only in entries of earlier releases. */
export function planRecovery(
  state: ClusterState,
  task: TaskRecord,
  rollout: Rollout,
  unstarted: readonly number[] | undefined,
): Recovery {
  if (!logHasReached(state, NO_DATA_ROLLBACK_VERSION)) return planEarlierRecovery(state, task, rollout, unstarted);
  if (!mayHaveChangedData(state, task, rollout)) return { action: 'rollback', restore: [] };
  return { action: 'pause', advice: advise(state, task, rollout) };
}

export const describeData = (holders: readonly TaskRecord[]): string =>
  holders.length === 0
    ? 'data outside the cluster'
    : `the data of ${shortList(
        holders.map(({ spec }) => spec.name),
        NAMES_SHOWN,
      )}`;

/** The point of the stack's history before the change at that time, if it has all the data that is at stake. */
function pointBefore(
  state: ClusterState,
  { spec: { stack } }: TaskRecord,
  holders: readonly TaskRecord[],
  at: number | undefined,
): string | undefined {
  if (stack === undefined || holders.length === 0 || holders.some(({ spec }) => spec.stack !== stack)) return undefined;
  const event = eventsOf(state, stack).find((one) => one.at === at && one.data.length > 0);
  return event && pointId(event.index);
}

function advise(state: ClusterState, task: TaskRecord, { fallback }: Rollout): string {
  const { name, group, stack } = task.spec;
  const history = historyOf(state, task);
  const { backups = [], otherVersionAt } = history.find(({ revision }) => revision === fallback) ?? {};
  const holders = reachableData(state, task) ?? [];
  const rollback = `task-org rollback ${name} --to ${fallback}`;
  // After a migration by `compose run`, the backup that was kept with the revision is converted already.
  const hasKeptData =
    otherVersionAt === undefined && backups.some(({ set, root }) => backupOf(state.dataSets.get(set), root));
  const restorable = holders.filter((one) => (groupOwner(state, one.spec) ?? one).spec.backup !== undefined);
  const needsRestore = otherVersionAt !== undefined || restorable.some(({ id }) => id !== task.id);
  const since = otherVersionAt ?? history.find(({ revision }) => revision > fallback)?.at ?? 0;
  const ownData = group === undefined ? 'its own data' : "its whole group's data";
  const point = pointBefore(state, task, restorable, otherVersionAt === undefined ? since : undefined);
  return [
    `It stays in place, since it may have changed ${describeData(holders)}.`,
    `To go forward, deploy a corrected version, or try this one again: task-org restart ${name}.`,
    point && `To go back with the stack's files and data from before: task-org restore --stack ${stack} --at ${point}.`,
    !point &&
      hasKeptData &&
      `To go back with ${ownData} from before, keeping newer data as an undo point: ${rollback} --with-data.`,
    !point &&
      needsRestore &&
      restorable.length > 0 &&
      `To go back with ${describeData(restorable)} from the last backup before, keeping newer data as an undo point: ` +
        `${restoreCommands(state, task, restorable, { since, rollback }).join('; ')}.`,
    `To go back on the data as it is, if revision ${fallback} can read it: ${rollback}`,
  ]
    .filter(Boolean)
    .join(' ');
}

/** The new versions stop first, and all of them go back, because any of them could convert the restored data again. */
function restoreCommands(
  state: ClusterState,
  { id, spec: { name, stack } }: TaskRecord,
  holders: readonly TaskRecord[],
  { since, rollback }: { readonly since: number; readonly rollback: string },
): string[] {
  const isOfStack = ({ spec }: TaskRecord): boolean => stack !== undefined && spec.stack === stack;
  const targets = new Set(
    holders.map((one) => (isOfStack(one) ? `--stack ${stack} --data-only` : (one.spec.group ?? one.spec.name))),
  );
  const time = `${new Date(since).toISOString().slice(0, 19)}Z`;
  const restores = [...targets].map((target) => `task-org restore ${target} --at ${time}`);
  const rollbacks = [...state.tasks.values()]
    .filter((one) => isOfStack(one) && one.id !== id && one.spec.service !== undefined)
    .flatMap((one) => {
      const history = historyOf(state, one);
      const before = history.findLast(({ at }) => at < since);
      return before && before !== history.at(-1) ? `task-org rollback ${one.spec.name} --to ${before.revision}` : [];
    })
    .sort();
  const order = (verb: string): string =>
    stack === undefined ? `task-org ${verb} ${name}` : `task-org compose -p ${stack} ${verb}`;
  return [
    order('stop'),
    ...shortLines(restores, MAX_COMMANDS),
    ...shortLines([rollback, ...rollbacks], MAX_COMMANDS),
    order('start'),
  ];
}
