import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { Closed, Labels } from '#model/record-schemas.ts';
import { DEFAULT_NETWORK, isOnEveryMachine, networkIssues, networkMode, networksOf } from '#model/task-network.ts';
import { NetworkName, type TaskSpec } from '#model/task-spec.ts';
import { ENCRYPTION_VERSION, Endpoint, NetworkConfig, Relayed } from '../model.ts';
import { contains, machineCapacity, nextFree, rangeProblem, vipCapacity } from './addresses.ts';
import { fixedAddressConflict, fixedAddressesOf } from './fixed-addresses.ts';
import {
  AUTOMATIC_ID,
  CHOSEN_ID,
  CONFIG_ID,
  configOf,
  configs,
  isRangeAutomatic,
  machines,
  networks,
  relayed,
  vips,
} from './records.ts';
import { changeWithheld, withheld } from './withheld.ts';
import { termsOf } from '#core/lease/terms.ts';

export const BUILT_IN_NETWORKS: readonly string[] = [DEFAULT_NETWORK, 'host', 'none'];
const MAX_CREATED_NETWORKS = 1000;
/** A shorter lease leaves no whole second of lifetime for the address. */
const MIN_FLOATING_LEASE_MS = 3000;
const DOMAIN_LABEL = /^[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?$/;
const ENLARGE = 'choose a larger one with task-org network configure --range';

const needsVip = (spec: TaskSpec | undefined): boolean => spec !== undefined && networkMode(spec) === 'bridge';

/** The search starts at the log index, so a freed VIP is not reused while DNS answers for it may be cached. */
function assignVips(change: Change, tasks: Iterable<TaskId>): void {
  const { state } = change;
  const { range } = configOf(state);
  if (range === undefined) return;
  const missing: TaskId[] = [];
  for (const id of tasks) {
    if (!needsVip(state.tasks.get(id)?.spec)) vips.delete(change, id);
    else if (vips.get(state, id) === undefined) missing.push(id);
  }
  if (missing.length === 0) return;
  const taken = new Set(Array.from(vips.all(state).values(), ({ index }) => index));
  let index: number | undefined = change.index;
  for (const id of missing.sort()) {
    index = nextFree(index, vipCapacity(range), (i) => taken.has(i));
    if (index === undefined) return;
    taken.add(index);
    vips.put(change, id, { index });
  }
}

export const isRangeInUse = (state: ClusterState): boolean =>
  machines.all(state).size > 0 &&
  [...state.tasks.values()].some(
    ({ spec, slots }) => needsVip(spec) && slots.some((slot) => slot.state.kind === 'assigned'),
  );

function rangeConflict(state: ClusterState, range: string): string | undefined {
  const tasks = [...state.tasks.values()].filter(({ spec }) => needsVip(spec));
  const members = [...machines.all(state).values()];
  if (members.some(({ address }) => contains(range, address))) return `${range} overlaps the machines' own network`;
  const owner = findTask(state, (spec) => fixedAddressesOf(spec).some(({ address }) => contains(range, address)));
  if (owner !== undefined) return `${range} contains a fixed address of task ${owner}`;
  if (tasks.length > vipCapacity(range) || members.some(({ index }) => index >= machineCapacity(range)))
    return `${range} is too small: it holds ${machineCapacity(range)} machines and ${vipCapacity(range)} tasks`;
  if (isRangeInUse(state)) return 'it cannot change while containers run; stop their tasks first';
  return undefined;
}

export const configure = defineCommand({
  name: 'network.configure',
  schema: Closed({ values: NetworkConfig, overwrite: Type.Boolean(), isAutomatic: Type.Optional(Type.Literal(true)) }),
  apply: (change, { values, overwrite, isAutomatic }) => {
    const { state } = change;
    const before = configOf(state);
    if (isAutomatic && overwrite && !isRangeAutomatic(state)) return refused('stale', 'the range was set meanwhile');
    const after = overwrite ? { ...before, ...values } : { ...values, ...before };
    if (after.domain?.split('.').some((label) => !DOMAIN_LABEL.test(label)))
      return refused('refused', `domain: expected a lower-case name such as lab.internal, found '${after.domain}'`);
    const range = after.range === before.range ? undefined : after.range;
    const problem = range === undefined ? undefined : (rangeProblem(range) ?? rangeConflict(state, range));
    if (problem !== undefined) return refused('refused', `range: ${problem}`);
    configs.put(change, CONFIG_ID, after);
    if (isAutomatic && range !== undefined) configs.put(change, AUTOMATIC_ID, { range });
    else if (!isAutomatic && overwrite && values.range !== undefined) configs.delete(change, AUTOMATIC_ID);
    if (overwrite && values.transport !== undefined && logHasReached(state, ENCRYPTION_VERSION))
      configs.put(change, CHOSEN_ID, { transport: values.transport });
    if (range !== undefined) {
      const tasks = [...state.tasks.keys()].sort();
      for (const id of tasks) vips.delete(change, id);
      assignVips(change, tasks);
    }
    if (overwrite)
      addEvent(change, 'network.configured', 'network', `network ${Object.keys(values).sort().join(', ')} set`);
    return OK;
  },
});

/** A machine announces its endpoint. The first time, it is given a subnet. */
export const registerMachine = defineCommand({
  name: 'network.register',
  schema: Endpoint,
  apply: (change, endpoint) => {
    const { state, by } = change;
    const { range } = configOf(state);
    if (range === undefined || !state.peers.has(by)) return refused('stale', 'the machine has not joined yet');
    const taken = new Set(Array.from(machines.all(state).values(), ({ index }) => index));
    const index = machines.get(state, by)?.index ?? nextFree(0, machineCapacity(range), (i) => taken.has(i));
    if (index === undefined) return refused('limit', `the range ${range} has no subnet left; ${ENLARGE}`);
    machines.put(change, by, { ...endpoint, index });
    return OK;
  },
});

export const publishRelayed = defineCommand({
  name: 'network.relayed',
  schema: Relayed,
  apply: (change, { endpoints }) => {
    if (!change.state.peers.has(change.by)) return refused('stale', 'the machine is not a member');
    if (endpoints.length === 0) relayed.delete(change, change.by);
    else relayed.put(change, change.by, { endpoints });
    return OK;
  },
});

/** The alphabetically first match, so that every peer words a refusal alike. */
function findTask(state: ClusterState, matches: (spec: TaskSpec, id: TaskId) => boolean): string | undefined {
  return [...state.tasks.values()]
    .filter(({ spec, id }) => matches(spec, id))
    .map(({ spec }) => spec.name)
    .sort()[0];
}

/** Whether it is built in, was created, or is named by a task. */
export const hasNetwork = (state: ClusterState, name: string): boolean =>
  BUILT_IN_NETWORKS.includes(name) ||
  networks.get(state, name) !== undefined ||
  findTask(state, (spec) => networksOf(spec).some((network) => network.name === name)) !== undefined;

export const createNetwork = defineCommand({
  name: 'network.create',
  schema: Closed({ name: NetworkName, labels: Labels }),
  apply: (change, { name, labels }) => {
    if (BUILT_IN_NETWORKS.includes(name) || networks.get(change.state, name))
      return refused('already_exists', `the network ${name} exists already`);
    if (networks.all(change.state).size >= MAX_CREATED_NETWORKS)
      return refused('limit', `the cluster has ${MAX_CREATED_NETWORKS} networks; remove one first`);
    networks.put(change, name, { labels });
    addEvent(change, 'network.created', name, `network ${name} created`);
    return OK;
  },
});

export const removeNetwork = defineCommand({
  name: 'network.remove',
  schema: Closed({ name: NetworkName }),
  apply: (change, { name }) => {
    if (BUILT_IN_NETWORKS.includes(name)) return refused('refused', `${name} is built in and cannot be removed`);
    const user = findTask(change.state, (spec) => networksOf(spec).some((network) => network.name === name));
    if (user !== undefined) return refused('refused', `task ${user} uses the network ${name}; remove the task first`);
    if (!networks.get(change.state, name)) return refused('not_found', `no network ${name}`);
    networks.delete(change, name);
    addEvent(change, 'network.removed', name, `network ${name} removed`);
    return OK;
  },
});

type Port = TaskSpec['ports'][number];

/** Two ordinary host ports never collide: the scheduler keeps their tasks apart. */
export const portsCollide = (a: Port, b: Port): boolean =>
  a.host === b.host &&
  a.protocol === b.protocol &&
  (isOnEveryMachine(a) || isOnEveryMachine(b)) &&
  (a.hostIp === b.hostIp || coversAllAddresses(a) || coversAllAddresses(b));

const coversAllAddresses = ({ hostIp = '0.0.0.0' }: Port): boolean => hostIp === '0.0.0.0' || hostIp === '::';

function checkTask(state: ClusterState, id: TaskId, spec: TaskSpec): Refusal | undefined {
  const [issue] = networkIssues(spec);
  if (issue !== undefined) return refused('refused', `${issue.path}: ${issue.message}`);
  const findOther = (matches: (other: TaskSpec) => boolean) =>
    findTask(state, (other, otherId) => otherId !== id && matches(other));
  for (const port of spec.ports.filter(({ host }) => host !== 0)) {
    const owner = findOther(({ ports }) => ports.some((other) => portsCollide(port, other)));
    if (owner === undefined) continue;
    const { stack } = taskNamed(state, owner)?.spec ?? {};
    const handover =
      stack && spec.stack && stack !== spec.stack
        ? `, or have stack ${stack} give it up. To swap ports, first move one stack to a free port`
        : '';
    return refused(
      'refused',
      `port ${port.host}/${port.protocol} is taken by task ${owner}; choose another${handover}`,
    );
  }
  const { range } = configOf(state);
  const { address } = spec;
  if (address !== undefined) {
    if (termsOf(state.cluster).leaseMs < MIN_FLOATING_LEASE_MS)
      return refused(
        'refused',
        `address: needs a cluster whose lease is at least ${MIN_FLOATING_LEASE_MS / 1000} s; use an ingress port`,
      );
    const owner = findOther((other) => other.address === address);
    if (owner !== undefined) return refused('refused', `address ${address} is taken by task ${owner}; choose another`);
    if ([...machines.all(state).values()].some((one) => one.address === address) || (range && contains(range, address)))
      return refused(
        'refused',
        `address ${address} belongs to a machine or to the service network; choose a free LAN address`,
      );
  }
  const { macAddress } = spec;
  const sameMac = macAddress && findOther((other) => other.macAddress === macAddress);
  if (sameMac) return refused('refused', `MAC address ${macAddress} is taken by task ${sameMac}; choose another`);
  const conflict = fixedAddressConflict(state, id, spec);
  if (conflict !== undefined) return refused('refused', conflict);
  if (range && needsVip(spec) && !vips.get(state, id) && vips.all(state).size >= vipCapacity(range))
    return refused('limit', `the range ${range} has no address left for a task; ${ENLARGE}`);
  return undefined;
}

export const networkCore: FeatureCore = {
  records: [configs, machines, vips, networks, withheld, relayed],
  commands: [configure, registerMachine, createNetwork, removeNetwork, changeWithheld, publishRelayed],
  afterApply: {
    since: 8,
    checkTask,
    run: (change) => {
      assignVips(change, change.tasks);
      if (!change.peersChanged) return;
      for (const records of [machines, relayed])
        for (const id of [...records.all(change.state).keys()].sort())
          if (!change.state.peers.has(id as NodeId)) records.delete(change, id);
    },
  },
};
