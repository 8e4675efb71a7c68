import { dataSetOf } from '#model/backups.ts';
import { standbyPercent } from '#model/facts.ts';
import { pinnedBeside } from './host-filters.ts';
import { needsEmulation, wantedImage } from './image-filters.ts';
import type { NodeId } from '#model/ids.ts';
import { DELAY_FAULTS } from '#model/machine-faults.ts';
import { FAULT_RULE, FILTERS, hostPortKey, isTarget, prepare, prepareMachines } from './filters.ts';
import type {
  Candidate,
  Evictable,
  Filter,
  Machine,
  Placement,
  PlacementRequest,
  Prepared,
  Rejection,
} from './types.ts';
import { cheapestEvictions } from './victims.ts';
import { reservedGpus } from '#model/devices.ts';
import { takesHostPort } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { reserved } from '#model/reservations.ts';
import { addNeeds, NO_NEED } from '#model/needs.ts';
import { formatBytes } from '#model/human-units.ts';
import { ownMounts } from '#model/task-mounts.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { NOMINAL_CORES, neededOn, roomLeftOn, roomOf } from './room.ts';

// Chooses a machine for each slot (one instance of a task): filters, then scores, as in swarmkit's scheduler
// (moby/swarmkit, manager/scheduler). A slot that fits nowhere gets a reason per machine. `compareScore` ranks them.

export interface PlaceOptions {
  /** Images on reachable machines that are not candidates, from which they can be fetched. */
  readonly imagesElsewhere?: readonly string[];
  /** For requests with `mayEvict`. The first that evicts ends the batch: those after it get no answer. */
  readonly evictableOn?: ((node: NodeId) => readonly Evictable[]) | undefined;
  /** By `TASK.SLOT`: slots of this or a later batch that can go to one machine only. Others leave them their memory if they can. */
  readonly awaited?: ReadonlyMap<string, { readonly node: NodeId; readonly memoryBytes: number }>;
}

/**
 * Places each slot on one of the machines, highest priority first and otherwise in the order given; the answers are in the
 * order of decision. Changes only `used` and `replicasOf` of the candidates, so that each slot sees those before it.
 */
export function place(
  requests: readonly PlacementRequest[],
  candidates: readonly Candidate[],
  options: PlaceOptions = {},
): Placement[] {
  const machines = prepareMachines(candidates, options.imagesElsewhere ?? []);
  const byPriority = [...requests].sort((a, b) => b.spec.priority - a.spec.priority);
  const units = Map.groupBy(byPriority, (request) => request.group?.id ?? request);
  const prepareNow = (request: PlacementRequest): Prepared => pinnedBeside(prepare(request), machines);
  const { evictableOn, awaited } = options;
  const decided: Placement[] = [];
  function countAwaited(slot: string, sign: 1 | -1): void {
    const { node, memoryBytes = 0 } = awaited?.get(slot) ?? {};
    const machine = node && machines.find(({ candidate }) => candidate.id === node);
    if (machine) machine.awaitedBytes = (machine.awaitedBytes ?? 0) + sign * memoryBytes;
  }
  for (const slot of awaited?.keys() ?? []) countAwaited(slot, 1);
  for (const unit of units.values()) {
    if (awaited?.size) for (const { taskId, slot } of unit) countAwaited(`${taskId}.${slot}`, -1);
    const members = unit.map(prepareNow);
    const placements = placeUnit(members, machines);
    const needsRoom = !placements[0]?.ok && unit[0]?.mayEvict && evictableOn !== undefined;
    const evicting = needsRoom ? placeByEviction(members, machines, evictableOn) : undefined;
    decided.push(...(evicting ?? placements));
    if (evicting !== undefined) break;
  }
  return decided;
}

function placeUnit(members: readonly Prepared[], machines: readonly Machine[]): Placement[] {
  const first = members[0] as Prepared;
  return first.request.group === undefined ? [placeOne(first, machines, FILTERS)] : placeGroup(members, machines);
}

/** Puts all members on one machine. Among equally cheap evictions the usual scores decide. */
function placeByEviction(
  members: readonly Prepared[],
  machines: readonly Machine[],
  evictableOn: (node: NodeId) => readonly Evictable[],
): Placement[] | undefined {
  const leader = members[0] as Prepared;
  const evictions = cheapestEvictions(
    machines,
    ({ candidate }) => evictableOn(candidate.id).filter((one) => one.priority < leader.spec.priority),
    (machine) =>
      members.length === 1
        ? FILTERS.every((filter) => filter.passes(leader, machine))
        : placeUnit(members, [scratchCopy(machine)])[0]?.ok === true,
  );
  const emptied = evictions.map(({ machine }) => scratchCopy(machine));
  const [first, ...rest] = placeUnit(members, emptied);
  if (!first?.ok) return undefined;
  const isChosen = ({ candidate }: Machine): boolean => candidate.id === first.node;
  for (const { request } of members) reserve((machines.find(isChosen) as Machine).candidate, request);
  const victims = evictions.find(({ machine }) => isChosen(machine))?.victims.flatMap(({ slots }) => slots) ?? [];
  return [{ ...first, victims, evidence: [`0 of ${machines.length} machines fit`] }, ...rest];
}

