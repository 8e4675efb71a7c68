import { Type } from 'typebox';
import { logHasReached } from '#model/cluster-version.ts';
import { pinningHostPaths, withoutReadData } from '#model/host-access.ts';
import { overlaps } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { PlacementRequest } from '../scheduling/types.ts';
import { defineRecord } from './descriptors.ts';
import { taskNamed } from './task-named.ts';
import type { Change, ClusterState } from './types.ts';

// A pin keeps a slot on the machine whose host paths hold its data. Pins are stored by task name and outlive the task.

const MAX_PATHS = 64;
/** First records version in which a path that is only read pins too. */
const READ_PINS_VERSION = 15;

/** By `NAME.SLOT`. */
export const hostPins = defineRecord({
  prefix: 'host-pin',
  restorable: true,
  schema: Closed({
    task: Str(63),
    node: NodeIdSchema,
    paths: Type.Array(Str(4096), { maxItems: MAX_PATHS }),
    index: Whole(),
    /** Of the task. Since version 11. */
    stack: Type.Optional(Str(63)),
  }),
});

/** An explicit `onNodeLoss: reschedule` declares the paths to be shared storage. */
export function pinningPaths(spec: TaskSpec): string[] {
  if (spec.onNodeLoss !== 'wait' || spec.mode === 'global' || isInTestStack(spec)) return [];
  // A job's attempts go to any machine that has its input.
  return pinningHostPaths(spec.job === undefined ? spec : withoutReadData(spec));
}

export function recordPin(change: Change, spec: TaskSpec, slot: number, node: NodeId): void {
  const pinning = logHasReached(change.state, READ_PINS_VERSION) ? spec : { ...spec, ...withoutReadData(spec) };
  pinPaths(change, { task: spec.name, slot, node }, pinningPaths(pinning));
}

export function pinPaths(
  change: Change,
  { task, slot, node }: { readonly task: string; readonly slot: number; readonly node: NodeId },
  written: readonly string[],
): void {
  const id = `${task}.${slot}`;
  const before = hostPins.get(change.state, id);
  if (written.length === 0) return;
  // Earlier paths stay, since a rollback may return to them.
  const paths = [...new Set([...written, ...(before?.node === node ? before.paths : [])])].slice(0, MAX_PATHS);
  const stack = logHasReached(change.state, 11) ? taskNamed(change.state, task)?.spec.stack : undefined;
  hostPins.put(change, id, { task, node, paths, index: change.index, ...(stack !== undefined && { stack }) });
  const all = hostPins.all(change.state);
  if (all.size <= LIMITS.dataSets) return;
  const [oldest] = [...all]
    .filter(([, pin]) => !change.state.taskNames.has(pin.task))
    .sort(([a, x], [b, y]) => x.index - y.index || (a < b ? -1 : 1));
  if (oldest !== undefined) hostPins.delete(change, oldest[0]);
}

/** The machines on which the replicas of a task have written any of its paths. */
export function pinnedMachines(state: ClusterState, spec: TaskSpec): NodeId[] {
  const written = pinningPaths(spec);
  return Array.from({ length: written.length === 0 ? 0 : spec.replicas }).flatMap((_, slot) => {
    const pin = hostPins.get(state, `${spec.name}.${slot}`);
    const applies = pin?.paths.some((path) => written.some((one) => overlaps(one, path)));
    return pin && applies && state.peers.has(pin.node) ? pin.node : [];
  });
}

export function dropPins(change: Change, task: string): void {
  const ids = [...hostPins.all(change.state)].filter(([, pin]) => pin.task === task).map(([id]) => id);
  for (const id of ids.sort()) hostPins.delete(change, id);
}

const movedTo = ({ target }: PlacementRequest) => (target?.keepsPin ? undefined : target?.to);

/** Restricts a placement request to the pinned machine and the target of an operator's move. */
function withHostPin(state: ClusterState, request: PlacementRequest, moveTo = movedTo(request)): PlacementRequest {
  if (request.spec.binds === undefined) return request;
  const pin = hostPins.get(state, `${request.spec.name}.${request.slot}`);
  const path = pinningPaths(request.spec).find((one) => pin?.paths.includes(one));
  const peer = pin && state.peers.get(pin.node);
  if (peer === undefined || path === undefined) return request;
  return {
    ...request,
    pin: { nodes: moveTo ? [peer.nodeId, moveTo] : [peer.nodeId], data: `${path} on ${peer.name}` },
  };
}

/** Members of a group follow the move of its owner. */
export function withHostPins(state: ClusterState, requests: readonly PlacementRequest[]): readonly PlacementRequest[] {
  if (hostPins.all(state).size === 0) return requests;
  const moves = new Map(requests.map((request) => [request.spec.name, movedTo(request)]));
  return requests.map((request) => withHostPin(state, request, moves.get(request.spec.group ?? '')));
}
