import { canGetImage, platformFilter } from './image-filters.ts';
import { type Constraint, matchesConstraint, parseConstraint } from '#model/constraint.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { ANY_IMAGE, normalizeImage } from '#model/image-reference.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import type { Candidate, Filter, Machine, PlacementRequest, Prepared } from './types.ts';
import { missingDevices, neededDevices } from '#model/devices.ts';
import { replicaLimitPerNode } from '#model/task-stack.ts';
import { takesHostPort } from '#model/task-network.ts';
import { reserved } from '#model/reservations.ts';
import { requiredGrants } from '#model/host-access.ts';
import { HOST_FILTERS } from './host-filters.ts';
import { REPLICATION_FILTERS } from './replication-filters.ts';
import { withReserved } from '#model/needs.ts';
import { roomFilter } from './room.ts';
import { createFaultFilter } from './fault-filter.ts';

// The scheduler's filters: the conditions that a machine must meet to run a slot (one instance of a task), applied in
// the order of FILTERS, as in swarmkit. A filter's texts are built only to explain a failed placement.

/** As kept in `used.hostPorts`: `8080/tcp`. */
export const hostPortKey = (port: { readonly host: number; readonly protocol: string }): string =>
  `${port.host}/${port.protocol}`;

export function prepare(request: PlacementRequest): Prepared {
  const { spec } = request;
  const parsed = spec.constraints.map(parseConstraint);
  const bad = parsed.find((p) => !p.ok);
  return {
    request,
    spec,
    constraints: parsed.flatMap((p) => (p.ok ? [p.constraint] : [])),
    badConstraint: bad?.ok === false ? bad.error : undefined,
    image: spec.image === '' ? '' : normalizeImage(spec.image),
    grants: requiredGrants(spec),
    need: withReserved(spec, request.measured),
    hostPorts: spec.ports.filter(takesHostPort).map(hostPortKey),
  };
}

/** `elsewhere`: images on machines that are not candidates, from which they can be fetched. */
export function prepareMachines(candidates: readonly Candidate[], elsewhere: readonly string[]): readonly Machine[] {
  const inReach = new Set(elsewhere.map(normalizeImage));
  const machines = candidates.map((candidate) => ({
    candidate,
    images: new Set(candidate.images.map((one) => (one === ANY_IMAGE ? one : normalizeImage(one)))),
    inReach,
  }));
  for (const { images } of machines) for (const one of images) if (one !== ANY_IMAGE) inReach.add(one);
  return machines;
}

const plural = (n: number, one: string): string => `${number(n)} ${one}${n === 1 ? '' : 's'}`;
const number = (n: number): string => String(Math.round(n * 100) / 100);
const free = (total: number, used: number): number => Math.max(0, total - used);
/** Sums of shares such as 0.1 are not exact. */
const EPSILON = 1e-9;
const verb = (one: boolean, singular: string, other: string): string => (one ? singular : other);

const failing = (slot: Prepared, candidate: Candidate): Constraint | undefined =>
  slot.constraints.find((x) => !matchesConstraint(x, candidate));
const takenPorts = (slot: Prepared, candidate: Candidate): string[] =>
  slot.hostPorts.filter((p) => candidate.used.hostPorts.has(p));

const avoid: Filter = {
  name: 'avoid',
  passes: (slot, { candidate }) => !slot.request.avoid.has(candidate.id),
  reason: (slot, { candidate }) => slot.request.avoid.get(candidate.id) ?? 'not to be used',
  summary: () => 'tried to run it and failed',
};

export const isTarget = ({ target }: PlacementRequest, node: NodeId): boolean =>
  target === undefined || (target.to === null ? node !== target.from : node === target.to);

const target: Filter = {
  name: 'target',
  passes: (slot, { candidate }) => slot.request.target?.must !== true || isTarget(slot.request, candidate.id),
  reason: (slot) =>
    slot.request.target?.to === null ? 'is what it is moved away from' : 'is not the target of the move',
  summary: (_slot, one) => `${verb(one, 'is', 'are')} not the target of the move`,
};

const constraint: Filter = {
  name: 'constraint',
  passes: (slot, { candidate }) => slot.badConstraint === undefined && failing(slot, candidate) === undefined,
  reason: (slot, { candidate }) => slot.badConstraint ?? `does not match ${failing(slot, candidate)?.text ?? ''}`,
  summary: (slot, one) =>
    slot.badConstraint ?? `${verb(one, 'does', 'do')} not match ${slot.constraints.map((x) => x.text).join(', ')}`,
};

/** Compose adds this task by itself, so its user never chose its runtime. */
const ownerHint = ({ stack, service, runtime }: TaskSpec): string =>
  runtime === 'process' && stack !== undefined && service === undefined
    ? ' (shared volumes need it: start the peer with --runtime both)'
    : '';

const runtime: Filter = {
  name: 'runtime',
  passes: (slot, { candidate }) => candidate.runtimes.includes(slot.spec.runtime),
  reason: (slot) => `has no ${slot.spec.runtime} runtime${ownerHint(slot.spec)}`,
  summary: (slot, one) => `${verb(one, 'has', 'have')} no ${slot.spec.runtime} runtime${ownerHint(slot.spec)}`,
};

