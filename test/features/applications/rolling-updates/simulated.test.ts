import { describe, expect, test } from 'vitest';
import { makeSpec } from '#test/simulate/campaign.ts';
import { formCluster } from '#chaos/sim/setup.ts';
import { SimCpu } from '#test/simulate/world/cpu.ts';
import { makeWorld } from '#test/simulate/world/world.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { Peer } from '#core/peer/peer.ts';
import { isQueued } from '#core/starts/start-times.ts';
import { serviceDirectory } from '#features/network/service-network/core/directory.ts';
import { historyOf } from '#features/applications/rolling-updates/core/history.ts';
import { taskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { readUpdatePolicy } from '#model/update-policy.ts';

const WEB = taskId('t-web');

/** Three replicas of version `old`. Replicas of version `bad` crash soon after each start. */
function cluster(seed: string, exclusive = false, backup = 'off') {
  const world = makeWorld(`rollout-${seed}`, 3);
  formCluster(world);
  const wait = (ms: number) => world.run(world.now + ms);
  const alive = () => world.machines.filter((m) => m.powered);
  const entry = () => alive()[0] as Machine;
  const peer = () => entry().peer as Peer;
  const spec = { ...makeSpec('web', exclusive, 3, backup), args: ['old'] };
  world.submit(entry(), spec);
  wait(15_000);
  const versions = () =>
    alive()
      .flatMap((m) => [...m.replicas.values()].map((c) => c.desired.spec.args[0]))
      .sort();
  const seen = { fewestGood: 3, stoppedInRotation: 0, starts: [] as string[] };
  world.observers.add({
    onReplicaRuns: (m, replica) => {
      seen.starts.push(`${replica.slot} ${replica.spec.args[0]}`);
      if (replica.spec.args[0] !== 'bad') return;
      const replicaId = formatReplicaId(replica);
      m.after(300, () => {
        const running = m.replicas.get(replicaId);
        if (running) m.engine.replicaGone(running);
        m.post({ type: 'runtime', event: { type: 'exited', replicaId, exitCode: 1, error: '' } });
      });
    },
    onReplicaGone: (_m, { slot }) => {
      seen.fewestGood = Math.min(seen.fewestGood, versions().filter((version) => version !== 'bad').length);
      for (const one of alive().flatMap((m) => m.peer ?? [])) {
        const [service] = serviceDirectory({
          self: one.self,
          state: one.state(),
          facts: one.facts(),
          members: one.members(),
        });
        if (service?.ready.some((replica) => replica.slot === slot)) seen.stoppedInRotation++;
      }
    },
  });
  const task = () => peer().state().tasks.get(WEB) as TaskRecord;
  const update = (version: string, fields: Partial<TaskSpec> = {}) =>
    world.propose(entry(), { type: 'task.update', taskId: WEB, spec: { ...spec, args: [version], ...fields } });
  const statuses = () => historyOf(peer().state(), task()).map(({ status }) => status);
  return { world, wait, entry, peer, task, update, versions, seen, statuses };
}

describe.each([false, true])('exclusive: %s', (exclusive) => {
  test('replicas are replaced one at a time, each after it has left rotation everywhere', () => {
    const { update, wait, seen, statuses } = cluster('good', exclusive);
    update('new');
    wait(30_000);
    expect(seen).toEqual({ fewestGood: 2, stoppedInRotation: 0, starts: ['0 new', '1 new', '2 new'] });
    expect(statuses()).toEqual(['completed', 'completed']);
  });

  test('a crashing version reaches one replica and is rolled back', () => {
    const { update, wait, seen, statuses, task } = cluster('bad', exclusive);
    update('bad');
    wait(25_000);
    expect([...new Set(seen.starts)]).toEqual(['0 bad', '0 old']);
    expect(statuses()).toEqual(['completed', 'failed', 'rolled-back']);
    expect(task().update?.message).toContain('exited with code 1');
    update('new');
    wait(500);
    expect(task().specVersion).toBe(3);
  });

  test.each([
    ['new', 1000, 'new'],
    ['new', 11_000, 'new'],
    ['bad', 4000, 'old'],
    ['bad', 9000, 'old'],
  ])('the master loses power during an update to %s, after %i ms', (version, afterMs, expected) => {
    const { world, update, wait, peer, versions, task, seen } = cluster(`master-${afterMs}`, exclusive);
    update(version);
    wait(afterMs);
    world.machines.find((m) => m.id === peer().leader())?.powerOff();
    wait(45_000);
    expect(versions()).toEqual([expected, expected, expected]);
    expect(task().rollout).toBeUndefined();
    expect(seen.fewestGood).toBeGreaterThan(0);
  });
});

test.each([3000, 7400, 7700, 9000])(
  'a failed version stays on its data, also if the master fails after %i ms',
  (afterMs) => {
    const { world, update, wait, peer, seen, statuses } = cluster(`data-${afterMs}`, true, '1s');
    update('bad');
    wait(afterMs);
    world.machines.find((m) => m.id === peer().leader())?.powerOff();
    wait(40_000);
    expect(statuses()).toEqual(['completed', 'paused']);
    const ofFirstSlot = seen.starts.filter((start) => start.startsWith('0 '));
    expect(ofFirstSlot.slice(ofFirstSlot.indexOf('0 bad'))).not.toContain('0 old');
    expect(seen.fewestGood).toBeGreaterThan(0);
  },
);

test('a paused update keeps old replicas on their version through a failover, until a fix arrives', () => {
  const { world, update, wait, versions, statuses } = cluster('pause');
  update('bad', { update: readUpdatePolicy({ failureAction: 'pause' }) });
  wait(15_000);
  world.machines.find((m) => [...m.replicas.values()].some((c) => c.desired.slot === 2))?.powerOff();
  wait(15_000);
  expect(statuses()).toEqual(['completed', 'paused']);
  expect(versions().filter((version) => version === 'old')).toHaveLength(2);
  update('new', { update: readUpdatePolicy({ parallelism: 0 }) });
  wait(8000);
  expect(versions()).toEqual(['new', 'new', 'new']);
  expect(statuses()).toEqual(['completed', 'failed', 'completed']);
});

test('a restart during a bad update still ends in a rollback', () => {
  const { world, entry, update, wait, versions } = cluster('restart');
  update('bad');
  wait(1000);
  world.propose(entry(), { type: 'task.desire', taskId: WEB, desired: 'running', restart: true });
  wait(35_000);
  expect(versions()).toEqual(['old', 'old', 'old']);
});

test('scaling restarts nothing and is no revision', () => {
  const { update, wait, seen, statuses } = cluster('scale');
  update('old', { replicas: 4 });
  wait(3000);
  expect(seen.starts).toEqual(['3 old']);
  expect(statuses()).toHaveLength(1);
});

test('a rollout is not held up by tasks that wait for their turn to start', () => {
  const { world, entry, update, wait, seen, statuses } = cluster('queued');
  for (const m of world.machines) {
    m.engine.cpu = new SimCpu(m, { cores: 1, engineMs: 5000, warmUpMs: 0, stallMsPerJob: 0 });
    m.engine.list();
  }
  world.submit(entry(), { ...makeSpec('crowd', false, 90), priority: 1 });
  wait(1000);
  update('new', { update: readUpdatePolicy({ timeout: '30s' }) });
  wait(120_000);
  expect(seen.starts.filter((one) => one.endsWith('new'))).toHaveLength(3);
  expect(entry().peer?.replicas().some(isQueued)).toBe(true);
  expect(statuses()).toEqual(['completed', 'completed']);
});
