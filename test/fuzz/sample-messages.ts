import type { RaftMessage } from '#core/consensus/types.ts';
import type { LeaseMessage } from '#core/lease/types.ts';
import type { MembershipMessage } from '#core/membership/types.ts';
import type { HostFacts } from '#core/peer/types.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import type { ReplicaFact, NodeFacts } from '#model/facts.ts';
import { incarnation, logIndex, term } from '#model/ids.ts';
import type { CommittedEntries, ControlMessage, FactsMessage } from '#model/message-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { AT, commands, GENERATION, N0, N1, N2, PROVISIONAL, specs, submission, TASK } from './samples.ts';

// One sound message of every kind that peers send to each other.

export const replicaFact: ReplicaFact = {
  taskId: TASK,
  slot: 0,
  generation: GENERATION,
  state: 'running',
  health: 'healthy',
  startedAt: AT,
  exitCode: null,
  restarts: 1,
  error: '',
  handle: 'pid:4711',
  ports: [{ container: 80, host: 8080, protocol: 'tcp' }],
};

export const hostFacts: HostFacts = {
  name: 'node2',
  addresses: ['/ip4/10.0.0.2/tcp/7420'],
  bootProbe: ['10.0.0.2:7421', '[fe80::1]:7421'],
  agentVersion: '0.1.0',
  wireVersion: 1,
  os: 'linux',
  arch: 'x64',
  runtimes: ['docker', 'process'],
  problems: ['no GPU found'],
  canFence: true,
  labels: { zone: 'attic' },
  priority: 0,
  witness: false,
  images: ['nginx:1.27'],
  resources: {
    cpus: 8,
    memoryBytes: 2 ** 34,
    diskBytes: 2 ** 40,
    gpus: [{ name: 'A2000', memoryBytes: 2 ** 33 }],
    devices: ['fpga'],
  },
  load: {
    cpuUsage: 0.25,
    cpuFrequencyMHz: 3200,
    memoryUsedBytes: 2 ** 30,
    diskUsedBytes: 2 ** 39,
    temperatureC: 51.5,
    battery: { percent: 80, charging: true },
    fansRpm: [900],
    gpus: [{ usage: 0.5, memoryUsedBytes: 1, temperatureC: null }],
  },
};

export const nodeFacts: NodeFacts = {
  nodeId: N1,
  incarnation: incarnation(3),
  version: 12,
  ...hostFacts,
  copies: [replicaFact, { ...replicaFact, slot: 1, generation: PROVISIONAL, state: 'backoff', exitCode: 1 }],
};

const { copies: _replicas, ...factsHead } = nodeFacts;

const updates = [
  { id: N1, status: 'alive' as const, incarnation: incarnation(3), accusers: [] },
  { id: N2, status: 'suspect' as const, incarnation: incarnation(2), accusers: [N0, N1] },
  { id: N0, status: 'dead' as const, incarnation: incarnation(1), accusers: [N2] },
];

export function membershipMessages(): MembershipMessage[] {
  return [
    { type: 'ping', seq: 9, incarnation: incarnation(3), updates },
    { type: 'ack', seq: 9, incarnation: incarnation(3), updates: [] },
    { type: 'ping-req', seq: 10, target: N2 },
    { type: 'ping-req-ack', seq: 10, target: N2, agent: false, boot: true },
    { type: 'updates', updates },
    { type: 'push-pull', reply: true, updates },
  ];
}

const entries = (): CommittedEntries['entries'] => [
  { index: logIndex(8), term: term(2), payload: { kind: 'noop' } },
  {
    index: logIndex(9),
    term: term(2),
    payload: { kind: 'command', bytes: encodeCommand(commands()[12] as Command) },
  },
  {
    index: logIndex(10),
    term: term(2),
    payload: { kind: 'membership', membership: { voters: [N0, N1, N2], outgoing: [N0] } },
  },
];

export const committed = (): CommittedEntries => ({
  prevIndex: logIndex(7),
  prevTerm: term(2),
  entries: entries(),
  commit: logIndex(10),
});