const scratchCopy = ({ candidate, ...rest }: Machine): Machine => ({
  ...rest,
  candidate: {
    ...candidate,
    used: { ...candidate.used, hostPorts: new Set(candidate.used.hostPorts) },
    replicasOf: new Map(candidate.replicasOf),
  },
});

/** Tries on copies of the machines first, so that a group that does not fit reserves nothing. Greedy, in the order given. */
function placeGroup(group: readonly Prepared[], machines: readonly Machine[]): Placement[] {
  const first = group[0] as Prepared;
  const members = first.request.group?.colocate ? FAULT_RULE.forColocated(group, machines) : group;
  const placeAll = (on: readonly Machine[]): Placement[] =>
    members
      .filter(({ request }) => !on.some(({ candidate }) => candidate.id === request.heldOn))
      .map((member) => placeOne(member, on, FILTERS));
  const whole = { ...first, need: group.reduce((sum, { need }) => addNeeds(sum, need), NO_NEED) };
  const choices: (readonly Machine[])[] = first.request.group?.colocate
    ? machines.toSorted((a, b) => compareScore(scoreOf(whole, a), scoreOf(whole, b))).map((machine) => [machine])
    : [machines];
  const rejections: Rejection[] = [];
  let cause: string | undefined;
  if (members.some(({ request }) => request.isOptional)) {
    const leftOut = new Map(choices.map((on) => [on, placeAll(on.map(scratchCopy)).filter(({ ok }) => !ok).length]));
    const offTarget = (on: readonly Machine[]): number =>
      Number(!on.some(({ candidate }) => isTarget(first.request, candidate.id)));
    choices.sort((a, b) => offTarget(a) - offTarget(b) || (leftOut.get(a) ?? 0) - (leftOut.get(b) ?? 0));
  }
  for (const choice of choices) {
    const failed = placeAll(choice.map(scratchCopy))
      .filter((placement) => !placement.ok)
      .find(({ request }) => !request.isOptional);
    if (failed === undefined) return placeAll(choice);
    cause ??= `${failed.request.spec.name}: ${choices.length > 1 ? failed.rejections[0]?.reason : failed.reason}`;
    rejections.push(...failed.rejections);
  }
  const reason = cause === undefined ? 'no machine is available' : `its group does not fit as a whole (${cause})`;
  return members.map(({ request }) => ({ ok: false, request, reason, rejections }));
}

function placeOne(prepared: Prepared, machines: readonly Machine[], filters: readonly Filter[]): Placement {
  let best: { readonly machine: Machine; readonly score: Score } | undefined;
  let fits = 0;
  for (const machine of machines) {
    if (!filters.every((f) => f.passes(prepared, machine))) continue;
    fits += 1;
    const score = scoreOf(prepared, machine);
    if (best === undefined || compareScore(score, best.score) < 0) best = { machine, score };
  }
  const { request } = prepared;
  if (best === undefined) return explain(prepared, machines, filters);
  const { candidate } = best.machine;
  const evidence = [
    `${fits} of ${machines.length} machines fit`,
    `${candidate.name}: ${describeScore(best.score, request)}`,
  ];
  reserve(candidate, request);
  const lackingBytes = request.measured ? Math.min(prepared.need.memoryBytes, -roomLeftOn(candidate).memoryBytes) : 0;
  const caveat = lackingBytes > 0 ? `; it may lack ${formatBytes(lackingBytes)} of memory there` : '';
  return { ok: true, request, node: candidate.id, reason: reasonFor(fits, best.score) + caveat, evidence };
}

export function reserve(
  { used, replicasOf }: Pick<Candidate, 'used' | 'replicasOf'>,
  { spec, taskId, measured }: Pick<PlacementRequest, 'spec' | 'taskId' | 'measured'>,
): void {
  for (const port of spec.ports) if (takesHostPort(port)) used.hostPorts.add(hostPortKey(port));
  // The room of a test stack counts as free, so that it changes no placement. It ends when its room is needed.
  if (isInTestStack(spec)) return;
  if (measured !== undefined) used.measured = addNeeds(used.measured ?? NO_NEED, measured);
  used.cpus += reserved(spec).cpus;
  used.memoryBytes += reserved(spec).memoryBytes;
  used.gpus += reservedGpus(spec);
  used.replicas += 1;
  for (const key of [taskId, stackKey(spec)]) if (key) replicasOf.set(key, (replicasOf.get(key) ?? 0) + 1);
}

