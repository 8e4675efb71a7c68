import { missingMs } from '#core/backup/missing-writes.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { dependentsOf } from '#core/state/groups.ts';
import { type BackupRecord, backupOf, completedAt, type DataBase, type DataSetId, dataSetOf } from '#model/backups.ts';
import { sameGeneration } from '#model/generation.ts';
import { type MonoMs, wallMs } from '#model/ids.ts';
import type { PreviousReplica, SlotRecord } from '#model/records.ts';
import type { RestoreReport } from '#model/restore-report.ts';
import { isExclusive } from '#model/task-spec.ts';
import { recordRestore } from '#core/backup/record-restore.ts';
import { isThere } from '#services/api/task-data.ts';
import type { BackupCoverage } from './backup-coverage.ts';
import { type BackupContext, commandMeta } from './context.ts';
import type { RestoreOutcome } from './restore.ts';

// Reports what a replica started from after a failover or a move. The start never waits for it.

const RETRY_MS = 1000;

export interface RestoreReporter {
  /** `backup` has all of the replica's writes before `at`. `hasStopped`: it stopped cleanly before the backup. */
  backedUp(replica: DesiredReplica, backup: BackupRecord, at: MonoMs, hasStopped: boolean): void;
  /**
   * Call this before a restore and the returned function after it. The estimate is made first, because the previous
   * machine may be back by the time a long restore ends.
   */
  beforeRestore(replica: DesiredReplica): (outcome: RestoreOutcome) => Promise<void>;
}

/** The replica that this one replaces, unless that has been reported already. */
function previousOf(slot: SlotRecord | undefined, { generation }: DesiredReplica): PreviousReplica | undefined {
  if (slot === undefined || !('node' in slot.state)) return undefined;
  // A caretaker started this replica, and the records still name the machine that was lost.
  if (generation.provisional !== undefined && slot.grewFrom === undefined)
    return { node: slot.state.node, generation: slot.generation };
  return slot.state.kind === 'assigned' && slot.restore === undefined ? slot.state.previous : undefined;
}

export function createRestoreReporter(
  ctx: Pick<BackupContext, 'peer' | 'clock' | 'propose'>,
  coverage: BackupCoverage,
  closing: AbortSignal,
): RestoreReporter {
  const { peer, clock } = ctx;
  const slotOf = ({ taskId, slot }: DesiredReplica) => peer.state().tasks.get(taskId)?.slots[slot];

  /** Retries until committed or refused. A provisional replica's report waits until it is adopted or gone. */
  async function record(replica: DesiredReplica, restore: RestoreReport): Promise<void> {
    const { taskId, slot, generation } = replica;
    const command = recordRestore.create(commandMeta(ctx), { taskId, slot, generation, restore });
    const isUndecided = (): boolean =>
      generation.provisional !== undefined &&
      peer.replicas().some((c) => c.taskId === taskId && c.slot === slot && sameGeneration(c.generation, generation));
    while (!closing.aborted) {
      if (!isUndecided() && (await ctx.propose(command)).ok) return;
      await new Promise<void>((resolve) => clock.at((clock.mono() + RETRY_MS) as MonoMs, () => resolve()));
    }
  }

  /**
   * The generation of a stopped task never runs again, nor does an exclusive one that was released. The members of a group may outlast
   * its owner.
   */
  function isReleased(replica: DesiredReplica): boolean {
    const { spec } = replica;
    const isShuttingDown = peer.state().peers.get(peer.self)?.maintenance === 'shutdown';
    const kind = slotOf(replica)?.state.kind;
    const isStopped = kind === 'pending' && dependentsOf(peer.state(), spec.name).length === 0;
    if (!isExclusive(spec)) return isStopped && peer.state().tasks.get(replica.taskId)?.desired === 'stopped';
    return kind === 'closed' || isStopped || (isShuttingDown && spec.onNodeLoss !== 'wait');
  }

  /** A stopped slot names no previous replica. It matters if that one's machine is away, and so could not save its writes. */
  function stoppedOnLostMachine({ taskId, slot, base }: DesiredReplica): PreviousReplica | undefined {
    const state = peer.state();
    const task = state.tasks.get(taskId);
    if (task === undefined || base === undefined || task.slots[slot]?.restore !== undefined) return undefined;
    const { node, generation } = task.decisions.filter((d) => d.slot === slot && d.what === 'assigned').at(-2) ?? {};
    const isChosen = backupOf(state.dataSets.get(dataSetOf(task.spec.name, slot)), base.root)?.chosen;
    return node && generation && !isChosen && !isThere(peer)(node) ? { node, generation } : undefined;
  }

  const setOf = ({ spec, slot }: DesiredReplica): DataSetId => dataSetOf(spec.name, slot);

  function describeBase(set: DataSetId, { root, at }: DataBase): RestoreReport['backup'] {
    const backup = backupOf(peer.state().dataSets.get(set), root);
    return { root, at, ...(backup && { completedAt: wallMs(completedAt(backup)) }) };
  }

  async function estimate(replica: DesiredReplica, previous: PreviousReplica): Promise<number | null> {
    const { base } = replica;
    if (previous.released) return 0;
    if (base === undefined) return null;
    const set = setOf(replica);
    const parent = backupOf(peer.state().dataSets.get(set), base.root)?.parent ?? null;
    const observations = await coverage.collect(set, previous.node, base.holders);
    return missingMs({ root: base.root, parent }, previous.generation, observations, clock.mono());
  }

  return {
    backedUp: (replica, { root, holders }, at, hasStopped) => {
      const isFinal = hasStopped && isReleased(replica);
      coverage.announce(setOf(replica), { root, generation: replica.generation, isFinal }, at, holders);
    },
    beforeRestore: (replica) => {
      const { base, generation } = replica;
      // A restart whose data may be older than its own newest backup.
      const isRestart = base !== undefined && sameGeneration(base.generation, generation);
      const previous = isRestart
        ? { node: peer.self, generation }
        : (previousOf(slotOf(replica), replica) ?? stoppedOnLostMachine(replica));
      if (previous === undefined) return async () => {};
      const early = isRestart ? undefined : estimate(replica, previous);
      return async (source) => {
        if (source === 'resumed' || (isRestart && source !== 'backup')) return;
        const isOwnData = source === 'local' && previous.node === peer.self;
        await record(replica, {
          source,
          backup: source === 'backup' && base !== undefined ? describeBase(setOf(replica), base) : null,
          previousNode: previous.node,
          missingMs: source === 'replica' ? 0 : isOwnData ? null : await (early ?? estimate(replica, previous)),
        });
      };
    },
  };
}
