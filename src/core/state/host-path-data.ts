import { type DataSetId, type DataSetRecord, type HostPathRecord, hasBackups, newestBackup } from '#model/backups.ts';
import type { NodeFacts } from '#model/facts.ts';
import { isWithin } from '#model/host-access.ts';
import { hostPathSetOf, isSetOfPath, writtenDataBinds } from '#model/host-path-backups.ts';
import { kindOn } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { lastHolder } from './apply-slots.ts';
import { groupOwner } from './groups.ts';
import { hostPins } from './host-pins.ts';
import type { ClusterState } from './types.ts';

// Which host paths the tasks write on which machine, and which data sets hold their backups.

type HostPathSet = DataSetRecord & { readonly hostPath: HostPathRecord };

interface HostPathUse {
  readonly node: NodeId;
  readonly path: string;
  readonly set: DataSetId;
}

const hasHostPath = (set: DataSetRecord): set is HostPathSet => set.hostPath !== undefined;

export const hostPathSets = (state: ClusterState): HostPathSet[] => [...state.dataSets.values()].filter(hasHostPath);

function saysBackupOff(spec: TaskSpec): boolean {
  if (spec.backup !== undefined) return false;
  // `onPartition: keep` sets both fields too, only to rule out backups of the image's volumes.
  if (spec.noBackup) return !(spec.noReplication && spec.onPartition === 'keep');
  return spec.group === undefined && ownDataVolumes(spec).length > 0;
}

/** Whether the owner has turned backups off, for the task or for its group. */
export function isBackupRefused(state: ClusterState, spec: TaskSpec): boolean {
  const owner = groupOwner(state, spec);
  return saysBackupOff(spec) || (owner !== undefined && saysBackupOff(owner.spec));
}

/** The member on which a slot runs, or ran last. */
function machineOf(state: ClusterState, task: TaskRecord, slot: SlotRecord): NodeId | undefined {
  const node = lastHolder(task, slot) ?? hostPins.get(state, `${task.spec.name}.${slot.slot}`)?.node;
  return node !== undefined && state.peers.has(node) ? node : undefined;
}

/** The paths that the slots may have written, each once. A test stack writes only to a private view of them. */
export function hostPathUses(state: ClusterState, task: TaskRecord, slots = task.slots): HostPathUse[] {
  const paths = new Set(writtenDataBinds(task.spec).map(({ source }) => source));
  if (paths.size === 0 || isInTestStack(task.spec) || task.spec.managed) return [];
  const nodes = new Set(slots.flatMap((slot) => machineOf(state, task, slot) ?? []));
  return [...nodes].flatMap((node) => [...paths].map((path) => ({ node, path, set: hostPathSetOf(node, path) })));
}

/** Whether it still gets backups: a task wants them for its path, or for a directory above its disk. */
export function isInUse(state: ClusterState, hostPath: HostPathRecord): boolean {
  const covers = ({ node, path }: HostPathUse): boolean =>
    node === hostPath.node &&
    (path === hostPath.path || (hostPath.path === hostPath.mountPoint && isWithin(hostPath.path, path)));
  return [...state.tasks.values()].some(
    (task) => hostPathUses(state, task).some(covers) && !isBackupRefused(state, task.spec),
  );
}

/** Those that hold data, or may. The data sets of inner paths are included, because the outer one's backups leave them out. */
export function hostPathsWithData(
  { state, facts }: { readonly state: ClusterState; readonly facts: ReadonlyMap<NodeId, NodeFacts> },
  task: TaskRecord,
  slots = task.slots,
): HostPathUse[] {
  const uses = hostPathUses(state, task, slots);
  if (uses.length === 0) return [];
  const inner = hostPathSets(state)
    .filter(({ hostPath }) => uses.some(({ node, path }) => node === hostPath.node && isWithin(hostPath.path, path)))
    .filter((one) => !uses.some(({ set }) => set === one.id) && isInUse(state, one.hostPath))
    .map(({ id, hostPath: { node, path } }) => ({ node, path, set: id }));
  const hasData = ({ node, path, set }: HostPathUse): boolean =>
    state.dataSets.has(set) || (kindOn({ access: facts.get(node)?.resources.hostAccess }, path) ?? 'data') === 'data';
  return [...uses.filter(hasData), ...inner];
}

/** The newest backups of a path whose machine is no member any more, unless a member has backed that path up since. */
export function backupOfLostPath(state: ClusterState, path: string): DataSetRecord | undefined {
  const timeOf = (set: DataSetRecord): number => newestBackup(set)?.at ?? 0;
  const [newest] = [...state.dataSets.values()]
    .filter((set) => isSetOfPath(set.id, path) && hasBackups(set))
    .sort((a, b) => timeOf(b) - timeOf(a) || (a.id < b.id ? -1 : 1));
  return newest?.hostPath && state.peers.has(newest.hostPath.node) ? undefined : newest;
}
