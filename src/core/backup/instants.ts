import { Type } from 'typebox';
import {
  type BackupRecord,
  type ChunkId,
  type DataSetId,
  type DataSetRecord,
  dataSetOf,
  newestBackup,
} from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { type InstantMark, MAX_INSTANT_SETS } from '#model/instants.ts';
import { ChunkIdSchema, Closed, DataSetIdSchema, WallSchema } from '#model/record-schemas.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { type BackupPolicy, isOffsiteOnly } from '#model/task-spec.ts';
import { ownerOf } from '../state/apply-data.ts';
import { withoutExpiredInstants, withRetention } from '../state/backup-retention.ts';
import { putDataSet } from '../state/change.ts';
import { defineCommand } from '../state/descriptors.ts';
import { backupsBeingRestored } from '../state/replacement-record.ts';
import { OK, refused } from '../state/results.ts';
import { backupsOfEvents } from '../state/stack-events.ts';
import type { ClusterState } from '../state/types.ts';

// Which data sets take part in a stack's common instants, how often they do, and the record of an instant.

/** The finest tier of retention keeps one backup a minute. */
const INSTANT_EVERY_MS = 60_000;
/** With very short intervals, an instant still follows after this many backups. */
const BACKUPS_PER_INSTANT = 6;

export interface InstantMember {
  readonly set: DataSetId;
  readonly task: TaskRecord;
  readonly slot: SlotRecord;
  readonly policy: BackupPolicy;
  /** Undefined if it does not run, so that its newest backup stands for it. */
  readonly node: NodeId | undefined;
}

/** In the order of their names. Empty if the stack needs no common instants, or cannot have them. */
export function instantMembers(state: ClusterState, stack: string): InstantMember[] {
  const members: InstantMember[] = [];
  for (const task of state.tasks.values()) {
    const { name, backup: policy } = task.spec;
    if (task.spec.stack !== stack || policy === undefined || isOffsiteOnly(task.spec)) continue;
    // Saving memory takes a pause of its own, of up to 20 s.
    if (policy.what?.includes('memory')) return [];
    for (const slot of task.slots) {
      const set = dataSetOf(name, slot.slot);
      const node = slot.state.kind === 'assigned' ? slot.state.node : undefined;
      if ((node ?? newestBackup(state.dataSets.get(set))) !== undefined)
        members.push({ set, task, slot, policy, node });
    }
  }
  return members.length < 2 || members.length > MAX_INSTANT_SETS
    ? []
    : members.sort((a, b) => (a.set < b.set ? -1 : 1));
}

/**
 * The leader is the running member with the longest interval. An instant takes the place of one of its routine backups, so no member is
 * backed up more often than its policy says.
 */
export function instantSchedule(
  members: readonly InstantMember[],
): { readonly leader: DataSetId; readonly everyMs: number } | undefined {
  const [leader] = members.filter(({ node }) => node !== undefined).sort((a, b) => b.policy.everyMs - a.policy.everyMs);
  if (leader === undefined) return undefined;
  const { everyMs } = leader.policy;
  return { leader: leader.set, everyMs: Math.max(everyMs, Math.min(INSTANT_EVERY_MS, BACKUPS_PER_INSTANT * everyMs)) };
}

/**
 * By how much a member's next routine backup is put off after an instant that came `earlyMs` before its turn. So its hooks run no more
 * often than without instants, and a member with the leader's interval is not backed up twice.
 */
export function debtMs({ everyMs, before, after }: BackupPolicy, instantEveryMs: number, earlyMs: number): number {
  const isCounted = before.length + after.length > 0 || everyMs >= instantEveryMs;
  return isCounted ? Math.min(everyMs, Math.max(0, earlyMs)) : 0;
}

export interface CommonInstant extends InstantMark {
  /** One for each data set, in the order of the sets. */
  readonly roots: readonly ChunkId[];
}

/** The instants of which every one of these data sets still has a backup or a branch, oldest first. */
export function commonInstants(sets: readonly (DataSetRecord | undefined)[]): CommonInstant[] {
  const marked = sets.flatMap((set) => {
    const own = [...(set?.backups ?? []), ...(set?.branches ?? [])].flatMap(({ root, instants = [] }) =>
      instants.map((mark) => ({ key: `${mark.index} ${mark.at}`, mark, root })),
    );
    // A backup and its undo point have the same marks.
    return [...new Map(own.map((one) => [one.key, one])).values()];
  });
  return [...Map.groupBy(marked, ({ key }) => key).values()]
    .flatMap((all) =>
      all[0] && all.length === sets.length ? { ...all[0].mark, roots: all.map(({ root }) => root) } : [],
    )
    .sort((a, b) => a.index - b.index);
}

/** The root that `commonInstants` gives this set for that instant. */
export function rootAtInstant(set: DataSetRecord | undefined, { index, at }: InstantMark): ChunkId | undefined {
  const isMarked = ({ instants }: BackupRecord) => instants?.some((mark) => mark.index === index && mark.at === at);
  return (set?.branches.findLast(isMarked) ?? set?.backups.findLast(isMarked))?.root;
}

/** Marks one backup of each data set as part of a common instant: all of them or none. */
export const recordInstant = defineCommand({
  name: 'backup.instant',
  schema: Closed({
    at: WallSchema,
    backups: Type.Array(Closed({ set: DataSetIdSchema, root: ChunkIdSchema }), { maxItems: MAX_INSTANT_SETS }),
    isManual: Type.Optional(Type.Literal(true)),
  }),
  apply: (change, { at, backups, isManual }) => {
    const { state, index } = change;
    if (new Set(backups.map(({ set }) => set)).size < backups.length)
      return refused('refused', 'a data set is given twice');
    const mark: InstantMark = { index, at, ...(isManual && { isManual }) };
    const withMark = (backup: BackupRecord): BackupRecord => ({
      ...backup,
      instants: [...(backup.instants ?? []), mark],
    });
    const marked: DataSetRecord[] = [];
    for (const { set, root } of backups) {
      const known = state.dataSets.get(set);
      if (!known?.backups.some((one) => one.root === root)) return refused('not_found', `${set} has no backup ${root}`);
      marked.push({ ...known, backups: known.backups.map((one) => (one.root === root ? withMark(one) : one)) });
    }
    // A stack that is stopped, perhaps to restore its oldest backups, loses none of them.
    const tasks = marked.map(({ id }) => ownerOf(state, id)?.task);
    const isRunning = tasks.some((task) => task?.desired === 'running');
    for (const [i, set] of marked.entries()) {
      const policy = isRunning ? tasks[i]?.spec.backup : undefined;
      const needed = [...backupsBeingRestored(state), ...backupsOfEvents(state, tasks[i]?.spec.stack)];
      putDataSet(change, policy ? withoutExpiredInstants(withRetention(set, policy, needed), policy) : set);
    }
    return OK;
  },
});