export function raftMessages(): RaftMessage[] {
  const t = term(2);
  return [
    {
      type: 'vote-request',
      term: term(3),
      preVote: true,
      transfer: false,
      lastIndex: logIndex(10),
      lastTerm: t,
      rank: 0.5,
    },
    {
      type: 'vote-request',
      term: term(3),
      preVote: false,
      transfer: true,
      lastIndex: logIndex(10),
      lastTerm: t,
      rank: 0.5,
    },
    { type: 'vote-reply', term: term(3), preVote: false, granted: true },
    {
      type: 'append',
      term: t,
      prevIndex: logIndex(7),
      prevTerm: t,
      entries: entries(),
      commit: logIndex(9),
      round: 4,
      learner: false,
    },
    {
      type: 'append',
      term: t,
      prevIndex: logIndex(10),
      prevTerm: t,
      entries: [],
      commit: logIndex(10),
      round: 5,
      learner: true,
    },
    {
      type: 'append-reply',
      term: t,
      ok: true,
      index: logIndex(10),
      hintTerm: t,
      round: 5,
      applied: logIndex(9),
      mayVote: true,
    },
    {
      type: 'append-reply',
      term: t,
      ok: false,
      index: logIndex(3),
      hintTerm: t,
      round: 5,
      applied: logIndex(3),
      mayVote: false,
    },
    {
      type: 'snapshot-offer',
      term: t,
      index: logIndex(50),
      lastTerm: t,
      membership: { voters: [N0, N1], outgoing: null },
    },
    { type: 'timeout-now', term: t },
    { type: 'read-request', id: 5 },
    { type: 'read-reply', id: 5, index: logIndex(9), ok: true },
  ];
}

const lease = { taskId: TASK, slot: 0, generation: GENERATION };

export function leaseMessages(): LeaseMessage[] {
  return [
    { type: 'lease-renew', seq: 4, leases: [lease, { ...lease, slot: 1 }], released: [{ ...lease, slot: 2 }] },
    { type: 'lease-renew', seq: 5, leases: [lease], released: [], patient: true },
    { type: 'lease-ack', seq: 4, acked: [lease], refused: [{ ...lease, slot: 1 }] },
  ];
}

export function factsMessages(): FactsMessage[] {
  const delta = { nodeId: N1, incarnation: incarnation(3), base: 11, version: 12 };
  return [
    { type: 'facts-full', facts: nodeFacts },
    { type: 'facts-delta', delta: { ...delta, head: factsHead, changedCopies: [], removedCopies: [] } },
    {
      type: 'facts-delta',
      delta: { ...delta, head: null, changedCopies: [replicaFact], removedCopies: ['t-web.1.1.7'] },
    },
    {
      type: 'facts-digest',
      digest: [
        [N1, incarnation(3), 12],
        [N2, incarnation(1), 0],
      ],
      reply: true,
    },
    { type: 'facts-want', nodes: [N1, N2] },
  ];
}

export function controlMessages(): ControlMessage[] {
  return [
    { type: 'caretaker-bid', term: term(2), index: logIndex(10), rank: 0.5 },
    {
      type: 'caretaker-orders',
      starts: [{ taskId: TASK, slot: 0, generation: PROVISIONAL, reason: 'its machine is out of reach' }],
      drops: [{ taskId: TASK, slot: 1, generation: PROVISIONAL }],
    },
    { type: 'submission', submission: submission(specs()[1] as TaskSpec) },
    { type: 'submission-verdict', id: TASK, verdict: 'refused', index: logIndex(9), reason: 'the name is in use' },
    ...commands().map((command, i): ControlMessage => ({ type: 'propose', requestId: i, command })),
    { type: 'propose-result', requestId: 3, ok: true, index: logIndex(9), result: { ok: true }, reason: '' },
    {
      type: 'propose-result',
      requestId: 3,
      ok: true,
      index: logIndex(9),
      result: { ok: false, code: 'stale', reason: 'an older generation' },
      reason: '',
    },
  ];
}
