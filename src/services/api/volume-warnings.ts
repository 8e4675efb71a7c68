import type { TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import { cleanPath } from '#model/task-container.ts';

const TASKS_NAMED = 3;

/** In Docker, containers that name the same volume share it. Here they do not, which must not come as a surprise. */
export function reusedVolumeWarnings(tasks: Iterable<Pick<TaskRecord, 'spec'>>, spec: TaskSpec): string[] {
  if (ownDataVolumes(spec).length === 0) return [];
  const users = new Map(ownDataVolumes(spec).map(({ name }) => [name, new Set<string>()]));
  for (const { spec: other } of tasks)
    if (other.name !== spec.name) for (const { name } of ownDataVolumes(other)) users.get(name)?.add(other.name);
  return [...users]
    .filter(([, names]) => names.size > 0)
    .map(([volume, names]) => {
      const others = shortList([...names], TASKS_NAMED);
      return `volumes are per task: ${spec.name} gets its own volume '${volume}' and does not share it with ${others}`;
    });
}

/** An update that mounts a volume where the task had one from its image hides the files that were written there. */
export function hiddenVolumeWarnings(before: TaskRecord | undefined, { name, volumes }: TaskSpec): string[] {
  return (before?.imageVolumes ?? []).flatMap(({ path }) => {
    const volume = volumes.find((one) => cleanPath(one.path) === path);
    if (volume === undefined || before?.spec.volumes.some((one) => one.name === volume.name)) return [];
    return `${name}: the volume '${volume.name}' does not get the files that are in the image's volume ${path}. They are kept; to carry them over, run task-org volume cp ${name}:${path} DIR on the previous revision, and copy them back after the update`;
  });
}
