import { isDeepStrictEqual } from 'node:util';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type ImagePin, replacesImage } from '#model/image-pin.ts';
import { MEMBER_VOLUMES, type Volume, volumesOf } from '#model/image-volumes.ts';
import { wholeBackupWarning } from '#model/offsite-only.ts';
import { holdsVolume, hostsOf, isReproducible, ownDataVolumes } from '#model/task-mounts.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { MAX_IMPORTED_SETS } from '#features/data/backup/core.ts';
import type { ExportedData } from '#features/data/export/client.ts';

// Decides what a restore from a snapshot does with whole tasks, without I/O.

export interface SavedTask {
  readonly spec: TaskSpec;
  readonly pins?: ImagePin[] | undefined;
  readonly data: readonly ExportedData[];
}

export interface LivingTask {
  readonly spec: TaskSpec;
  readonly pins?: ImagePin[] | undefined;
  readonly imageVolumes: Volume[];
}

/** A task of the snapshot, or one of its slots. */
export interface Selected {
  readonly task: SavedTask;
  readonly slot?: number;
}

export interface Plan {
  readonly sets: readonly (ExportedData & { readonly set: DataSetId })[];
  /** Tasks to create from the snapshot's definition. */
  readonly missing: readonly string[];
  readonly warnings: readonly string[];
}

/** `text` is `TASK` or `TASK.SLOT`. Throws not_found. */
export function findSaved(saved: readonly SavedTask[], text: string): Selected {
  for (const task of saved) if (task.spec.name === text) return { task };
  for (const task of saved)
    for (let slot = 0; slot < task.spec.replicas; slot++)
      if (dataSetOf(task.spec.name, slot) === text) return { task, slot };
  throw new TaskOrgError('not_found', `the snapshot has no task ${text}`, {
    hint: `it has ${saved.map(({ spec }) => spec.name).join(', ') || 'none'}; --at chooses an earlier snapshot`,
  });
}

/** A member of a group brings its owner, which has the data. */
export function selectTasks(saved: readonly SavedTask[], names: readonly string[]): Selected[] {
  return names.flatMap((name) => {
    const one = findSaved(saved, name);
    return one.task.spec.group === undefined ? one : [findSaved(saved, one.task.spec.group), one];
  });
}

export function selectStack(saved: readonly SavedTask[], stack: string): Selected[] {
  const tasks = saved.filter(({ spec }) => spec.stack === stack);
  if (tasks.length > 0) return tasks.map((task) => ({ task }));
  const stacks = [...new Set(saved.flatMap(({ spec }) => spec.stack ?? []))];
  throw new TaskOrgError('not_found', `the snapshot has no tasks of the stack ${stack}`, {
    hint: `it has ${stacks.join(', ') || 'none'}; if the stack was down then, --at chooses an earlier snapshot`,
  });
}

/** The selected data, each data set once. Throws too_large. */
export function setsOf(selected: readonly Selected[]): Plan['sets'] {
  const all = selected.flatMap(({ task, slot }) =>
    task.data.flatMap((one) =>
      one.slot === (slot ?? one.slot) ? { ...one, set: dataSetOf(task.spec.name, one.slot) } : [],
    ),
  );
  const sets = [...new Map(all.map((one) => [one.set, one])).values()];
  if (sets.length <= MAX_IMPORTED_SETS) return sets;
  throw new TaskOrgError('too_large', `${sets.length} data sets were chosen; one restore takes ${MAX_IMPORTED_SETS}`, {
    hint: 'stop the tasks, and restore some at a time by name: TASK or TASK.SLOT',
  });
}