/** The replicated volumes of a stack are counted together, since those on one machine slow down each other's failover. */
const stackKey = ({ stack, replication }: TaskSpec): string | undefined => stack && replication && `/${stack}`;

// ---- scores ----------------------------------------------------------------------------------------------------------

/** Whether the slot's data is ready here, must be restored from local chunks, or must be fetched first. */
type DataScore = 'ready' | 'ahead' | 'held' | 'elsewhere' | 'none';
const DATA_ORDER = { none: 0, ready: 0, ahead: 1, held: 2, elsewhere: 3 } as const;
const DATA_WORDS = {
  none: '',
  ready: ', ran it last: its data is there',
  ahead: ', its data is restored there',
  held: ', holds its newest backup',
  elsewhere: ', its data has to come from others',
} as const;

function dataScore({ data }: PlacementRequest, node: NodeId): DataScore {
  if (data === undefined || (data.ranLast === undefined && data.holders.length === 0)) return 'none';
  if (data.ranLast === node || data.inPlace?.includes(node)) return 'ready';
  if (data.ahead === node) return 'ahead';
  return data.holders.includes(node) ? 'held' : 'elsewhere';
}

/** A task with data should find this much free, after its data has arrived. */
const DISK_HEADROOM_BYTES = 2 ** 30;
/** How many copies of the data remain to be written: the chunks, and the restored files. */
const COPIES_TO_WRITE = { none: 0, held: 1, elsewhere: 2 } as const;

/** False where the data is already in place: a disk that fills up is handled as a machine fault. */
function lacksDiskSpace(request: PlacementRequest, { id, freeDiskBytes }: Candidate): boolean {
  const data = dataScore(request, id);
  const hasData = request.data !== undefined || ownMounts(request.spec).length > 0;
  if (!hasData || freeDiskBytes === undefined || request.inSync !== undefined || data === 'ready' || data === 'ahead')
    return false;
  return freeDiskBytes < DISK_HEADROOM_BYTES + COPIES_TO_WRITE[data] * (request.data?.sizeBytes ?? 0);
}

/** A start would wait for a slow disk. False on the machine that ran the slot last, so that its data stays. */
const hasSlowDisk = (request: PlacementRequest, { id, faults }: Candidate): boolean =>
  faults?.list.some(({ kind }) => kind === DELAY_FAULTS.disk) === true && dataScore(request, id) !== 'ready';

interface Score {
  readonly offTarget: number;
  /** The share of the machine's room by which it would be too small, in steps. */
  readonly lacksMemory: number;
  readonly emulated: number;
  readonly lowDisk: number;
  readonly away: number;
  readonly slowDisk: number;
  readonly lacksCpu: number;
  readonly ofTask: number;
  readonly data: DataScore;
  /** It has an in-sync copy of a replicated volume, so no backup is restored. Only for the explanation. */
  readonly isInSync: boolean;
  readonly leavesFiles: number;
  readonly standbyPercent: number;
  readonly ofStack: number;
  readonly imageMissing: number;
  readonly share: number;
  readonly load: number;
  readonly replicas: number;
  readonly id: string;
}

/** Shares and loads are compared in these steps, so that measurement noise does not decide. */
const SHARE_STEP = 0.05;
const LOAD_STEP = 0.25;

function scoreOf({ request, spec, image, need }: Prepared, { candidate, images, awaitedBytes = 0 }: Machine): Score {
  const [room, needed] = [roomOf(candidate), neededOn(candidate)];
  const data = dataScore(request, candidate.id);
  // A need never outweighs data that is in place, which may be newer than any backup.
  const lackingBytes = data === 'ready' ? 0 : needed.memoryBytes + awaitedBytes + need.memoryBytes - room.memoryBytes;
  const share = Math.max(
    ratio(needed.cpus, candidate.cpus),
    ratio(needed.memoryBytes, candidate.memoryBytes),
    ratio(candidate.used.replicas * NOMINAL_CORES, candidate.cpus),
  );
  return {
    offTarget: isTarget(request, candidate.id) ? 0 : 1,
    lacksMemory: lackingBytes > 0 ? Math.ceil(ratio(lackingBytes, room.memoryBytes) / SHARE_STEP) : 0,
    lacksCpu: data !== 'ready' && needed.cpus + need.cpus > room.cpus + 1e-9 ? 1 : 0,
    emulated: needsEmulation(spec, candidate) ? 1 : 0,
    lowDisk: lacksDiskSpace(request, candidate) ? 1 : 0,
    away: data !== 'ready' && request.isAway?.(candidate.id) ? 1 : 0,
    slowDisk: hasSlowDisk(request, candidate) ? 1 : 0,
    ofTask: candidate.replicasOf.get(request.taskId) ?? 0,
    data,
    isInSync:
      request.inSync !== undefined || (spec.replication !== undefined && data === 'ready' && !!request.data?.inPlace),
    leavesFiles: request.data?.replacedOn === candidate.id ? 0 : 1,
    standbyPercent: candidate.standbys ? standbyPercent(candidate, dataSetOf(spec.name, request.slot)) : 0,
    ofStack: candidate.replicasOf.get(stackKey(spec) ?? '') ?? 0,
    imageMissing: spec.runtime === 'docker' && !images.has(wantedImage({ spec, image }, candidate)) ? 1 : 0,
    share: Math.floor(share / SHARE_STEP + 1e-9),
    load: Math.floor(candidate.load / LOAD_STEP),
    replicas: candidate.used.replicas,
    id: candidate.id,
  };
}

