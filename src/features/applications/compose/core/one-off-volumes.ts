import { canOwnGroup } from '#core/state/groups.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { ownSpec } from '#core/state/volume-holds.ts';
import { TaskOrgError } from '#model/errors.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import { holdsVolume, isReproducible, ownMounts } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { stackTasks } from '../model.ts';

// Which task provides the volumes of a one-off task.

export interface VolumeSource {
  readonly group?: string;
  /** Set if `group` does not run. */
  readonly holder?: TaskSpec;
  /** Whether that spec takes anything from the proposed one. */
  readonly usesProposed: boolean;
  readonly warnings: readonly string[];
}

/** `proposed`: the task that has the volumes according to the project's files. Throws refused. */
export function findVolumeSource(
  state: ClusterState,
  spec: TaskSpec,
  proposed: TaskSpec | undefined,
  keepsCrashing: (task: TaskRecord) => boolean,
): VolumeSource {
  const runs = (task: TaskRecord): boolean =>
    task.spec.volumesOnly === true ||
    (task.desired === 'running' && !hasEnded(task) && (task.rollout !== undefined || !keepsCrashing(task)));
  const volumes = ownMounts(spec)
    .filter((volume) => !isReproducible(volume))
    .map(({ name }) => name);
  if (volumes.length === 0) {
    const owner = taskNamed(state, spec.group ?? '');
    return { ...(owner && runs(owner) && { group: owner.spec.name }), usesProposed: false, warnings: [] };
  }
  const holders = stackTasks(state, spec.stack ?? '').filter((task) =>
    volumes.some((one) => holdsVolume(task.spec, one)),
  );
  const whole = holders.find((task) => volumes.every((one) => holdsVolume(task.spec, one)));
  const task = whole ?? holders[0] ?? taskNamed(state, proposed?.name ?? '');
  const isSame = proposed !== undefined && (task === undefined || task.spec.name === proposed.name);
  const holder = whole?.spec ?? (isSame && holders.length <= 1 && !(task && runs(task)) ? proposed : undefined);
  if (holder === undefined || !volumes.every((one) => holdsVolume(holder, one)) || task?.spec.group !== undefined)
    throw new TaskOrgError('refused', `no deployed task has all the volumes that ${spec.service} mounts`, {
      hint: `task-org compose up --no-start ${spec.service} brings them together; that stops the services that use them`,
    });
  checkHolder(task === undefined || whole === undefined ? holder : ownSpec(state, task), task);
  const fresh = isSame ? withSeedsOf(holder, proposed) : holder;
  if (task === undefined || !runs(task))
    return { group: holder.name, holder: fresh, usesProposed: isSame, warnings: [] };
  const isOutdated = fresh.volumes.some(({ seed }, i) => seed !== holder.volumes[i]?.seed);
  const warnings = isOutdated
    ? [`${holder.name} is running, so its writable binds lack your latest edits; task-org compose up delivers them`]
    : [];
  return { group: holder.name, usesProposed: false, warnings };
}

const withSeedsOf = (spec: TaskSpec, { volumes }: TaskSpec): TaskSpec => ({
  ...spec,
  volumes: spec.volumes.map((volume) => {
    const seed = volume.seed && volumes.find(({ name }) => name === volume.name)?.seed;
    return seed ? { ...volume, seed } : volume;
  }),
});

function checkHolder(spec: TaskSpec, task: TaskRecord | undefined): void {
  const unshareable = (why: string) =>
    new TaskOrgError('refused', `the volumes of ${spec.name} cannot be shared${why}`, {
      hint: 'use task-org compose exec on the running service',
    });
  const replicas = Math.max(1, spec.replicas, task?.slots.length ?? 0);
  if (spec.mode === 'global' || !canOwnGroup({ ...spec, replicas }))
    throw unshareable(': that needs one replica and onPartition: stop');
  if (spec.backup?.what?.some((part) => part !== 'volumes')) throw unshareable(', because it sets backup.what');
}
