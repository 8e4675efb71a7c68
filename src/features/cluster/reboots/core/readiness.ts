import { owesHandOver } from '#core/backup/hand-over.ts';
import { storeCandidates } from '#core/backup/holders.ts';
import { dataSetOf } from '#model/backups.ts';
import type { ClusterView } from '#core/master/cluster-view.ts';
import { replicaOf } from '#core/master/slots.ts';
import { whatIf } from '#core/master/what-if.ts';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { groupOwner, membersOf } from '#core/state/groups.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { ApplyHook, ClusterState, TaskSlot } from '#core/state/types.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { imageFor } from '#model/image-pin.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { shortfallOf } from '#features/cluster/capacity/core.ts';
import { conflictOf } from '#core/state/operations.ts';
import { absences } from './records.ts';

// These functions decide when a machine may go down, which tasks wait for it, and when it counts as back.

/** A member this close to the commit index counts as caught up. */
const MAX_LAG = 100;
const SHUTDOWN_HINT = 'to go on without that data: task-org cluster shutdown --cancel';

/** Lists the abilities that a machine must have again after it boots. */
export const abilitiesOf = (facts: NodeFacts | undefined): string[] => [
  ...(facts?.runtimes.map((runtime) => `${runtime} runtime`) ?? []),
  ...(facts?.canFence ? ['fencing'] : []),
  ...(facts?.resources.canReplicate ? ['replication'] : []),
];

/** Returns a phrase such as "does not answer", or undefined if the machine works as it did before its absence. */
export function whyNotUp({ state, facts, isAlive }: ClusterView, node: NodeId): string | undefined {
  if (!isAlive(node)) return 'does not answer';
  if (state.peers.get(node)?.maintenance !== undefined) return 'is stopping';
  const working = abilitiesOf(facts.get(node));
  const missing = absences.get(state, node)?.abilities.find((one) => !working.includes(one));
  return missing && `has no working ${missing}`;
}

export function whyNotBack(ctx: ControllerContext, node: NodeId): string | undefined {
  const isCaughtUp = node === ctx.self || (ctx.consensus.match.get(node) ?? -1) >= ctx.consensus.commit - MAX_LAG;
  return whyNotUp(ctx, node) ?? (isCaughtUp && !ctx.consensus.logLost?.has(node) ? undefined : 'has not caught up');
}

/** Returns whether the task, or another task of its group, has volumes that exist on one machine only. */
function hasLocalData(state: ClusterState, task: TaskRecord): boolean {
  const owner = groupOwner(state, task.spec) ?? task;
  const group = [owner, ...membersOf(state, owner.spec.name)];
  return task.spec.job === undefined && group.some((one) => dataLocation(state, one).leftBehind.length > 0);
}

export const awaitsMachine: NonNullable<ApplyHook['awaitsMachine']> = (state, { task, slot }, isUp) => {
  const slotState = slot.state;
  const node = slotState.kind === 'assigned' ? slotState.node : owesHandOver(task, slot);
  const absence = node && state.peers.has(node) ? absences.get(state, node) : undefined;
  if (node === undefined || absence === undefined || task.desired !== 'running') return undefined;
  const isUnsaved =
    !absence.isSaved && dataLocation(state, groupOwner(state, task.spec) ?? task, slot).kind === 'backup';
  const isLocal = hasLocalData(state, task);
  // A machine that is up asks for moves itself, and hands backed-up data over. Later, a move is an operator's decision.
  const isMoved = slotState.kind === 'assigned' && slotState.move !== undefined && !(isLocal && isUp(node));
  const waits = slotState.kind === 'assigned' ? (isLocal || isUnsaved) && !isMoved : isUnsaved && !isUp(node);
  if (!waits) return undefined;
  const next = absence.reason === 'reboot' ? 'see task-org cluster reboot --status' : SHUTDOWN_HINT;
  return `waits for ${peerName(state, node)}, which has its newest data and is not back from its ${absence.reason}; ${next}`;
};

function awaitedCopy(ctx: ControllerContext, node: NodeId, { task, slot }: TaskSlot, runsOn: NodeId) {
  const { state, facts, isAlive } = ctx;
  const { name, backup, replication } = task.spec;
  const data = dataLocation(state, task, slot);
  if (backup === undefined || data.kind === 'none' || data.kind === 'shared') return undefined;
  const stores = storeCandidates(state, facts, isAlive, dataSetOf(name, slot.slot)).map(({ id }) => id);
  if (replication !== undefined) {
    const copies = data.kind === 'replicated' ? data.intact.filter(isAlive).length : 0;
    const wanted = Math.min(replication.copies, stores.filter((id) => facts.get(id)?.resources.canReplicate).length);
    return copies < wanted ? `the volumes of ${name}: ${copies} of ${wanted} copies are in sync` : undefined;
  }
  const holders = data.newest?.holders.filter(isAlive) ?? [];
  const hasCopy = holders.some((id) => id !== node) || stores.every((id) => id === node);
  return runsOn === node && !hasCopy ? `a backup of ${name} on another machine` : undefined;
}