/** Whether the machine can stop a replica of this task when its lease ends. */
export const canFence = (machine: Pick<Candidate, 'canFence' | 'canFenceProcesses'>, spec: TaskSpec): boolean =>
  machine.canFence || (spec.runtime === 'process' && machine.canFenceProcesses === true);

const fence: Filter = {
  name: 'fence',
  passes: ({ spec }, { candidate }) => !isExclusive(spec) || canFence(candidate, spec),
  reason: () => 'cannot guarantee to stop a replica in time (its self-test failed), which onPartition: stop needs',
  summary: (_slot, one) => `${verb(one, 'has', 'have')} failed the self-test that onPartition: stop needs`,
};

const image: Filter = {
  name: 'image',
  passes: (slot, machine) => slot.spec.runtime !== 'docker' || canGetImage(slot, machine),
  reason: (slot) => `has no image ${slot.spec.image}, and no other machine has it`,
  summary: (slot, one) =>
    `${verb(one, 'lacks', 'lack')} the image ${slot.spec.image}, which no machine has (docker load it on any one)`,
};

const cpu: Filter = {
  name: 'cpu',
  passes: (slot, { candidate }) =>
    reserved(slot.spec).cpus <= EPSILON || candidate.used.cpus + reserved(slot.spec).cpus <= candidate.cpus + EPSILON,
  reason: (slot, { candidate }) =>
    `needs ${plural(reserved(slot.spec).cpus, 'core')}, ${number(free(candidate.cpus, candidate.used.cpus))} free`,
  summary: (slot, one) => `${verb(one, 'lacks', 'lack')} cores (${number(reserved(slot.spec).cpus)} wanted)`,
};

const memory: Filter = {
  name: 'memory',
  passes: (slot, { candidate }) =>
    reserved(slot.spec).memoryBytes === 0 ||
    candidate.used.memoryBytes + reserved(slot.spec).memoryBytes <= candidate.memoryBytes,
  reason: (slot, { candidate }) =>
    `needs ${formatBytes(reserved(slot.spec).memoryBytes)} of memory, ${formatBytes(free(candidate.memoryBytes, candidate.used.memoryBytes))} free`,
  summary: (slot, one) =>
    `${verb(one, 'lacks', 'lack')} memory (${formatBytes(reserved(slot.spec).memoryBytes)} wanted)`,
};

const gpusWanted = ({ spec }: Prepared, candidate: Candidate): number =>
  Math.max(spec.gpus, spec.allGpus ? candidate.gpus : 0);

const gpu: Filter = {
  name: 'gpu',
  passes: (slot, { candidate }) =>
    slot.spec.gpus === 0 || candidate.used.gpus + gpusWanted(slot, candidate) <= candidate.gpus,
  reason: (slot, { candidate }) =>
    `needs ${plural(gpusWanted(slot, candidate), 'GPU')}, ${free(candidate.gpus, candidate.used.gpus)} free`,
  summary: (slot, one) => `${verb(one, 'lacks', 'lack')} GPUs (${slot.spec.allGpus ? 'all' : slot.spec.gpus} wanted)`,
};

const device: Filter = {
  name: 'device',
  passes: ({ spec }, { candidate }) => missingDevices(neededDevices(spec), candidate.devices).length === 0,
  reason: ({ spec }, { candidate }) =>
    `does not offer ${missingDevices(neededDevices(spec), candidate.devices).join(', ')}`,
  summary: (slot, one) => `${verb(one, 'lacks', 'lack')} a device (${neededDevices(slot.spec).join(', ')} wanted)`,
};

const hostPort: Filter = {
  name: 'host port',
  passes: (slot, { candidate }) => slot.hostPorts.length === 0 || takenPorts(slot, candidate).length === 0,
  reason: (slot, { candidate }) => `its port ${takenPorts(slot, candidate).join(', ')} is taken`,
  summary: (slot, one) => `${verb(one, 'has', 'have')} the port ${slot.hostPorts.join(' or ')} taken`,
  cause: (slot, { candidate }) => ({ kind: 'port-in-use', ports: takenPorts(slot, candidate) }),
};

const site: Filter = {
  name: 'site',
  passes: (slot, { candidate }) => slot.request.whyBarred?.(candidate.id) === undefined,
  reason: (slot, { candidate }) => slot.request.whyBarred?.(candidate.id) ?? '',
  summary: (_slot, one) => `${verb(one, 'does', 'do')} not publish its ports (publishOn adds machines)`,
};

const replicaLimit: Filter = {
  name: 'replicas per machine',
  passes: (slot, { candidate }) =>
    (candidate.replicasOf.get(slot.request.taskId) ?? 0) < replicaLimitPerNode(slot.spec),
  reason: (slot) => `has its ${plural(replicaLimitPerNode(slot.spec), 'replica')} already`,
  summary: (slot, one) => `${verb(one, 'has', 'have')} ${plural(replicaLimitPerNode(slot.spec), 'replica')} already`,
};

const SUITS = [constraint, site, runtime, fence, ...HOST_FILTERS, ...REPLICATION_FILTERS, platformFilter];
export const FAULT_RULE = createFaultFilter([...SUITS, device]);

export const FILTERS: readonly Filter[] = [
  avoid,
  target,
  ...SUITS,
  FAULT_RULE.filter,
  image,
  cpu,
  memory,
  gpu,
  device,
  hostPort,
  replicaLimit,
  roomFilter,
];
