import { decodeCbor } from '#model/cbor.ts';
import { isSetOfPath } from '#model/host-path-backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ExportedTask, Manifest } from './manifest.ts';

export interface Selection {
  /** Names of tasks. With neither these nor a stack, everything is selected. */
  readonly only: readonly string[];
  readonly stack?: string | undefined;
}

export const isEverything = ({ only, stack }: Selection): boolean => only.length === 0 && stack === undefined;

const specOf = ({ document }: ExportedTask): Partial<TaskSpec> => document;

export const stacksIn = (records: NonNullable<Manifest['records']>): string[] =>
  records.flatMap(({ key }) => /^stack\/(.*)/.exec(key)?.[1] ?? []);

/** The part of a manifest that is to be restored, with its tasks in starting order. Throws not_found. */
export function select(manifest: Manifest, selection: Selection): Manifest {
  if (isEverything(selection)) return { ...manifest, tasks: inStartingOrder(manifest.tasks) };
  const { only, stack } = selection;
  const { clusterId, dataKeys, members = [], records = [], keptData = [] } = manifest;
  const known = manifest.tasks.map(({ name }) => name);
  for (const name of only) if (!known.includes(name)) throw unknown('task', name, known);
  const stacks = new Set([...manifest.tasks.flatMap((task) => specOf(task).stack ?? []), ...stacksIn(records)]);
  if (stack !== undefined && !stacks.has(stack)) throw unknown('stack', stack, [...stacks]);

  const tasks = manifest.tasks.filter(
    (task) => only.includes(task.name) || (stack !== undefined && specOf(task).stack === stack),
  );
  const keys = new Set(stack === undefined ? [] : [`stack/${stack}`]);
  for (const spec of tasks.map(specOf)) {
    if (spec.stack !== undefined) keys.add(`stack/${spec.stack}`);
    for (const { name } of spec.networks ?? []) keys.add(`network/${name}`);
  }
  const names = [...tasks.map(({ name }) => name), ...dataOwnersOf(records, stack)];
  const hostPaths = tasks.flatMap((task) => specOf(task).binds ?? []).map(({ source }) => source);
  return {
    clusterId,
    dataKeys,
    members,
    settings: {},
    records: records.filter(({ key }) => keys.has(key)),
    tasks: inStartingOrder(tasks),
    keptData: keptData.filter(
      ({ name }) => names.includes(name) || hostPaths.some((path) => isSetOfPath(`${name}.0`, path)),
    ),
    images: manifest.images.filter(
      ({ name, stacks = [] }) => stacks.some((one) => one === stack) || tasks.some(({ image }) => image === name),
    ),
  };
}

const unknown = (kind: string, name: string, known: readonly string[]): TaskOrgError =>
  new TaskOrgError('not_found', `the export has no ${kind} ${name}`, { hint: `it has ${known.join(', ') || 'none'}` });

/** The stack's removed tasks whose volumes it keeps. */
function dataOwnersOf(records: NonNullable<Manifest['records']>, stack: string | undefined): readonly string[] {
  const value = records.find(({ key }) => stack !== undefined && key === `stack/${stack}`)?.value;
  const decoded = value === undefined ? undefined : decodeCbor(Buffer.from(value, 'base64url'), value.length);
  return (decoded?.ok && (decoded.value as { dataOwners?: string[] }).dataOwners) || [];
}

/** Each task follows its group's owner and its dependencies, because it does not wait for an optional one that is missing. */
function inStartingOrder(tasks: readonly ExportedTask[]): ExportedTask[] {
  const waiting = new Map(tasks.map((task) => [task.name, task]));
  const ordered: ExportedTask[] = [];
  function visit(name: string): void {
    const task = waiting.get(name);
    if (task === undefined) return;
    waiting.delete(name);
    const { group, dependsOn = [] } = specOf(task);
    if (group !== undefined) visit(group);
    for (const dependency of dependsOn) visit(dependency.task);
    ordered.push(task);
  }
  for (const { name } of tasks) visit(name);
  return ordered;
}
