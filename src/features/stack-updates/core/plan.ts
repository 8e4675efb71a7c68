import { ownerOf } from '../../../core/state/apply-data.ts';
import { dataLocation } from '../../../core/state/data-location.ts';
import { definitionVersion } from '../../../core/state/definition-version.ts';
import { createHash } from '../../../core/state/stable.ts';
import { taskNamed } from '../../../core/state/task-named.ts';
import type { ClusterState } from '../../../core/state/types.ts';
import { backupOf, type DataSetId, dataSetOf } from '../../../model/backups.ts';
import { writtenHostPaths } from '../../../model/host-access.ts';
import { currentPins } from '../../../model/image-pin.ts';
import { isTag } from '../../../model/image-reference.ts';
import { LIMITS } from '../../../model/limits.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { writtenShares } from '../../../model/shares.ts';
import { isOnLan, networkMode, networksOf, takesHostPort } from '../../../model/task-network.ts';
import { keepsLayer } from '../../../model/task-spec.ts';
import { stackTasks } from '../../compose/model.ts';
import { BRANCHES_NEEDED, writtenPaths } from '../../rollout/core.ts';
import { type Applied, endedUpdates, stackUpdates, type Update } from '../model.ts';

// What an update of a stack covers, read from the records.

/** Projects that come from Watchtower already have the second. */
const OPT_OUT_LABELS = ['task-org.update', 'com.centurylinklabs.watchtower.enable'];

export const servicesOf = (state: ClusterState, stack: string): TaskRecord[] =>
  stackTasks(state, stack).filter(({ spec }) => !spec.oneOff);

export const serviceName = ({ spec }: TaskRecord): string => spec.service ?? spec.name;

/** Changes with the definition or the image of any service. A further platform's pin is appended, and changes nothing. */
export function stackVersion(state: ClusterState, stack: string): string {
  const tasks = servicesOf(state, stack);
  const hash = createHash();
  hash.add(definitionVersion(tasks));
  for (const { spec } of tasks) hash.add(currentPins(spec)[0]?.fingerprint ?? '');
  return hash.digest();
}

/** Why an update leaves this service's image as it is. */
export function whyExcluded({ spec, desired }: TaskRecord): string | undefined {
  const label = OPT_OUT_LABELS.find((name) => /^(false|0)$/i.test(spec.labels?.[name] ?? ''));
  if (label !== undefined) return `it has the label ${label}=false`;
  if (spec.runtime !== 'docker') return 'it is no container';
  if (!isTag(spec.image)) return 'its image is given by digest';
  if (desired === 'stopped') return 'it is stopped';
  if (keepsLayer(spec)) return "its backup includes the container's own files, which fit only this image";
  if (spec.imagePins === undefined) return 'it has not run yet';
  // The registry may have another program under the name of a local build.
  return currentPins(spec).some(({ repoDigest }) => repoDigest) ? undefined : 'its image is not from a registry';
}

export const dataSetsIn = (tasks: readonly TaskRecord[]): DataSetId[] =>
  tasks.flatMap(({ spec, slots }) => (spec.backup ? slots.map(({ slot }) => dataSetOf(spec.name, slot)) : []));

export const writesData = (task: TaskRecord): boolean => writtenPaths(task, task.spec).length > 0;

/**
 * Tasks that can wait until the new versions are healthy: they depend on others, and nothing that starts needs them. A worker
 * could otherwise take work from outside, and write it to data that is then restored.
 */
export function delayedTasks(tasks: readonly TaskRecord[], changed: readonly string[]): string[] {
  // The set grows while it is walked.
  const needed = new Set(tasks.filter(({ spec }) => changed.includes(spec.name) || spec.dependsOn === undefined));
  for (const { spec } of needed) {
    const { dependsOn = [], group, runsWith, namespaces = {} } = spec;
    const names = [...dependsOn.map(({ task }) => task), group, runsWith, ...Object.values(namespaces)];
    for (const task of tasks) if (names.includes(task.spec.name)) needed.add(task);
  }
  return tasks.filter((task) => !needed.has(task)).map(({ spec }) => spec.name);
}

/** How clients reach this task although its stack is closed to them. */
export function exposureOf(state: ClusterState, { spec }: TaskRecord): string | undefined {
  if (networkMode(spec) === 'none') return undefined;
  if (networkMode(spec) === 'host') return "its machine's network";
  if (isOnLan(spec)) return 'its LAN address';
  const port = spec.ports.find(takesHostPort);
  if (port !== undefined) return `the host port ${port.host}`;
  const others = [...state.tasks.values()].filter((one) => one.spec.stack !== spec.stack && !one.spec.managed);
  const shared = networksOf(spec).find(
    ({ name, dockerOn }) => dockerOn || others.some((one) => networksOf(one.spec).some((its) => its.name === name)),
  );
  return shared && `the network ${shared.name}`;
}

/** What these tasks write that a restore would not take back. */
export function whyDataIsUncovered(state: ClusterState, tasks: readonly TaskRecord[]): string | undefined {
  for (const task of tasks) {
    const { spec } = task;
    const written = writtenPaths(task, spec);
    const paths = [...writtenHostPaths(spec), ...writtenShares(spec), ...dataLocation(state, task).leftBehind];
    const path = paths.find((one) => written.includes(one));
    if (path !== undefined) return `no backup holds ${path.slice(0, 200)} of ${serviceName(task)}`;
  }
  return undefined;
}

export function whyNoRoom(state: ClusterState, sets: readonly DataSetId[]): string | undefined {
  const full = sets.find(
    (set) => (state.dataSets.get(set)?.branches.length ?? 0) + BRANCHES_NEEDED > LIMITS.branchesPerSet,
  );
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

/** Whether the stack has the same definition, and each updated service its new or its earlier version. That outlasts `down` and `up`. */
function isAsLeftBy(state: ClusterState, stack: string, { applied, changes }: Update): boolean {
  const hasKnownVersion = ({ task, fingerprints, earlierPins }: Update['changes'][number]): boolean => {
    const known = [...fingerprints, ...earlierPins.map(({ fingerprint }) => fingerprint)];
    return taskNamed(state, task)?.spec.imagePins?.some(({ fingerprint }) => known.includes(fingerprint)) === true;
  };
  return applied?.definition === definitionVersion(servicesOf(state, stack)) && changes.every(hasKnownVersion);
}

/** The latest update that changed images, if it can be undone. */
export function reversibleUpdate(state: ClusterState, stack: string): Update | undefined {
  const last = endedUpdates(state, stack).findLast(({ applied }) => applied !== undefined);
  return last && last.rollback === undefined && isAsLeftBy(state, stack, last) ? last : undefined;
}

/** It waits for a decision. A deployment of other files or images is one, and so is an update by hand. */
export function pausedUpdate(state: ClusterState, stack: string): Update | undefined {
  const last = endedUpdates(state, stack).findLast(({ state }) => state !== 'skipped');
  return last?.state === 'paused' && isAsLeftBy(state, stack, last) ? last : undefined;
}

/** The fingerprints among `offered` that have been rolled back before. */
export const failedAmong = (state: ClusterState, stack: string, offered: readonly string[]): string[] =>
  (stackUpdates.get(state, stack)?.failed ?? []).filter((group) => group.every((one) => offered.includes(one))).flat();
