import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import { OK, refused } from '#core/state/results.ts';
import { abandonShutdown } from '#core/state/shutdown.ts';
import type { Change, ClusterState, Operation } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';
import { Closed, NodeIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';
import { turnTaking } from '#features/cluster/peer-upgrades/core.ts';
import { Detail, MAX_DETAIL_LENGTH } from '#features/cluster/peer-upgrades/model.ts';
import { MachineState, Reboot, RebootPlan, StoredSchedule } from '../model.ts';

// This file defines the records and commands of reboots and shutdowns. README.md has the rules.

const KEY = 'latest';
const BootId = Str(64);
const Reason = Type.Enum(['reboot', 'shutdown']);

const reboots = defineRecord({ prefix: 'reboot', schema: Reboot });
export const schedules = defineRecord({ prefix: 'reboot-schedule', schema: StoredSchedule });
/** A machine reboots only while its boot id equals `bootId`, so no record can reboot it twice. */
export const rebootMachines = defineRecord({
  prefix: 'reboot-machine',
  schema: Closed({ state: MachineState, detail: Detail, bootId: BootId }),
});

const Departure = { reason: Reason, bootId: BootId, abilities: Type.Array(Str(64), { maxItems: 16 }) };
/** An absence lasts from a machine's planned stop until its return. `isSaved` means that its tasks' last backups were taken. */
export const absences = defineRecord({
  prefix: 'absence',
  schema: Closed({ ...Departure, isSaved: Type.Boolean(), backAs: Type.Optional(BootId) }),
});

export const latestReboot = (state: ClusterState): Reboot | undefined => reboots.get(state, KEY);
export const rebootSchedule = (state: ClusterState) => schedules.get(state, KEY);
export const fitted = (text: string): string => text.slice(0, MAX_DETAIL_LENGTH).toWellFormed();

/** Returns the members that are in the given state. A removed machine does not delay the reboot. */
export const machinesIn = (state: ClusterState, wanted: MachineState): NodeId[] =>
  [...rebootMachines.all(state)]
    .flatMap(([id, one]) => (one.state === wanted && state.peers.has(id as NodeId) ? (id as NodeId) : []))
    .sort();

function setState(change: Change, state: Reboot['state'], reason = ''): void {
  const reboot = latestReboot(change.state);
  if (reboot !== undefined) reboots.put(change, KEY, { ...reboot, state, reason: fitted(reason) });
  addEvent(change, `reboot.${state}`, 'cluster', `the reboot is ${state}${reason && `: ${fitted(reason)}`}`);
}

function setMachineState(change: Change, node: NodeId, state: MachineState): void {
  const machine = rebootMachines.get(change.state, node);
  if (machine !== undefined) rebootMachines.put(change, node, { ...machine, state, detail: '' });
}

/** A machine that has begun to go down keeps its turn. */
function cancel(change: Change, reason: string): void {
  for (const node of machinesIn(change.state, 'rebooting'))
    if (absences.get(change.state, node) === undefined) setMachineState(change, node, 'waiting');
  setState(change, 'cancelled', reason);
}

export const isUnderWay = (state: ClusterState): boolean =>
  latestReboot(state)?.state === 'running' || machinesIn(state, 'rebooting').length > 0;

/** A failed machine pauses the schedule. Otherwise a faulty kernel would disable one more machine every night. */
export const pausesSchedule = (state: ClusterState): boolean =>
  latestReboot(state)?.state === 'stopped' && machinesIn(state, 'failed').length > 0;

function start(change: Change, { ifRequired, timeoutMs }: RebootPlan): void {
  for (const id of [...rebootMachines.all(change.state).keys()].sort()) rebootMachines.delete(change, id);
  for (const id of [...change.state.peers.keys()].sort())
    rebootMachines.put(change, id, { state: 'checking', detail: '', bootId: '' });
  reboots.put(change, KEY, { ifRequired, timeoutMs, id: change.index, state: 'running', reason: '' });
  addEvent(change, 'reboot.started', 'cluster', 'the machines reboot one at a time');
}

export const startReboot = defineCommand({
  name: 'reboot.start',
  schema: RebootPlan,
  apply: (change, plan) => {
    if (isUnderWay(change.state)) return refused('refused', 'one is under way; see task-org cluster reboot --status');
    start(change, plan);
    return OK;
  },
});

export const endReboot = defineCommand({
  name: 'reboot.end',
  schema: Closed({ id: Whole(), state: Type.Enum(['stopped', 'cancelled', 'done']), reason: Detail }),
  apply: (change, { id, state, reason }) => {
    const reboot = latestReboot(change.state);
    if (reboot?.id !== id || reboot.state === 'done' || (reboot.state !== 'running' && state !== 'cancelled'))
      return refused('stale', 'no reboot is under way');
    if (state !== 'cancelled') setState(change, state, reason);
    else {
      for (const node of machinesIn(change.state, 'failed')) {
        if (absences.get(change.state, node) !== undefined) abandonShutdown(change, node);
        absences.delete(change, node);
      }
      cancel(change, reason);
    }
    return OK;
  },
});

const NEXT_STATES: Readonly<Partial<Record<MachineState, readonly MachineState[]>>> = {
  checking: ['waiting', 'skipped'],
  waiting: ['waiting', 'rebooting', 'skipped'],
  rebooting: ['checking', 'skipped', 'failed'],
};

export const setMachine = defineCommand({
  name: 'reboot.machine',
  schema: Closed({
    id: Whole(),
    node: NodeIdSchema,
    state: MachineState,
    detail: Detail,
    bootId: Type.Optional(BootId),
  }),
  begins: (_, { node, state }) => (state === 'rebooting' ? { kind: 'reboot', machines: [node] } : undefined),
  apply: (change, { id, node, state, detail, bootId }) => {
    const reboot = latestReboot(change.state);
    const before = rebootMachines.get(change.state, node);
    if (reboot?.id !== id || before === undefined || !NEXT_STATES[before.state]?.includes(state))
      return refused('stale', 'the reboot has moved on');
    if (reboot.state !== 'running' && state !== 'failed') return refused('stale', `the reboot is ${reboot.state}`);
    rebootMachines.put(change, node, { state, detail, bootId: before.bootId || (bootId ?? '') });
    if (state === 'failed') setState(change, 'stopped', `${peerName(change.state, node)}: ${detail}`);
    return OK;
  },
});

export const setSchedule = defineCommand({
  name: 'reboot.schedule',
  schema: Closed({ schedule: Null(StoredSchedule) }),
  apply: (change, { schedule }) => {
    if (schedule === null) schedules.delete(change, KEY);
    else schedules.put(change, KEY, schedule);
    return OK;
  },
});

/** A scheduled reboot that is later than this is skipped, because it could fall into working hours. */
const MAX_LATE_MS = 3_600_000;

export const fireSchedule = defineCommand({
  name: 'reboot.fire',
  schema: Closed({ dueAt: Whole(), nextAt: Null(Whole()) }),
  apply: (change, { dueAt, nextAt }) => {
    const schedule = rebootSchedule(change.state);
    if (schedule?.nextAt !== dueAt) return refused('stale', 'the schedule has moved on');
    schedules.put(change, KEY, { ...schedule, nextAt });
    if (change.at > dueAt + MAX_LATE_MS) addEvent(change, 'reboot.skipped', 'cluster', 'its time has passed');
    else if (isUnderWay(change.state) || pausesSchedule(change.state))
      addEvent(change, 'reboot.skipped', 'cluster', 'the previous reboot is not finished');
    else start(change, schedule);
    return OK;
  },
});

/** A machine reboots only after this command is committed, which happens once per turn. */
export const beginAbsence = defineCommand({
  name: 'absence.begin',
  schema: Closed({ ...Departure, node: NodeIdSchema }),
  apply: (change, { node, ...departure }) => {
    const turn = rebootMachines.get(change.state, node);
    const isTurn = turn?.state === 'rebooting' && turn.bootId === departure.bootId;
    if (departure.reason === 'reboot' && (!isTurn || absences.get(change.state, node) !== undefined))
      return refused('stale', 'it is not the turn of this machine');
    if (departure.reason === 'shutdown' && isUnderWay(change.state)) {
      cancel(change, 'the cluster was shut down');
      if (isTurn) setMachineState(change, node, 'waiting');
    }
    absences.put(change, node, { ...departure, isSaved: false });
    return OK;
  },
});

export const updateAbsence = defineCommand({
  name: 'absence.update',
  schema: Closed({ node: NodeIdSchema, isSaved: Type.Boolean(), backAs: Type.Optional(BootId) }),
  apply: (change, { node, ...fields }) => {
    const absence = absences.get(change.state, node);
    if (absence !== undefined) absences.put(change, node, { ...absence, ...fields });
    return OK;
  },
});

export const endAbsence = defineCommand({
  name: 'absence.end',
  schema: Closed({ node: NodeIdSchema }),
  apply: (change, { node }) => {
    const { backAs, bootId, reason } = absences.get(change.state, node) ?? {};
    absences.delete(change, node);
    if (reason !== undefined && backAs === undefined) abandonShutdown(change, node);
    if (backAs === undefined || backAs === bootId) return OK;
    if (reason === 'reboot' && rebootMachines.get(change.state, node)?.bootId === bootId)
      setMachineState(change, node, 'rebooted');
    const name = peerName(change.state, node);
    addEvent(change, 'peer.rebooted', name, `${name} is back after its ${reason}`);
    return OK;
  },
});

export function rebootOperations(state: ClusterState): Operation[] {
  const { id = 0 } = latestReboot(state) ?? {};
  if (!isUnderWay(state)) return [];
  return turnTaking(state, 'reboot', {
    turns: machinesIn(state, 'rebooting'),
    waiting: machinesIn(state, 'waiting'),
    cancel: (change) => endReboot.apply(change, { id, state: 'cancelled', reason: '' }),
  });
}

export const RECORDS = [reboots, schedules, rebootMachines, absences];
export const COMMANDS = [
  startReboot,
  endReboot,
  setMachine,
  setSchedule,
  fireSchedule,
  beginAbsence,
  updateAbsence,
  endAbsence,
];
