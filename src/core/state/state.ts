import { taskPin } from './apply-image-pins.ts';
import { decodeCommand } from '#model/command-codec.ts';
import type { ApplyResult, Command, CommandType } from '#model/commands.ts';
import type { LogIndex } from '#model/ids.ts';
import {
  clusterInit,
  invitationAdd,
  invitationRemove,
  peerAdmit,
  peerRemove,
  peerUpdate,
  settingSet,
} from './apply-cluster.ts';
import { clusterAccount, clusterRecover } from './apply-epoch.ts';
import { backupChoose, backupCommit, backupDrop } from './apply-data.ts';
import { taskImageVolumes } from './apply-image-volumes.ts';
import { backupHolders, backupPin, backupThin } from './apply-retention.ts';
import { slotIncident } from './apply-incident.ts';
import { slotAssign, slotClose, slotDrop, slotEnd, slotMove, slotRelease } from './apply-slots.ts';
import { taskDesire, taskRefuse, taskRemove, taskSubmit, taskUpdate } from './apply-tasks.ts';
import { backupDrill, backupVerify } from './apply-trials.ts';
import { forgetVerdicts } from './change.ts';
import { settledCommit, updateReplacements } from './replacements.ts';
import { refused } from './results.ts';
import type { Applied, Change, ClusterState, ReadCommand } from './types.ts';
import { readEntry } from './read-entry.ts';
import { autoRemove } from './auto-remove.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { operationRefusal } from './operations.ts';

// The replicated state machine (Ongaro & Ousterhout 2014, section 2): the log's commands, applied in order, give every
// peer the same state, results and durable puts. README.md describes the fencing rules that the commands enforce.

/**
 * Applies the command at `index`, which must be above all earlier ones. Mutates the maps, in time proportional to the
 * change. A refused command changes nothing, except that it may record a submission's verdict and expire old records.
 */
export function apply(state: ClusterState, index: LogIndex, command: Command): Applied {
  const change: Change = {
    state,
    index,
    by: command.by,
    at: command.at,
    puts: new Map(),
    events: [],
    tasks: new Set(),
    dataSets: new Set(),
    peersChanged: false,
  };
  const result = index <= state.applied ? refused('stale', `entry ${index} is applied already`) : run(change, command);
  if (index > state.applied) {
    forgetVerdicts(change);
    state.applied = index;
  }
  return {
    index,
    command,
    result,
    puts: [...change.puts].map(([key, value]) => ({ key, value })),
    events: change.events,
    tasks: [...change.tasks],
    dataSets: [...change.dataSets],
    peersChanged: change.peersChanged,
  };
}

/** Decodes the bytes of a log entry and applies them. Throws UpgradeRequired, with the state unchanged, for a newer entry. */
export function applyEntry(
  state: ClusterState,
  index: LogIndex,
  bytes: Uint8Array,
  read: ReadCommand = decodeCommand,
): Applied {
  const decoded = readEntry(state, index, bytes, read);
  if (decoded.ok) return apply(state, index, decoded.command);
  if (index > state.applied) state.applied = index;
  return {
    index,
    command: { type: 'unreadable', error: decoded.error },
    result: refused('refused', `the command cannot be read: ${decoded.error}`),
    puts: [],
    events: [],
    tasks: [],
    dataSets: [],
    peersChanged: false,
  };
}

const HANDLERS: {
  readonly [T in CommandType]: (change: Change, command: Extract<Command, { type: T }>) => ApplyResult;
} = {
  'cluster.init': clusterInit,
  'cluster.recover': clusterRecover,
  'cluster.account': clusterAccount,
  'peer.admit': peerAdmit,
  'peer.update': peerUpdate,
  'peer.remove': peerRemove,
  'invitation.add': invitationAdd,
  'invitation.remove': invitationRemove,
  'task.submit': taskSubmit,
  'task.refuse': taskRefuse,
  'task.update': taskUpdate,
  'task.image-volumes': taskImageVolumes,
  'task.desire': (change, command) => autoRemove(change, command, taskDesire(change, command)),
  'task.pin': taskPin,
  'task.remove': taskRemove,
  'slot.assign': slotAssign,
  'slot.close': slotClose,
  'slot.move': slotMove,
  'slot.drop': slotDrop,
  'slot.release': slotRelease,
  'slot.end': (change, command) => autoRemove(change, command, slotEnd(change, command)),
  'slot.incident': slotIncident,
  'backup.commit': backupCommit,
  'backup.holders': backupHolders,
  'backup.verify': backupVerify,
  'backup.drill': backupDrill,
  'backup.drop': backupDrop,
  'backup.pin': backupPin,
  'backup.thin': backupThin,
  'backup.choose': backupChoose,
  'setting.set': settingSet,
  feature: (change, { name, body }) =>
    change.state.catalog.commands.get(name)?.apply(change, body) ?? refused('refused', `unknown command '${name}'`),
};

function run(change: Change, command: Command): ApplyResult {
  const settled = settledCommit(change.state, command) ?? operationRefusal(change.state, command);
  if (settled !== undefined) return settled;
  const result = HANDLERS[command.type](change, command as never);
  if (!result.ok) return result;
  for (const hook of change.state.catalog.hooks) if (logHasReached(change.state, hook.since)) hook.run(change, command);
  updateReplacements(change, command);
  return result;
}
