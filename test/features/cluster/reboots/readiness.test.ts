import { expect, test } from 'vitest';
import { imagesMissingElsewhere, rebootCost } from '#features/cluster/reboots/core/readiness.ts';
import { absences, setMachine, startReboot } from '#features/cluster/reboots/core/records.ts';
import { peerUpgradesCore, setMachine as setUpgrading, startUpgrade } from '#features/cluster/peer-upgrades/core.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { commit, taken } from '#test/core/state/fixtures.ts';
import { N1, N2, N3, N4, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';
import { Bed } from '#test/features/compute/jobs/bed.ts';

/** `db` runs on n1, and n1 to n3 vote. */
function cluster(options: Parameters<typeof replicatedCluster>[0] = {}, fields: Partial<ReplicaFact> = {}) {
  const made = replicatedCluster(options);
  const { id: taskId, slots } = made.task('db');
  const replica = { taskId, slot: 0, generation: slots[0]?.generation, state: 'running', restarts: 0, ...fields };
  made.facts.set(N1, { ...made.facts.get(N1), copies: [replica] } as NodeFacts);
  const match = new Map([N1, N2, N3, N4].map((id) => [id, 1000]));
  const consensus = { membership: { voters: [N1, N2, N3], outgoing: null }, commit: 1000, match };
  return {
    ...made,
    match,
    cost: (node: NodeId = N1) => rebootCost({ ...made.view, self: N2, consensus } as never, node),
  };
}

test('waits for replicated volumes, wherever they run, and names a task whose writes would wait', () => {
  expect([cluster().cost(N1), cluster().cost(N2)]).toEqual([{ down: [] }, { down: [] }]);
  for (const node of [N1, N3])
    expect(cluster({ inSync: [N1] }).cost(node)).toEqual({ awaited: 'the volumes of db: 1 of 2 copies are in sync' });
  expect(cluster({ spec: { replication: { copies: 2, minCopies: 2 } } }).cost(N2)).toEqual({ down: ['db'] });
});

test('waits for a backup on another machine', () => {
  const site = cluster({ inSync: null, spec: { replication: undefined } as never });
  expect(site.cost()).toEqual({ down: [] });
  site.run(commit('db', 0, taken(2, 6, 2, { holders: [N1] })));
  expect(site.cost()).toEqual({ awaited: 'a backup of db on another machine' });
});

test('waits for an image that only this machine has', () => {
  const site = cluster({ spec: { runtime: 'docker', image: 'built:1' } });
  const give = (node: NodeId, images: string[]) =>
    site.facts.set(node, { ...site.facts.get(node), runtimes: ['docker'], images } as NodeFacts);
  for (const node of [N1, N2, N3, N4]) give(node, node === N1 ? ['built:1'] : []);
  expect(site.cost()).toEqual({ awaited: 'the image of db on another machine' });
  give(N3, ['built:1']);
  expect(site.cost()).toEqual({ down: [] });
  // The task can continue only on its other copy.
  expect(imagesMissingElsewhere(site.view, N1)).toEqual([{ image: expect.stringContaining('built:1'), on: N2 }]);
  give(N2, ['built:1']);
  expect(imagesMissingElsewhere(site.view, N1)).toEqual([]);
});

test('waits for a task that starts, but not for one that keeps crashing', () => {
  expect(cluster({}, { health: 'starting' }).cost(N3)).toEqual({ awaited: 'db, which is starting' });
  expect(cluster({}, { health: 'starting', restarts: 3 }).cost(N3)).toEqual({ down: [] });
});

test('waits for a machine that is behind or lacks a runtime, but not for a learner that is off and not needed', () => {
  const site = cluster({ dead: [N4] });
  expect(site.cost()).toEqual({ down: [] });
  site.match.set(N3, 0);
  expect(site.cost()).toEqual({ awaited: 'n3, which has not caught up' });
  const absence = { reason: 'reboot' as const, bootId: 'a', isSaved: true, abilities: ['other runtime'] };
  absences.put({ state: site.state, puts: new Map() } as never, N3, absence);
  expect(site.cost()).toEqual({ awaited: 'n3, which has no working other runtime' });
});

test('names a task that waits for its machine', () => {
  expect(cluster({ spec: { onNodeLoss: 'wait' } }).cost()).toEqual({ down: ['db'] });
});

test.each([
  ['reboot', 11],
  ['upgrade', 11],
  ['reboot', RECORDS_VERSION],
  ['upgrade', RECORDS_VERSION],
] as const)('while the %s has a machine, the other gets none, at version %i', (first, version) => {
  const bed = new Bed([1, 1, 1], {}, version);
  const release = { id: '1.0-a', version: '1.0', records: RECORDS_VERSION };
  bed.command(startUpgrade, { release, files: [], timeoutMs: 1000 });
  const upgrade = { id: bed.state.applied, node: nodeId('n2'), detail: '' };
  bed.command(startReboot, { ifRequired: false, timeoutMs: 1000 });
  const reboot = { id: bed.state.applied, node: nodeId('n3'), detail: '' };
  bed.command(setMachine, { ...reboot, state: 'waiting', bootId: 'a' });
  const take = {
    reboot: () => bed.command(setMachine, { ...reboot, state: 'rebooting' }).ok,
    upgrade: () => bed.command(setUpgrading, { ...upgrade, from: 'waiting', state: 'preparing' }).ok,
  };
  expect([take[first](), take[first === 'reboot' ? 'upgrade' : 'reboot']()]).toEqual([true, false]);
  expect(peerUpgradesCore.controllers?.[0]?.create()(bed.context, 0 as never).commands ?? []).toEqual([]);
});
