import type { SlotKey } from '#core/lease/types.ts';
import { whatIf } from '#core/master/what-if.ts';
import { earlier } from '#core/peer/context.ts';
import type { ControllerContext, LeaderController, Prefetch } from '#core/peer/controllers.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { beginReplacement, endReplacement, replacements, stopForReplacement } from '#core/state/replacements.ts';
import { reusableVolume } from '#core/state/replicated-volumes.ts';
import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { formatGeneration } from '#model/generation.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import { expireUndoPoints, markSeen, recordDifference, undoPointExpiry } from './core-branches.ts';
import { holdBackup, recordLiveCheck, releaseHolds, unbranchBackup } from './core-checks.ts';
import { extendHandOver } from './core-hand-over.ts';
import { commitHostPathBackup, declareHostPath } from './core-host-paths.ts';
import { importBackups } from './core-import.ts';
import { chooseBackups } from './core-stack.ts';
import { recordReturned } from './core-returned.ts';
import { recordStreamed } from './core-streamed.ts';
import { copyBackupToTrash, trashBackups, trashDataSets } from './core-trash.ts';
import { recordInstant } from '#core/backup/instants.ts';
import { recordRestore } from '#core/backup/record-restore.ts';
import { recordSaved } from '#core/backup/record-saved.ts';

export {
  importCommand,
  importRefusal,
  MAX_IMPORTED_SETS,
  type StagedBackup,
} from './core-import.ts';
export { EMPTIED_VERSION, holdBackup } from './core-checks.ts';
export { copyBackupToTrash } from './core-trash.ts';
export { BackupChoices, choiceRefusal, chooseBackups } from './core-stack.ts';

// An exclusive replica whose machine died cannot start elsewhere until its lease has expired. Its data is restored on the next
// machine meanwhile, so that only the start is left to do.

/** Identifies the current assignment of a slot that has data and a lease. */
function assignmentKey(task: TaskRecord | undefined, slot: number): string | undefined {
  const generation = task?.slots[slot]?.generation;
  if (generation === undefined || task?.spec.backup === undefined || !isExclusive(task.spec)) return undefined;
  return `${task.id}.${slot}.${formatGeneration(generation)}`;
}

function* targets(ctx: ControllerContext, dead: NodeId, handled: ReadonlyMap<string, SlotKey>): Generator<Prefetch> {
  const isAlive = (id: NodeId): boolean => ctx.isAlive(id) || ctx.members.get(id)?.status === 'suspect';
  for (const { task, slot, to, data } of whatIf({ ...ctx, isAlive, voters: ctx.consensus.membership.voters }, dead)
    .losses) {
    // Its next machine has an in-sync copy, and restores no backup.
    if (dataLocation(ctx.state, task, task.slots[slot]).kind === 'replicated') continue;
    if (reusableVolume(ctx.state, dataSetOf(task.spec.name, slot)) !== undefined) continue;
    const key = assignmentKey(task, slot);
    if (key !== undefined && !handled.has(key) && to !== null && data !== 'only-there')
      yield { slot: { taskId: task.id, slot }, node: to };
  }
}

export const prefetchController: LeaderController = {
  name: 'prefetch',
  isActive: (state) => state.dataSets.size > 0,
  create: () => {
    let handled = new Map<string, SlotKey>();
    return (ctx) => {
      const waiting = new Map<string, SlotKey>();
      const dead = new Set<NodeId>();
      for (const [node, slots] of ctx.state.assignments) {
        if (ctx.members.get(node)?.status !== 'dead') continue;
        for (const slot of slots.values()) {
          const key = assignmentKey(ctx.state.tasks.get(slot.taskId), slot.slot);
          if (key === undefined) continue;
          waiting.set(key, slot);
          if (!handled.has(key)) dead.add(node);
        }
      }
      const prefetch: Prefetch[] = [];
      for (const [key, slot] of handled) {
        // A closed slot is still waiting for its next machine.
        if (ctx.state.tasks.get(slot.taskId)?.slots[slot.slot]?.state.kind === 'closed') waiting.set(key, slot);
        if (!waiting.has(key)) prefetch.push({ slot, node: null });
      }
      for (const node of dead) prefetch.push(...targets(ctx, node, handled));
      handled = waiting;
      return { prefetch };
    };
  },
};

/** Starts the tasks again once the peer that was replacing their data is lost. A busy agent's short silence cancels nothing. */
export const replacementController: LeaderController = {
  name: 'data-replacements',
  isActive: (state) => replacements.all(state).size > 0,
  create: () => (ctx) => {
    const commands: Command[] = [];
    let wakeAt: MonoMs | undefined;
    for (const [id, { node }] of replacements.all(ctx.state)) {
      const condition = ctx.condition(node);
      if (condition.kind === 'lost') commands.push(endReplacement.create({ by: ctx.self, at: ctx.wall }, { id }));
      if (condition.kind === 'unsure') wakeAt = earlier(wakeAt, condition.until);
    }
    return { commands, ...(wakeAt !== undefined && { wakeAt }) };
  },
};

export const backupCore: FeatureCore = {
  records: [replacements],
  commands: [
    recordLiveCheck,
    holdBackup,
    recordStreamed,
    releaseHolds,
    recordReturned,
    unbranchBackup,
    copyBackupToTrash,
    expireUndoPoints,
    recordDifference,
    markSeen,
    trashBackups,
    trashDataSets,
    recordRestore,
    recordSaved,
    recordInstant,
    chooseBackups,
    importBackups,
    declareHostPath,
    commitHostPathBackup,
    extendHandOver,
    beginReplacement,
    stopForReplacement,
    endReplacement,
  ],
  controllers: [prefetchController, replacementController, undoPointExpiry],
};
