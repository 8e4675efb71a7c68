import { excludedFrom } from '#core/backup/exclusions.ts';
import { placeElsewhere } from '#core/master/what-if.ts';
import { tieOf } from '#core/state/folder-sets.ts';
import { groupOwner } from '#core/state/groups.ts';
import { peerName } from '#core/state/peer-name.ts';
import { dataSetOf } from '#model/backups.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import type { NodeId } from '#model/ids.ts';
import { checker, Null } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { Readings, type Slowness } from '#model/slowness.ts';
import { resourceIssues } from '#model/task-resources.ts';
import { isThere, whatIfView } from '#services/api/task-data.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import { shortage, tasksOn } from '#features/compute/jobs/core.ts';
import type { FeatureContext } from '#features/context.ts';
import { judge } from '../core.ts';
import type { Limit, Machine, Situation } from '../core/situation.ts';
import { METHOD_READINGS, READ_MS } from './method.ts';

const MAX_REPLICAS = 8;
const ASK_MS = READ_MS + 300;
const Answer = checker(Null(Readings));

type Driver = FeatureContext['driver'];

interface Placed {
  readonly slot: number;
  readonly node: NodeId;
}

const placesOf = ({ slots }: TaskRecord): Placed[] =>
  slots.flatMap(({ slot, state }) => (state.kind === 'assigned' ? { slot, node: state.node } : []));

/** Whether `task-org update` would accept it. */
function maySet({ peer }: Driver, task: TaskRecord, limit: Limit, value: number): boolean {
  const { cpuset: _, ...unpinned } = task.spec;
  const spec = { ...(limit === 'cpus' ? unpinned : task.spec), [limit]: value };
  const places = placesOf(task);
  const fitsOn = ({ node, slot }: Placed): boolean => {
    const capacity = peer.facts().get(node)?.resources;
    const siblings = places.filter((one) => one.node === node && one.slot !== slot).map(() => spec);
    const others = tasksOn(peer.state(), node, task.id).map((one) => one.spec);
    return capacity !== undefined && shortage(capacity, [...others, ...siblings], spec) === undefined;
  };
  return !task.rollout && resourceIssues(spec).length === 0 && places.every(fitsOn);
}

function situationOf(ctx: FeatureContext, task: TaskRecord, { slot, node }: Placed, readings?: Readings): Situation {
  const { driver } = ctx;
  const { peer } = driver;
  const state = peer.state();
  const owner = groupOwner(state, task.spec) ?? task;
  const excluded = excludedFrom({ state, facts: peer.facts() }, dataSetOf(owner.spec.name, slot));
  const machineOf = (id: NodeId): Machine => {
    const { load, resources } = peer.facts().get(id) ?? {};
    return {
      id,
      name: peerName(state, id),
      cpuPercent: 100 * (load?.cpuUsage ?? 0),
      memoryPercent: (100 * (load?.memoryUsedBytes ?? 0)) / (resources?.memoryBytes || 1),
      mayHoldCopy: isThere(peer)(id) && state.peers.get(id)?.availability === 'active' && !excluded.includes(id),
    };
  };
  const { name, backup, replication } = owner.spec;
  const record = owner.slots[slot];
  return {
    spec: task.spec,
    owner: { name, backupEveryMs: backup?.everyMs, isReplicated: replication !== undefined },
    slot,
    machine: machineOf(node),
    others: [...state.peers.values()].flatMap(({ nodeId, witness }) =>
      witness || nodeId === node ? [] : machineOf(nodeId),
    ),
    readings,
    history: task.decisions.filter((one) => one.slot === slot && one.node === node),
    now: ctx.clock.wall(),
    mayMoveTo: (to) =>
      record !== undefined &&
      isThere(peer)(node) &&
      tieOf(state, task, () => true) === undefined &&
      placeElsewhere(whatIfView(driver), owner, record, to).ok,
    maySet: (limit, value) => maySet(driver, task, limit, value),
  };
}

/** Asks the machines of a task's replicas, all at once. `answerHere` answers for this machine. */
export async function askSlowness(
  ctx: FeatureContext,
  answerHere: (payload: Uint8Array) => Promise<Uint8Array>,
  task: TaskRecord,
): Promise<{ slowness?: Slowness }> {
  const { peer } = ctx.driver;
  const places = task.desired === 'running' ? placesOf(task) : [];
  const read = async ({ slot, node }: Placed): Promise<Readings | null | undefined> => {
    const payload = encodeCbor({ taskId: task.id, slot });
    if (node === peer.self) return readMessage(await answerHere(payload), Answer, METHOD_READINGS);
    if (!isThere(peer)(node)) return undefined;
    return await tryAsk(ctx.transport, node, METHOD_READINGS, Answer, { payload, timeoutMs: ASK_MS });
  };
  const judgeOne = async (place: Placed): Promise<Slowness[]> => {
    const readings = await read(place).catch(() => undefined);
    return readings === null ? [] : [judge(situationOf(ctx, task, place, readings))];
  };
  const judged = (await Promise.all(places.slice(0, MAX_REPLICAS).map(judgeOne))).flat();
  if (judged.length === 0) return {};
  const gaps = new Set(judged.flatMap(({ unmeasured }) => unmeasured.map(({ explanation }) => explanation)));
  if (places.length > MAX_REPLICAS) gaps.add(`all but its first ${MAX_REPLICAS} replicas`);
  const unmeasured = [...gaps].map((explanation) => ({ explanation }));
  return { slowness: { findings: judged.flatMap(({ findings }) => findings), unmeasured } };
}