/** `partsOf` gives the parts of a selected task's data. Throws refused if the data does not fit the tasks as they are now. */
export function planRestore(
  selected: readonly Selected[],
  living: readonly LivingTask[],
  partsOf: (data: ExportedData) => readonly string[],
  stack: string | undefined,
): Plan {
  const sets = setsOf(selected);
  const missing: string[] = [];
  const warnings: string[] = [];
  for (const [task, same] of Map.groupBy(selected, (one) => one.task)) {
    const { name } = task.spec;
    const now = living.find(({ spec }) => spec.name === name);
    const isWanted = (slot: number): boolean => same.some((one) => (one.slot ?? slot) === slot);
    const data = task.data.filter(({ slot }) => isWanted(slot));
    const misfit = data.map((one) => whyNotFitting(task.spec, partsOf(one), now, living)).find(Boolean);
    if (misfit !== undefined) throw misfitError(misfit, now?.spec ?? task.spec);
    if (now === undefined) missing.push(name);
    else warnings.push(...differences(task.spec, now.spec));
    if (isOffsiteOnly(now?.spec)) warnings.push(wholeBackupWarning(name));
    const { replicas, backup } = now?.spec ?? task.spec;
    for (let slot = 0; slot < replicas; slot++)
      if (backup !== undefined && isWanted(slot) && !data.some((one) => one.slot === slot))
        warnings.push(`the snapshot has no data of ${dataSetOf(name, slot)}, which stays as it is`);
    for (const { slot } of data.filter((one) => one.slot >= replicas))
      warnings.push(`${dataSetOf(name, slot)} is restored, but is used only once ${name} has ${slot + 1} replicas`);
    const sharing = living.filter(({ spec }) => hostsOf(spec).includes(name)).map(({ spec }) => spec.name);
    if (stack === undefined && data.length > 0 && sharing.length > 0)
      warnings.push(`${name} holds the volumes of ${sharing.join(', ')}; all of them are restored`);
  }
  for (const { spec } of living)
    if (stack !== undefined && spec.stack === stack && !selected.some(({ task }) => task.spec.name === spec.name))
      warnings.push(`the snapshot has no task ${spec.name}, which stays as it is`);
  // An export gives the data of a common instant the same time.
  if (stack !== undefined && new Set(sets.map(({ at }) => at)).size > 1)
    warnings.push(`the snapshot's data of ${stack} may be from different moments, so its services may not agree`);
  if (sets.length === 0 && missing.length === 0)
    throw new TaskOrgError(
      'not_found',
      'there is nothing to restore: the tasks exist, and the snapshot has no data of them',
      {
        hint: 'to get a definition back, remove the task first',
      },
    );
  return { sets, missing, warnings };
}

function whyNotFitting(
  then: TaskSpec,
  parts: readonly string[],
  now: LivingTask | undefined,
  living: readonly LivingTask[],
): string | undefined {
  const { name, stack } = then;
  const others = living.filter(({ spec }) => stack !== undefined && spec.stack === stack && spec.name !== name);
  for (const volume of ownDataVolumes(then)) {
    // Every group has its own volume of that name.
    if (volume.name === MEMBER_VOLUMES || (now !== undefined && holdsVolume(now.spec, volume.name))) continue;
    const holder = others.find(({ spec }) => holdsVolume(spec, volume.name));
    if (holder !== undefined) return `the volume ${volume.name} has moved from ${name} to ${holder.spec.name}`;
  }
  if (now === undefined) return undefined;
  if (now.spec.backup === undefined) return `${name} has no backups of its own now`;
  if (now.spec.runtime !== then.runtime) return `${name} had the runtime ${then.runtime}`;
  const lacking = volumesOf(now).find((one) => !isReproducible(one) && !parts.includes(`volume/${one.name}`));
  return lacking && `the snapshot lacks the volume ${lacking.name} (${lacking.path}) of ${name}, which would be empty`;
}

/** A restore from off-site leaves existing tasks as they are, and another version may be unable to read the data. Throws refused. */
export function expectSameImages(selected: readonly Selected[], living: readonly LivingTask[]): void {
  for (const { spec: then, pins } of selected.map(({ task }) => task)) {
    const now = living.find(({ spec }) => spec.name === then.name);
    if (now === undefined) continue;
    const { image } = now.spec;
    const hasMoved = pins && now.pins && replacesImage({ image, imagePins: pins }, { image, imagePins: now.pins });
    if (then.image !== image || hasMoved)
      throw new TaskOrgError(
        'refused',
        `nothing was changed: ${then.name} ran another image then, and the present one may not read that data`,
        {
          hint: `to get the images back too, run task-org compose -p ${then.stack} down, which keeps the data, and restore again; or add --data-only`,
        },
      );
  }
}

function misfitError(reason: string, { name, stack }: TaskSpec): TaskOrgError {
  const remove = stack === undefined ? `rm -f ${name}` : `compose -p ${stack} down`;
  return new TaskOrgError('refused', `nothing was changed: ${reason}`, {
    hint: `restore one volume at a time, as TASK:/path; or run task-org ${remove}, which keeps the data, and restore again to get the definition back too`,
  });
}

/** Names the fields, but not their values, which may be secret. */
function differences(then: TaskSpec, now: TaskSpec): string[] {
  const { name } = now;
  const fields = [...new Set([...Object.keys(then), ...Object.keys(now)])] as (keyof TaskSpec)[];
  const changed = fields.filter((field) => !isDeepStrictEqual(then[field], now[field])).sort();
  const unmounted = ownDataVolumes(then).filter((volume) => !holdsVolume(now, volume.name));
  return [
    ...(changed.length > 0
      ? [`${name} keeps its present definition; the snapshot's differs in ${changed.join(', ')}`]
      : []),
    ...(then.image === now.image ? [] : [`${name} ran ${then.image} then, and runs ${now.image} now`]),
    ...unmounted.map((volume) => `${name} no longer mounts the volume ${volume.name}; it stays in its backups`),
  ];
}
