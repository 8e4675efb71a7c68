import { createClusterView } from '#core/master/cluster-view.ts';
import { replicatedVolumes, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import { recordNeeds } from '#features/cluster/capacity/core/commands.ts';
import { reportCapacity } from '#features/cluster/capacity/core/report.ts';
import { Planner } from '#features/data/replication/service/planner.ts';
import { Recoveries } from '#features/data/replication/service/recoveries.ts';
import { dataSetOf } from '#model/backups.ts';
import { monoMs, type NodeId, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { nodeFacts } from '#test/core/master/harness.ts';
import { preemptionBed } from '#test/core/master/preemption-bed.ts';
import { POLICY } from '#test/core/state/fixtures.ts';

export const MIB = 2 ** 20;
export const [A, B, C, D] = ['A', 'B', 'C', 'D'].map(nodeId) as [NodeId, NodeId, NodeId, NodeId];

export const REPLICATED: Partial<TaskSpec> = {
  onPartition: 'stop',
  backup: POLICY,
  volumes: [{ name: 'd', path: '/d', readOnly: false }],
  replication: { copies: 2, minCopies: 1 },
};

/** A master on machine A, with machines that have this many MiB of room. */
export function capacityBed(rooms: Readonly<Record<string, number>>) {
  const nodes = Object.keys(rooms).map(nodeId);
  const h = preemptionBed(nodes, 12);
  const meta = (by: NodeId = A) => ({ by, at: wallMs(h.now) });
  const volumeOf = (name: string) => replicatedVolumes.get(h.state, dataSetOf(name, 0)) as VolumeRecord;
  const planners = new Map<NodeId, Planner>();

  function setRoom(node: NodeId, mib: number, more = {}): void {
    const room = { memoryBytes: mib * MIB, swapBytes: 0, cpus: 4, ...more };
    h.fact(node, { resources: { ...nodeFacts(node).resources, canReplicate: true, room } });
  }
  function setCopies(name: string, inSync: readonly NodeId[]): void {
    const ids = { id: 'a'.repeat(32), mountId: 'b'.repeat(32), epochId: 'e' };
    const rest = { term: 1, revision: 1, stale: [], checkpoint: 0, active: { chosen: '' } };
    const volume = { ...ids, ...rest, primary: inSync[0] as NodeId, inSync: [...inSync] };
    replicatedVolumes.put({ state: h.state, puts: new Map() } as never, dataSetOf(name, 0), volume);
  }
  function measure(name: string, mib: number, more = {}): void {
    const need = { memoryBytes: mib * MIB, usualBytes: mib * MIB, cpus: 0, slot: 0, specVersion: 1, ...more };
    h.apply([recordNeeds.create(meta(), { items: [{ taskId: taskId(name), need }] })]);
  }
  const view = () => {
    const time = { since: monoMs(0), now: monoMs(h.now), wall: wallMs(h.now), agentDownMs: 5000 };
    return createClusterView(A, h, time);
  };

  /** One pass of the real planner over a machine's volumes. A resync that began in the pass before is completed first. */
  function planCopies(node: NodeId, resyncs: Map<string, NodeId>): void {
    const clock = { mono: () => h.now } as never;
    const planner =
      planners.get(node) ?? new Planner({ clusterView: view } as never, clock, new Recoveries(clock, () => []));
    planners.set(node, planner);
    const names = [...h.state.tasks.keys()].filter((name) => volumeOf(name)?.primary === node);
    const mounts = names.map((name) => ({ set: dataSetOf(name, 0), status: { copies: [], usedBytes: MIB } }));
    for (const [name, to] of resyncs) setCopies(name, [node, to]);
    resyncs.clear();
    for (const name of names) {
      const { targets } = planner.settingsFor(dataSetOf(name, 0), volumeOf(name), mounts as never).plan;
      const to = targets.find((one) => !volumeOf(name).inSync.includes(one));
      if (to !== undefined) resyncs.set(name, to);
    }
  }

  for (const node of nodes) setRoom(node, rooms[node] ?? 0);
  return Object.assign(h, {
    meta,
    setRoom,
    measure,
    view,
    /** Runs a task that was measured to use `mib`. With `copyOn` it has a replicated volume, with a copy there. */
    add(
      name: string,
      node: NodeId,
      mib: number,
      { copyOn, ...spec }: Partial<TaskSpec> & { copyOn?: NodeId[] } = {},
    ): void {
      h.put(name, node, { ...(copyOn && REPLICATED), ...spec });
      if (copyOn) setCopies(name, [node, ...copyOn]);
      if (mib > 0) measure(name, mib);
    },
    copiesOf: (...names: string[]): string => names.map((name) => volumeOf(name).inSync.slice(1).join('')).join(' '),
    /** Lets that many passes go by, 10 s apart. Returns the resyncs that each began. */
    moveCopies(node: NodeId, passes: number): string[][] {
      const resyncs = new Map<string, NodeId>();
      return Array.from({ length: passes }, () => {
        h.clock(h.now + 10_000);
        planCopies(node, resyncs);
        return [...resyncs].map(([name, to]) => `${name} to ${to}`);
      }).filter((begun) => begun.length > 0);
    },
    report() {
      const work = reportCapacity(view());
      for (let step = work.next(); ; step = work.next()) if (step.done) return step.value;
    },
    /** Until the master has nothing left to do. */
    rest(): void {
      for (let round = 0; round < 120; round++) {
        for (const node of nodes) if (view().isAlive(node)) h.renewLeases(node);
        h.at(h.now + 250);
        h.stopVictims();
      }
    },
  });
}
