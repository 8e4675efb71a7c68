import { ownerOf } from '#core/state/apply-data.ts';
import { definitionVersion } from '#core/state/definition-version.ts';
import { groupOwner } from '#core/state/groups.ts';
import { tasksIn } from '#core/state/operations.ts';
import { replacementOf } from '#core/state/replacements.ts';
import { createHash } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { backupOf, type DataSetId, dataSetOf } from '#model/backups.ts';
import { currentPins } from '#model/image-pin.ts';
import { isTag } from '#model/image-reference.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { isOffsiteOnly, keepsLayer, type TaskSpec } from '#model/task-spec.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { uncoveredPaths, lacksRoomForBranches } from '#features/applications/rolling-updates/core.ts';
import { type Applied, activeUpdates, endedUpdates, stackUpdates, type Update } from '../model.ts';
import { withoutLentPolicy } from './lent-policies.ts';

// What an update of a stack covers, read from the records.

const [TRUE, FALSE] = [/^(true|t|1)$/i, /^(false|f|0)$/i];
/** Watchtower's labels count too, so that projects which used Watchtower need no change. */
const OPT_OUT_LABELS = [
  ['task-org.update', FALSE],
  ['com.centurylinklabs.watchtower.enable', FALSE],
  ['com.centurylinklabs.watchtower.monitor-only', TRUE],
] as const;

export const servicesOf = (state: ClusterState, stack: string): TaskRecord[] =>
  stackTasks(state, stack).filter(({ spec }) => !spec.oneOff);

/** Whether the stack's user has stopped every service that has not ended by itself. */
export function isStopped(state: ClusterState, stack: string): boolean {
  const services = servicesOf(state, stack).filter(({ spec }) => spec.service !== undefined);
  const runs = (task: TaskRecord): boolean => isActive(task) || replacementOf(state, task.id) !== undefined;
  return services.some(({ desired }) => desired === 'stopped') && !services.some(runs);
}

export const serviceName = ({ spec }: TaskRecord): string => spec.service ?? spec.name;

export const fingerprintsOf = (spec: TaskSpec): string[] => currentPins(spec).map(({ fingerprint }) => fingerprint);

export function definitionOf(state: ClusterState, stack: string): string {
  const lent = activeUpdates.get(state, stack)?.lent;
  return definitionVersion(servicesOf(state, stack).map(({ spec }) => ({ spec: withoutLentPolicy(spec, lent) })));
}

export const tasksNamed = (state: ClusterState, names: readonly string[] = []): TaskRecord[] =>
  names.flatMap((name) => taskNamed(state, name) ?? []);

/** Returns a hash of the services' definitions and images. Appending a pin for another platform does not change the hash. */
export function stackVersion(state: ClusterState, stack: string): string {
  const hash = createHash();
  hash.add(definitionOf(state, stack));
  for (const { spec } of servicesOf(state, stack)) hash.add(currentPins(spec)[0]?.fingerprint ?? '');
  return hash.digest();
}

/** Why an update does not try a new image for this service. */
export const whyExcluded = ({ spec, desired }: TaskRecord): string | undefined =>
  whyImageStays(spec) ??
  (desired === 'stopped' ? 'it is stopped, so it gets a new image only along with a running service' : undefined);

/** Why no update changes this service's image. */
export function whyImageStays(spec: TaskSpec): string | undefined {
  const [label, value] = OPT_OUT_LABELS.find(([name, value]) => value.test(spec.labels?.[name] ?? '')) ?? [];
  if (label !== undefined) return `it has the label ${label}=${value === TRUE}`;
  if (spec.runtime !== 'docker') return 'it is no container';
  if (!isTag(spec.image)) return 'its image is given by digest';
  if (keepsLayer(spec)) return "its backup includes the container's own files, which fit only this image";
  if (spec.imagePins === undefined) return 'it has not run yet';
  // The registry may have another program under the name of a local build.
  return currentPins(spec).some(({ repoDigest }) => repoDigest) ? undefined : 'its image is not from a registry';
}

export const dataSetsIn = (tasks: readonly TaskRecord[]): DataSetId[] =>
  tasks.flatMap(({ spec, slots }) =>
    spec.backup && !isOffsiteOnly(spec) ? slots.map(({ slot }) => dataSetOf(spec.name, slot)) : [],
  );

/** Adds the owners of the tasks' groups, because a member's data is in its owner's backups. */
export const withOwners = (state: ClusterState, tasks: readonly TaskRecord[]): TaskRecord[] =>
  tasksIn(state, { kind: 'update', tasks: tasks.map(({ id }) => id) });

/** Names a path that one of the tasks writes and that no backup holds, if there is such a path. */
export function whyDataIsUncovered(state: ClusterState, tasks: readonly TaskRecord[]): string | undefined {
  for (const task of tasks) {
    const [path] = uncoveredPaths(state, task);
    if (path === undefined) continue;
    const what = `${path.slice(0, 200)} of ${serviceName(task)}`;
    return isOffsiteOnly((groupOwner(state, task.spec) ?? task).spec)
      ? `only off-site snapshots hold ${what} (task-org offsite now takes one)`
      : `no backup holds ${what}`;
  }
  return undefined;
}

export function whyNoRoom(state: ClusterState, sets: readonly DataSetId[]): string | undefined {
  const full = sets.find((set) => lacksRoomForBranches(state, set));
  return full && `${full} has no room for another branch; remove some with task-org volume discard`;
}

export function whyNotRestorable(state: ClusterState, { backups }: Applied): string | undefined {
  const lost = backups.find(({ set, root }) => !backupOf(state.dataSets.get(set), root) || !ownerOf(state, set));
  if (lost !== undefined) return `the backup of ${lost.set} from before the update has been removed`;
  return whyNoRoom(
    state,
    backups.map(({ set }) => set),
  );
}

/** Whether the definition is unchanged, and each updated service has its new or earlier version, even after `down` and `up`. */
function isAsLeftBy(state: ClusterState, stack: string, { applied, changes }: Update): boolean {
  const hasKnownVersion = ({ task, fingerprints, earlierPins }: Update['changes'][number]): boolean => {
    const known = [...fingerprints, ...earlierPins.map(({ fingerprint }) => fingerprint)];
    return taskNamed(state, task)?.spec.imagePins?.some(({ fingerprint }) => known.includes(fingerprint)) === true;
  };
  return applied?.definition === definitionOf(state, stack) && changes.every(hasKnownVersion);
}

/** The latest update that changed images or files, if it can be undone. */
export function reversibleUpdate(state: ClusterState, stack: string): Update | undefined {
  const last = endedUpdates(state, stack).findLast(({ applied }) => applied !== undefined);
  return last && last.rollback === undefined && isAsLeftBy(state, stack, last) ? last : undefined;
}

/** Returns the update that waits for the user's decision. Deploying other files or images, or a manual update, ends the wait. */
export function pausedUpdate(state: ClusterState, stack: string): Update | undefined {
  const last = endedUpdates(state, stack).findLast(({ state }) => state !== 'skipped');
  return last?.state === 'paused' && isAsLeftBy(state, stack, last) ? last : undefined;
}

/** The fingerprints among `offered` that have been rolled back before. */
export const failedAmong = (state: ClusterState, stack: string, offered: readonly string[]): string[] =>
  (stackUpdates.get(state, stack)?.failed ?? []).filter((group) => group.every((one) => offered.includes(one))).flat();
