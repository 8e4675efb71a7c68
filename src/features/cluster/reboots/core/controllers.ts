import type { ControllerContext, ControllerStep, LeaderController } from '#core/peer/controllers.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { Command } from '#model/commands.ts';
import { formatDuration } from '#model/human-units.ts';
import { monoMs, type NodeId } from '#model/ids.ts';
import { cronController } from '#features/compute/jobs/core.ts';
import { nextMachine, waitForUnsure } from '#features/cluster/peer-upgrades/core.ts';
import type { MachineState, Reboot } from '../model.ts';
import { notRunning, rebootCost, whyNotBack } from './readiness.ts';
import {
  absences,
  endAbsence,
  endReboot,
  fireSchedule,
  fitted,
  isUnderWay,
  latestReboot,
  machinesIn,
  rebootMachines,
  schedules,
  setMachine,
} from './records.ts';

/** The controllers poll, because no event reports that a peer has caught up, and `rebootCost` is too slow to run on every change. */
const POLL_MS = 500;
/** The master waits this long before each turn, so that the tasks that waited for the previous machine are assigned. */
const SETTLE_MS = 2000;
/** After the last machine is back, the tasks that waited for it get this long to start. */
const LAST_STARTS_MS = 60_000;

/** Returns the reboot's next command. `elapsedMs` counts from the last change of a machine's state, or from this master's election. */
function decide(ctx: ControllerContext, { id, timeoutMs }: Reboot, elapsedMs: number): Command | undefined {
  const { state } = ctx;
  const meta = { by: ctx.self, at: ctx.wall };
  const set = (node: NodeId, next: MachineState, detail: string) =>
    setMachine.create(meta, { id, node, state: next, detail: fitted(detail) });
  const limit = elapsedMs >= timeoutMs && formatDuration(timeoutMs);
  const [rebooting] = machinesIn(state, 'rebooting');
  if (rebooting !== undefined) {
    const why = whyNotBack(ctx, rebooting) ?? 'has not booted again';
    return limit ? set(rebooting, 'failed', `it is not back after ${limit}: it ${why}`) : undefined;
  }
  const [checking, waiting] = [machinesIn(state, 'checking'), machinesIn(state, 'waiting')];
  const [first] = [...checking, ...waiting];
  if (first === undefined) {
    const names = machinesIn(state, 'rebooted').length > 0 ? notRunning(ctx).sort().join(', ') : '';
    if (names !== '' && elapsedMs < Math.min(timeoutMs, LAST_STARTS_MS)) return undefined;
    const reason = names && fitted(`these tasks were not running at its end: ${names}`);
    return endReboot.create(meta, { id, state: 'done', reason });
  }
  if (elapsedMs < SETTLE_MS) return undefined;
  const next = checking.length > 0 ? undefined : nextMachine(ctx, 'reboot', waiting);
  if (next === undefined && ctx.condition(first).kind === 'lost') return set(first, 'skipped', 'it is off');
  const node = next ?? first;
  const found = next === undefined ? { awaited: 'its answer' } : rebootCost(ctx, next);
  const cost = 'down' in found && waitForUnsure(ctx) ? { awaited: 'a machine that is suspected or restarting' } : found;
  if ('down' in cost)
    return set(node, 'rebooting', cost.down.length > 0 ? `interrupted until it is back: ${cost.down.join(', ')}` : '');
  const reason = fitted(`${peerName(state, node)} waited ${limit} for ${cost.awaited}`);
  if (limit) return endReboot.create(meta, { id, state: 'stopped', reason });
  const detail = fitted(`it waits for ${cost.awaited}`);
  const machine = rebootMachines.get(state, node);
  return machine?.state === 'waiting' && machine.detail !== detail ? set(node, 'waiting', detail) : undefined;
}

function createSequence(): ControllerStep {
  let phase = '';
  let since = 0;
  let dueAt = 0;
  return (ctx, now) => {
    const reboot = latestReboot(ctx.state);
    if (reboot === undefined || now < dueAt) return { wakeAt: monoMs(dueAt) };
    dueAt = now + POLL_MS;
    const current = [reboot.id, ...[...rebootMachines.all(ctx.state).values()].map(({ state }) => state)].join();
    if (current !== phase) [phase, since] = [current, now];
    const command = decide(ctx, reboot, now - since);
    return { commands: command ? [command] : [], wakeAt: monoMs(dueAt) };
  };
}

/** The master ends an absence, because it must have the machine's current facts before it places the machine's tasks. */
const endAbsences: ControllerStep = (ctx, now) => {
  const reported = [...absences.all(ctx.state)].flatMap(([id, { backAs }]) => (backAs ? (id as NodeId) : []));
  const commands = reported
    .filter((node) => !ctx.state.peers.has(node) || whyNotBack(ctx, node) === undefined)
    .map((node) => endAbsence.create({ by: ctx.self, at: ctx.wall }, { node }));
  return { commands, wakeAt: monoMs(now + POLL_MS) };
};

export const CONTROLLERS: readonly LeaderController[] = [
  {
    name: 'absences',
    isActive: (state) =>
      absences
        .all(state)
        .values()
        .some(({ backAs }) => backAs !== undefined),
    create: () => endAbsences,
  },
  { name: 'reboot', isActive: isUnderWay, create: createSequence },
  cronController('reboot-schedule', schedules, (meta, _id, firing) => fireSchedule.create(meta, firing)),
];
