import { type Static, Type } from 'typebox';
import { addEvent, putDataSet, putTask, withSlot } from '#core/state/change.ts';
import { discardVolume, hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { type Refusal, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { type BackupRecord, type DataSetRecord, dataSetOf, newestBackup } from '#model/backups.ts';
import { taskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { BackupSchema, ChunkIdSchema, CLOSED, Null } from '#model/record-schemas.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';

// How a deployment moves volumes between tasks in the records. ../README.md has the safety argument.

/** Per deployment, so that the command stays within its size. */
export const TRANSFER_LIMITS = { tasks: 32, volumes: LIMITS.volumesPerTask } as const;

const Name = Type.String({ pattern: NAME_PATTERN });

export const Transfer = Type.Object(
  {
    /** Every task whose data was read or is replaced, and its newest backup at that time. */
    basis: Type.Array(Type.Object({ task: Name, root: Null(ChunkIdSchema) }, CLOSED), {
      maxItems: TRANSFER_LIMITS.tasks,
    }),
    /** The data that tasks continue from. `historyOf`: the task whose earlier backups go along. */
    results: Type.Array(Type.Object({ task: Name, backup: BackupSchema, historyOf: Type.Optional(Name) }, CLOSED), {
      maxItems: TRANSFER_LIMITS.tasks,
    }),
    /** The new holder of each volume that moves. */
    volumes: Type.Array(Type.Object({ volume: Name, task: Name }, CLOSED), { maxItems: TRANSFER_LIMITS.volumes }),
  },
  CLOSED,
);
export type Transfer = Static<typeof Transfer>;

const setOf = (state: ClusterState, task: string): DataSetRecord | undefined => state.dataSets.get(dataSetOf(task, 0));

export function transferRefusal(state: ClusterState, { basis, results }: Transfer): Refusal | undefined {
  for (const { task, root } of basis) {
    const isChanged =
      taskNamed(state, task)?.desired === 'running' ||
      (newestBackup(setOf(state, task))?.root ?? null) !== root ||
      hasUnsavedWrites(state, dataSetOf(task, 0));
    if (isChanged) return refused('stale', `${task} or its data changed while its volumes were moved; deploy again`);
  }
  const isUnchecked = (task: string | undefined): boolean =>
    task !== undefined && !basis.some((one) => one.task === task);
  if (results.some(({ task, historyOf }) => isUnchecked(task) || isUnchecked(historyOf)))
    return refused('refused', 'the transfer changes data that is not in its basis');
  return undefined;
}

/** Call before the deployment changes its tasks, and only if `transferRefusal` has no objection. */
export function applyTransfer(change: Change, { basis, results }: Transfer): void {
  const { state, index } = change;
  // Each equals its newest backup. A task that is still replicated fills a new volume from its backup.
  for (const { task } of basis) discardVolume(change, dataSetOf(task, 0));
  // Above every generation that wrote any of the data, and below the next one of the task that receives it.
  const generation = { epoch: state.cluster?.epoch ?? 0, g: index };
  for (const { task: name, backup, historyOf } of results) {
    const task = taskNamed(state, name);
    const id = dataSetOf(name, 0);
    const known = setOf(state, name) ?? { id, taskId: task?.id ?? taskId('none'), backups: [], branches: [] };
    const set = historyOf === undefined ? known : withHistory(change, known, setOf(state, historyOf));
    const isOther = ({ root }: BackupRecord): boolean => root !== backup.root;
    const { pinned, held } = set.backups.find((one) => !isOther(one)) ?? {};
    const newest = { ...backup, ...(pinned && { pinned }), ...(held && { held }), generation, chosen: true as const };
    putDataSet(change, {
      ...set,
      backups: [...set.backups.filter(isOther), newest],
      branches: set.branches.filter(isOther),
    });
    const slot = task?.slots[0];
    if (task !== undefined && slot !== undefined)
      putTask(change, task, withSlot(task, { slot: 0, generation, state: { kind: 'pending', reason: 'stopped' } }));
    addEvent(
      change,
      'backup.chosen',
      id,
      `${id} continues from ${historyOf ? `the data of ${historyOf}` : 'rearranged volumes'}`,
    );
  }
}

/** The former set keeps its newest backup, so that a machine that returns with later writes can still record them as a branch. */
function withHistory(change: Change, set: DataSetRecord, former: DataSetRecord | undefined): DataSetRecord {
  if (former === undefined) return set;
  const roots = new Set([...former.backups, ...former.branches].map(({ root }) => root));
  const branches = [...set.branches.filter(({ root }) => !roots.has(root)), ...former.branches];
  if (set.backups.length > 0 || branches.length > LIMITS.branchesPerSet) return set;
  putDataSet(change, { ...former, backups: former.backups.slice(-1), branches: [] });
  return { ...set, backups: former.backups, branches };
}