const ratio = (used: number, total: number): number =>
  total > 0 ? used / total : used > 0 ? Number.MAX_SAFE_INTEGER : 0;

function compareScore(a: Score, b: Score): number {
  return (
    a.offTarget - b.offTarget ||
    a.lacksMemory - b.lacksMemory ||
    a.emulated - b.emulated ||
    a.lowDisk - b.lowDisk ||
    a.away - b.away ||
    a.ofTask - b.ofTask ||
    a.slowDisk - b.slowDisk ||
    a.lacksCpu - b.lacksCpu ||
    DATA_ORDER[a.data] - DATA_ORDER[b.data] ||
    a.leavesFiles - b.leavesFiles ||
    b.standbyPercent - a.standbyPercent ||
    a.ofStack - b.ofStack ||
    a.imageMissing - b.imageMissing ||
    a.share - b.share ||
    a.load - b.load ||
    a.replicas - b.replicas ||
    (a.id < b.id ? -1 : a.id > b.id ? 1 : 0)
  );
}

const percent = (steps: number, step: number): string => `${Math.round(steps * step * 100)} %`;

const dataWords = ({ data, isInSync }: Score): string =>
  isInSync ? ', has an in-sync copy of its volumes' : DATA_WORDS[data];

function describeScore(score: Score, { spec }: PlacementRequest): string {
  const present = spec.runtime === 'docker' ? ', image present' : '';
  const image = score.imageMissing === 0 ? present : ', its image has to be fetched';
  return `${score.ofTask} replicas of this task${dataWords(score)}${image}, about ${percent(score.share, SHARE_STEP)} taken, about ${percent(score.load, LOAD_STEP)} load, ${score.replicas} replicas`;
}

function reasonFor(fits: number, score: Score): string {
  const image = score.imageMissing === 0 ? '' : '; its image has to be fetched';
  const data = `${score.data === 'elsewhere' && !score.isInSync ? '' : dataWords(score)}${image}${score.emulated ? '; it runs under emulation' : ''}${score.lowDisk ? '; its disk is nearly full' : ''}${score.slowDisk ? '; its disk is slow' : ''}${score.away ? '; it is at another site' : ''}`;
  if (fits === 1) return `the only machine that fits${data}`;
  return `${score.ofTask > 0 ? 'least crowded' : 'best'} of ${fits} machines that fit${data}`;
}

// ---- explanation -----------------------------------------------------------------------------------------------------

function explain(prepared: Prepared, machines: readonly Machine[], filters: readonly Filter[]): Placement {
  const rejections: Rejection[] = [];
  const counts = new Map<Filter, number>();
  for (const machine of machines) {
    const filter = filters.find((f) => !f.passes(prepared, machine));
    if (filter === undefined) continue;
    counts.set(filter, (counts.get(filter) ?? 0) + 1);
    rejections.push({
      node: machine.candidate.id,
      filter: filter.name,
      reason: `${machine.candidate.name}: ${filter.reason(prepared, machine)}`,
      ...(filter.cause && { cause: filter.cause(prepared, machine) }),
    });
  }
  return { ok: false, request: prepared.request, reason: summarize(prepared, counts, machines.length), rejections };
}

/** '3 of 5 machines lack memory (2 GiB wanted), 2 do not match node.labels.zone==eu'. */
function summarize(prepared: Prepared, counts: ReadonlyMap<Filter, number>, machines: number): string {
  if (machines === 0) return 'no machine is available';
  const parts = [...counts].sort(([, a], [, b]) => b - a);
  return parts
    .map(([filter, n], i) => {
      const who =
        n === machines
          ? n === 1
            ? 'the only machine'
            : `all ${n} machines`
          : i === 0
            ? `${n} of ${machines} machines`
            : String(n);
      return `${who} ${filter.summary(prepared, n === 1)}`;
    })
    .join(', ');
}
