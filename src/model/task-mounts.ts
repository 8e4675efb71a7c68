import type { FieldIssue } from './errors.ts';
import type { TaskSpec } from './task-spec.ts';

// Volumes that a group shares, volumes of folder tasks, and volumes seeded from a project's files.
// See src/features/data/project-volumes/README.md.

type Volume = TaskSpec['volumes'][number];

/** The file or directory that a seed is delivered to, inside its volume. */
export const SEED_CONTENT = 'content';

/** Any machine can rebuild it from its seed, so it needs no backup. */
export const isReproducible = (volume: Volume): boolean => volume.seed !== undefined && volume.readOnly;

/** The mounts whose data is the task's or its group's: all but those of folder tasks. */
export const ownMounts = (spec: Pick<TaskSpec, 'volumes'>): Volume[] =>
  spec.volumes.filter(({ from }) => from === undefined);

/** The names of the folder tasks whose volumes it mounts, each once. */
export const foldersOf = (spec: Pick<TaskSpec, 'volumes'>): string[] => [
  ...new Set(spec.volumes.flatMap(({ from }) => from ?? [])),
];

/** The names of the tasks whose volumes it mounts, and beside which alone it runs: its group's owner and its folder tasks. */
export const hostsOf = (spec: Pick<TaskSpec, 'group' | 'volumes'>): string[] =>
  spec.group === undefined ? foldersOf(spec) : [spec.group, ...foldersOf(spec)];

export const describeHost = ({ group }: Pick<TaskSpec, 'group'>, host: string): string =>
  host === group ? `its group's owner ${host}` : `its folder task ${host}`;

export const describeDependent = ({ name, group }: TaskSpec, host: string): string =>
  host === group ? `${name} of its group` : `its user ${name}`;

/** Whether it is a volume of the group's owner. */
export const isShared = (spec: TaskSpec, volume: Volume): boolean =>
  spec.group !== undefined && volume.from === undefined && !isReproducible(volume);

/** The mounts of the volumes that one of its hosts has. */
export const volumesFrom = (spec: TaskSpec, host: string): Volume[] =>
  spec.volumes.filter((volume) => (host === spec.group ? isShared(spec, volume) : volume.from === host));

/** Declared volumes whose data only a backup of this task would protect. */
export const ownDataVolumes = (spec: Pick<TaskSpec, 'group' | 'volumes'>): Volume[] =>
  spec.group === undefined ? ownMounts(spec).filter((volume) => !isReproducible(volume)) : [];

export const holdsVolume = (spec: Pick<TaskSpec, 'group' | 'volumes'>, volume: string): boolean =>
  ownDataVolumes(spec).some(({ name }) => name === volume);

/** The owner only holds the lease and the volumes. Not every `sleep` knows 'infinity'. */
export const OWNER_COMMAND = ['sleep', '2147483647'];

/** Whether a stack added this task to hold the volumes of a group. */
export const isAddedOwner = ({ runtime, service, command }: TaskSpec): boolean =>
  runtime === 'process' && service === undefined && command.join() === OWNER_COMMAND.join();

function folderIssues(spec: TaskSpec): FieldIssue[] {
  const issues: FieldIssue[] = [];
  const refuse = (path: string, message: string): void => void issues.push({ path, message });
  for (const [i, { name, from, seed }] of spec.volumes.entries()) {
    if (from === undefined) continue;
    if (from === spec.name || from === spec.group)
      refuse(`volumes[${i}].from`, `leave it out: the task has the volumes of ${from} without it`);
    if (seed !== undefined) refuse(`volumes[${i}].seed`, `set it on ${from}, which owns the volume`);
    if (spec.volumes.some((other) => other.name === name && other.from !== from))
      refuse(`volumes[${i}].name`, `${name} also names a volume that is not from ${from}; rename one of them`);
  }
  const [folder] = foldersOf(spec);
  if (folder === undefined) return issues;
  if (spec.mode === 'global')
    refuse('mode', `a global task runs on every machine, but the volume of ${folder} is on one`);
  if (spec.backup?.what?.includes('memory'))
    refuse('backup.what', `saved memory would not match the files of ${folder}; leave out memory`);
  if (spec.onPartition !== 'stop') refuse('onPartition', `expected stop: a user of ${folder} never runs twice`);
  return issues;
}

export function mountIssues(spec: TaskSpec): FieldIssue[] {
  const { name, group, volumes, backup, onPartition } = spec;
  const issues = folderIssues(spec);
  for (const [i, { subPath, seed, readOnly }] of volumes.entries()) {
    if (subPath !== undefined && /^\/|\0|(^|\/)\.\.(\/|$)/.test(subPath))
      issues.push({ path: `volumes[${i}].subPath`, message: 'expected a relative path without ..' });
    if (group !== undefined && seed !== undefined && !readOnly)
      issues.push({ path: `volumes[${i}].seed`, message: `set it on ${group}, which owns the volume` });
  }
  if (group === undefined) return issues;
  if (group === name) issues.push({ path: 'group', message: 'expected another task; the owner itself needs no group' });
  if (backup !== undefined)
    issues.push({ path: 'backup', message: `set it on ${group}, which backs up the volumes of the whole group` });
  if (onPartition !== 'stop') issues.push({ path: 'onPartition', message: 'expected stop: a group never runs twice' });
  return issues;
}

/** The volumes that would be empty if the task started from a backup with these parts. A seed fills its volume anyway. */
export const volumesLacking = (spec: Pick<TaskSpec, 'group' | 'volumes'>, parts: readonly string[]): string[] =>
  ownDataVolumes(spec).flatMap(({ name, seed }) =>
    seed !== undefined || parts.includes(`volume/${name}`) ? [] : name,
  );
