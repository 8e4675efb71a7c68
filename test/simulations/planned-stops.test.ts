import { describe, expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { isQueued } from '#core/starts/start-times.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { makeSpec } from '#test/simulate/campaign.ts';
import { SimCpu } from '#test/simulate/world/cpu.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { makeWorld } from '#test/simulate/world/world.ts';

// A web server is stopped on purpose while slowly starting neighbours hold the places of all machines for a minute.

const CPU = { cores: 1, engineMs: 20, warmUpMs: 80_000, stallMsPerJob: 0 };
const healthCheck = {
  check: { type: 'tcp', port: 80 },
  intervalMs: 5000,
  timeoutMs: 3000,
  retries: 5,
  startPeriodMs: 600_000,
};
const taskId = 't-web';

function crowdedCluster(spec: TaskSpec, ...others: TaskSpec[]) {
  const world = makeWorld('planned-stops', 3, { traced: false });
  for (const m of world.machines) m.engine.cpu = new SimCpu(m, CPU);
  formCluster(world);
  const wait = (ms: number) => world.run(world.now + ms);
  const [first] = world.machines as [Machine];
  for (const one of [spec, ...others]) world.submit(first, one);
  wait(15_000);
  const host = world.machines.find((m) => m.replicas.size > 0) as Machine;
  const entry = world.machines.find((m) => m !== host) as Machine;
  world.submit(entry, { ...makeSpec('slow', false, 12), healthCheck } as TaskSpec);
  wait(3000);
  expect(world.machines.map((m) => m.peer?.replicas().some(isQueued))).toEqual([true, true, true]);
  const starts: string[] = [];
  world.observers.add({ onReplicaRuns: (_machine, { spec }) => void starts.push(spec.name) });
  const propose = (command: Parameters<typeof world.propose>[1]) => world.propose(entry, command);
  const desire = (desired: string, restart = false) => propose({ type: 'task.desire', taskId, desired, restart });
  return { spec, host, starts, wait, propose, desire };
}

const STOPS: Record<string, (cluster: ReturnType<typeof crowdedCluster>) => unknown> = {
  'an edit': ({ propose, spec }) => propose({ type: 'task.update', taskId, spec: { ...spec, args: ['new'] } }),
  'a restart': ({ desire }) => desire('running', true),
  'a stop and a start, as in a restore': ({ desire, wait }) => {
    desire('stopped');
    wait(5000);
    desire('running');
  },
  'a move': ({ propose }) => propose({ type: 'slot.move', taskId, slot: 0, to: null }),
  'a drain': ({ propose, host }) => propose({ type: 'peer.update', nodeId: host.id, patch: { availability: 'drain' } }),
};

describe.each([false, true])('exclusive: %s', (isExclusive) => {
  test.each(Object.entries(STOPS))('the successor takes no turn after %s', (_, stop) => {
    const cluster = crowdedCluster(makeSpec('web', isExclusive));
    stop(cluster);
    cluster.wait(20_000);
    expect(cluster.starts).toContain('web');
  });
});

test.each(Object.entries(STOPS))('nor does a member of its group after %s', (_, stop) => {
  const cluster = crowdedCluster(makeSpec('web', true), { ...makeSpec('member', true), group: 'web' });
  stop(cluster);
  cluster.wait(20_000);
  expect(cluster.starts).toContain('member');
});

test('a task that was stopped long ago waits for its turn', () => {
  const { desire, wait, propose, starts } = crowdedCluster(makeSpec('web', false));
  desire('stopped');
  propose({ type: 'task.desire', taskId: 't-slow', desired: 'stopped', restart: false });
  wait(11 * 60_000);
  propose({ type: 'task.desire', taskId: 't-slow', desired: 'running', restart: false });
  wait(3000);
  desire('running');
  wait(20_000);
  expect([starts.includes('slow'), starts.includes('web')]).toEqual([true, false]);
});