/** A reboot waits for no job and no test stack. */
const isService = ({ desired, spec }: TaskRecord): boolean =>
  desired === 'running' && spec.job === undefined && !isInTestStack(spec);

/** Returns the names of the services that have a replica which should be running and is not. */
export function notRunning({ state, facts, isAlive }: ClusterView): string[] {
  return [...state.tasks.values()].flatMap((task) => {
    const isMissing = (slot: SlotRecord): boolean =>
      slot.state.kind === 'assigned'
        ? !isAlive(slot.state.node) || replicaOf(facts.get(slot.state.node), task, slot)?.state !== 'running'
        : slot.state.kind !== 'finished';
    const { name, oneOff } = task.spec;
    return isService(task) && !oneOff && task.slots.some(isMissing) ? name : [];
  });
}

export interface MissingImage {
  readonly image: string;
  readonly on: NodeId;
}

/** Returns the images that other machines would have to fetch before they could take this machine's tasks. */
export function imagesMissingElsewhere(
  view: Pick<ClusterView, 'state' | 'facts' | 'isAlive'>,
  node: NodeId,
): MissingImage[] {
  const { losses } = whatIf({ ...view, isPlanned: true, voters: [], hasMajorityWithout: () => true }, node);
  const missing = losses.flatMap(({ task: { spec }, to: on }) => {
    const facts = on && spec.runtime === 'docker' ? view.facts.get(on) : undefined;
    const image = facts && normalizeImage(imageFor(spec, facts.arch));
    return on && image && !facts.images.some((one) => normalizeImage(one) === image) ? { image, on } : [];
  });
  return [...new Map(missing.map((one) => [`${one.on} ${one.image}`, one])).values()];
}

/** Returns what must happen before the machine may reboot (`awaited`), or else the tasks that its reboot interrupts (`down`). */
export function rebootCost(ctx: ControllerContext, node: NodeId): { awaited: string } | { down: string[] } {
  const { state, facts, consensus, isAlive } = ctx;
  const { voters, outgoing } = consensus.membership;
  const conflict = conflictOf(state, { kind: 'reboot', machines: [node] });
  if (conflict !== undefined) return { awaited: `the ${conflict.what}` };
  if (outgoing !== null) return { awaited: 'a change of voters' };
  const members = [...state.peers.keys()];
  for (const id of members.filter((one) => voters.includes(one) || isAlive(one))) {
    const why = whyNotBack(ctx, id) ?? (absences.get(state, id) && 'is starting');
    if (why) return { awaited: `${peerName(state, id)}, which ${why}` };
  }
  // With fewer than three voters, a voter hands its vote over before it stops.
  const { losses, yields, hasMajority } = whatIf(
    { ...ctx, isPlanned: true, voters, ...(voters.length < 3 && { hasMajorityWithout: () => true }) },
    node,
  );
  if (!hasMajority) return { awaited: 'a majority of voters that does not depend on it; see task-org cluster status' };
  const lacksImage = losses.find(({ rejections }) => rejections.some(({ filter }) => filter === 'image'));
  if (lacksImage) return { awaited: `the image of ${lacksImage.task.spec.name} on another machine` };
  const [withRoom] = shortfallOf(ctx, node)?.awaitedCopies ?? [];
  if (withRoom) return { awaited: `copies of its volumes on ${withRoom}, which has room for their tasks` };
  const down = losses.filter(({ task, to }) => to === null || hasLocalData(state, task)).map(({ task }) => task);
  down.push(...yields.flatMap(({ task, to }) => (to === null ? task : [])));
  const off = members.find((id) => !isAlive(id) && state.peers.get(id)?.availability === 'active');
  const unplaced = down.find((task) => task.spec.onNodeLoss !== 'wait' && !task.spec.job && !hasLocalData(state, task));
  if (unplaced && off)
    return { awaited: `${peerName(state, off)}, as no other machine can take ${unplaced.spec.name}` };
  for (const task of state.tasks.values())
    for (const slot of isService(task) ? task.slots : []) {
      if (slot.state.kind !== 'assigned' || !isAlive(slot.state.node)) continue;
      const {
        state: phase = 'preparing',
        health,
        restarts = 0,
      } = replicaOf(facts.get(slot.state.node), task, slot) ?? {};
      const isStarting =
        phase === 'preparing' || phase === 'starting' || (phase === 'running' && health === 'starting');
      // A task that keeps crashing gains nothing from the wait.
      if (isStarting && restarts === 0) return { awaited: `${task.spec.name}, which is starting` };
      const awaited = phase === 'running' ? awaitedCopy(ctx, node, { task, slot }, slot.state.node) : undefined;
      if (awaited !== undefined) return { awaited };
      const data = dataLocation(state, task, slot);
      const left = data.kind === 'replicated' ? data.intact.filter((id) => id !== node).length : Infinity;
      if (left < (task.spec.replication?.minCopies ?? 0)) down.push(task);
    }
  return { down: [...new Set(down.map(({ spec }) => spec.name))] };
}
