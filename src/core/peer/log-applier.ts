import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import type { LogEntry } from '../consensus/types.ts';
import { ROTATE_DATA_KEY, ROTATE_KEYS } from '../state/key-rotations.ts';
import { applyEntry } from '../state/state.ts';
import type { Applied, ReadCommand, StatePut } from '../state/types.ts';
import { SHRINK_VOTERS_SETTING } from '../consensus/voters.ts';
import type { PeerContext } from './context.ts';
import type { LeaderRole } from './leader.ts';
import type { Proposals } from './proposals.ts';
import type { Submissions } from './submissions.ts';
import { UpgradeRequired } from '#model/cluster-version.ts';

// Applies committed log entries to the records (the replicated state), and notifies the parts that depend on them.

export interface LogApplier {
  apply(entries: readonly LogEntry[]): void;
  /** An entry of a newer release was committed: neither it nor any later one is applied. */
  halted(): boolean;
}

export interface RecordListeners {
  assigned(node: NodeId): void;
  ended(command: Extract<Applied['command'], { type: 'slot.end' }>): void;
  incident(command: Extract<Applied['command'], { type: 'slot.incident' }>): void;
  peersChanged(): void;
  tasksChanged(tasks: ReadonlySet<TaskId>): void;
}

const affectsCredentials = (command: Applied['command']): boolean =>
  command.type === 'feature'
    ? command.name === ROTATE_KEYS || command.name === ROTATE_DATA_KEY
    : command.type.startsWith('invitation.') || ['setting.set', 'peer.admit', 'cluster.init'].includes(command.type);

export function createLogApplier(
  ctx: PeerContext,
  parts: { readonly leaderRole: LeaderRole; readonly proposals: Proposals; readonly submissions: Submissions },
  listeners: RecordListeners,
  read?: ReadCommand,
): LogApplier {
  const { leaderRole, proposals, submissions } = parts;

  function assignedByFeatures(results: readonly Applied[]): Set<NodeId> {
    const nodes = new Set<NodeId>();
    for (const { command, tasks, index } of results)
      for (const id of command.type === 'feature' ? tasks : []) {
        const last = ctx.state().tasks.get(id)?.decisions.at(-1);
        if (last?.what === 'assigned' && last.index === index && last.node !== null) nodes.add(last.node);
      }
    return nodes;
  }

  function notifyListeners(results: readonly Applied[]): void {
    const tasks = new Set(results.flatMap((r) => r.tasks));
    for (const { command, result, events } of results) {
      if (command.type !== 'unreadable' && command.by === ctx.self) leaderRole.outcome(command, result.ok);
      for (const event of events) ctx.emit({ type: 'notify', notice: { type: 'cluster-event', event } });
      if (command.type === 'slot.assign' && result.ok) listeners.assigned(command.node);
      else if (command.type === 'slot.end') listeners.ended(command);
      else if (command.type === 'slot.incident') listeners.incident(command);
      else if (command.type === 'setting.set' && [SHRINK_VOTERS_SETTING, VERSION_SETTING].includes(command.key))
        leaderRole.mark({ all: true });
      else if (command.type === 'feature' && ctx.state().catalog.commands.get(command.name)?.affectsPlacement)
        leaderRole.mark({ all: true });
    }
    for (const node of assignedByFeatures(results)) listeners.assigned(node);
    if (results.some((r) => affectsCredentials(r.command))) ctx.emit({ type: 'credentials-changed' });
    submissions.settle(results);
    if (results.some((r) => r.peersChanged)) listeners.peersChanged();
    if (tasks.size === 0) return;
    ctx.emit({ type: 'notify', notice: { type: 'tasks-changed', tasks: [...tasks] } });
    listeners.tasksChanged(tasks);
  }

  let halted = false;
  function applyOrHalt(index: LogEntry['index'], bytes: Uint8Array): Applied | undefined {
    try {
      return applyEntry(ctx.state(), index, bytes, read);
    } catch (error) {
      if (!(error instanceof UpgradeRequired)) throw error;
      halted = true;
      ctx.emit({ type: 'notify', notice: { type: 'upgrade-required', message: error.message } });
      return undefined;
    }
  }

  return {
    halted: () => halted,
    apply: (entries) => {
      if (halted) return;
      const puts: StatePut[] = [];
      const results: Applied[] = [];
      const state = ctx.state();
      for (const entry of entries) {
        if (entry.payload.kind === 'command') {
          const applied = applyOrHalt(entry.index, entry.payload.bytes);
          if (applied === undefined) break;
          for (const put of applied.puts) puts.push(put);
          results.push(applied);
          proposals.applied(entry.index, applied.result);
        } else {
          state.applied = entry.index;
          proposals.applied(entry.index, { ok: true });
        }
      }
      const isAwaited = entries.some(({ payload }) => payload.kind === 'noop') && ctx.leader() === ctx.self;
      ctx.emit({ type: 'write-state', puts, applied: state.applied, ...(isAwaited && { isAwaited }) });
      if (puts.length > 0)
        ctx.emit({ type: 'notify', notice: { type: 'records-changed', keys: puts.map((put) => put.key) } });
      notifyListeners(results);
    },
  };
}
