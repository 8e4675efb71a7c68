import { type BackupRecord, type DataSetId, dataSetOf, type DataSetRecord, snapshotsOf } from '#model/backups.ts';
import { describeBackups, type OnlyCopies, summarize } from '#model/history-loss.ts';
import type { NodeId } from '#model/ids.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { retained } from '../state/backup-retention.ts';
import { activeVolume, replicatedVolumes, type VolumeRecord } from '../state/replicated-volumes.ts';
import { eventsOf, specsOfEvent } from '../state/stack-events.ts';
import { taskNamed } from '../state/task-named.ts';
import { trashContents } from '../state/trash.ts';
import type { ClusterState } from '../state/types.ts';

// Answers which history would be lost with some machines, or by a change of tasks. Every command, view and alert asks here.

/** A task that stops and is removed adds this many backups beyond its policy. Their expiry is no news. */
const FINAL_BACKUPS = 2;

/** Those that no member has but the machines that are gone. One whose holders were all removed is lost already. */
export function backupsOnlyOn(
  state: ClusterState,
  set: DataSetRecord | undefined,
  isGone: (node: NodeId) => boolean,
): BackupRecord[] {
  return snapshotsOf(set).filter(({ holders }) => isOnlyOn(state, holders, isGone));
}

function isOnlyOn(state: ClusterState, holders: readonly NodeId[], isGone: (node: NodeId) => boolean): boolean {
  const members = holders.filter((node) => state.peers.has(node));
  return members.length > 0 && members.every(isGone);
}

/** What the cluster would lose with this machine. */
export function lostWithMachine(state: ClusterState, node: NodeId): OnlyCopies[] {
  const isGone = (id: NodeId): boolean => id === node;
  const ids = new Set([
    ...(state.dataSetsByHolder.get(node) ?? []),
    ...(replicatedVolumes.all(state).keys() as Iterable<DataSetId>),
  ]);
  const lost = (set: string, record: DataSetRecord | undefined, volume: VolumeRecord | undefined): OnlyCopies[] => {
    const backups = backupsOnlyOn(state, record, isGone);
    const hasVolume = isOnlyOn(state, volume?.inSync ?? [], isGone);
    if (backups.length === 0 && !hasVolume) return [];
    return [{ set, ...(backups.length > 0 && { backups: summarize(backups) }), ...(hasVolume && { hasVolume }) }];
  };
  const trashed = trashContents(state).flatMap(({ sets, volumes }) =>
    [...new Set([...sets.keys(), ...volumes.keys()])].flatMap((set) => lost(set, sets.get(set), volumes.get(set))),
  );
  return [
    ...[...ids].sort().flatMap((set) => lost(set, state.dataSets.get(set), activeVolume(state, set))),
    ...trashed.map((one) => ({ ...one, inTrash: true })),
  ];
}

/** One warning for each history that ends, or gets fewer copies, once these specs are deployed together. */
export function lostWithSpecs(state: ClusterState, specs: readonly TaskSpec[], now: number): string[] {
  return specs.flatMap((after) => {
    const before = taskNamed(state, after.name)?.spec;
    const change = { before, after, last: before ?? lastSpecOf(state, after) };
    return Array.from({ length: after.replicas }, (_, slot) => state.dataSets.get(dataSetOf(after.name, slot))).flatMap(
      (set) => (set?.backups.length ? lossesOf(set, change, now).map((one) => `${set.id}: ${one}`) : []),
    );
  });
}

/** What a task was before its stack was taken down. */
const lastSpecOf = (state: ClusterState, { stack = '', name }: TaskSpec): TaskSpec | undefined =>
  eventsOf(state, stack)
    .flatMap((event) => specsOfEvent(state, stack, event))
    .findLast((spec) => spec.name === name);

interface SpecChange {
  readonly before: TaskSpec | undefined;
  /** Like `before`, but also known for a stack that is down. */
  readonly last: TaskSpec | undefined;
  readonly after: TaskSpec;
}

function lossesOf({ id, backups }: DataSetRecord, { before, last, after }: SpecChange, now: number): string[] {
  const [was, policy] = [before?.backup, after.backup];
  const all = describeBackups(summarize(backups), now);
  if (policy === undefined) {
    const hasLostVolumes =
      before !== undefined && ownDataVolumes(before).length > 0 && ownDataVolumes(after).length === 0;
    if (was === undefined || after.group !== undefined || hasLostVolumes) return [];
    return [`with backup: off, its history ends at the present ${all}; to keep later writes too, leave backups on`];
  }
  if (isOffsiteOnly(after))
    return was === undefined || isOffsiteOnly(before)
      ? []
      : [
          `with history: offsite, its history in the cluster ends at the present ${all}; check that task-org offsite ls shows a working target`,
        ];
  const losses: string[] = [];
  const kept = retained(backups, policy);
  const expiring = (last?.backup && !isOffsiteOnly(last) ? retained(backups, last.backup) : backups).filter(
    (one) => !kept.includes(one),
  );
  if (expiring.length > (last?.backup ? 0 : FINAL_BACKUPS))
    losses.push(
      `with this keep, the next backup deletes ${describeBackups(summarize(expiring), now)} of its ${backups.length}; leave keep higher, or save one first with task-org volume export ${id} --backup ID`,
    );
  if (policy.history === 'one-machine' && was !== undefined && was.history !== 'one-machine')
    losses.push(
      `with history: one-machine, all machines but one delete their copies of its ${all}; to survive the loss of that machine, keep history: cluster or add an off-site target`,
    );
  else if (policy.history === undefined && was !== undefined && policy.copies < was.copies)
    losses.push(
      `copies drops from ${was.copies} to ${policy.copies}, so fewer machines hold its history as the present ${all} expire; to prevent that, keep copies: ${was.copies}`,
    );
  return losses;
}
