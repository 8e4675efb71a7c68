import { expect, it } from 'vitest';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { bench, observed, wanted } from './machine.ts';

// The services of a stack, which restart and report their health as under Docker.

const SERVICE = {
  stack: 'shop',
  service: 'app',
  onPartition: 'keep',
  restart: { policy: 'no', maxAttempts: 0, backoffMs: 100, backoffCapMs: 100 },
} as const;
const healthCheck = {
  check: { type: 'tcp', port: 80 },
  intervalMs: 100,
  timeoutMs: 100,
  retries: 1,
  startPeriodMs: 0,
} as const;

function running(fields: Partial<TaskSpec> = {}) {
  const replica = wanted(1, { ...SERVICE, ...fields });
  const replicaId = formatReplicaId(replica);
  const machine = bench();
  machine.listing([]);
  if (replica.exclusive) machine.lease(1, machine.now + 4000);
  machine.desired([replica]);
  machine.started(replica);
  const check = (ok: boolean): string[] => {
    machine.until(machine.now + healthCheck.intervalMs);
    return machine.run({ type: 'health', replicaId, ok, output: '' });
  };
  return { machine, replica, replicaId, check };
}

it.each([1, 137])('stays down after its own exit with code %i', (exitCode) => {
  const { machine, replica, replicaId } = running();
  expect(machine.exited(replica, exitCode)).toEqual([`end ${replicaId} failed ${exitCode}`]);
});

it.each([{ exitCode: 0, interrupted: true as const }, { exitCode: 137 }])(
  'starts again after the end %o from outside',
  (end) => {
    const { machine, replica, replicaId } = running();
    expect(machine.listing([observed(replica, { running: false, ...end })])).toEqual([`start ${replicaId}`]);
  },
);

it('starts again once after the peer has had it killed', () => {
  const { machine, replica, replicaId } = running();
  machine.run({ type: 'killing', replicaId });
  expect(machine.exited(replica, 137)).toEqual([`start ${replicaId}`]);
  machine.started(replica);
  expect(machine.exited(replica, 1)).toEqual([`end ${replicaId} failed 1`]);
});

it('does not run again after it has failed without a lease', () => {
  const replica = wanted(1, { ...SERVICE, onPartition: 'stop' });
  const machine = bench();
  machine.listing([observed(replica, { running: false, exitCode: 1 })]);
  expect(machine.desired([replica])).toEqual([`end ${formatReplicaId(replica)} failed 1`]);
});

it('does not run again if its machine restarts before its last backup', () => {
  const { machine, replica, replicaId } = running({
    backup: { everyMs: 1000, copies: 1, keep: 1, before: [], after: [] },
  });
  machine.exited(replica, 0);
  expect(machine.run({ type: 'backed-up', replicaId, result: 'data-lost', error: '' })).toEqual([
    `end ${replicaId} failed 0`,
  ]);
});

it('keeps running while it is unhealthy, and becomes healthy again', () => {
  const { machine, check } = running({ healthCheck });
  expect([true, false, false].flatMap(check)).toEqual([]);
  expect(machine.fact()).toMatchObject({ state: 'running', health: 'unhealthy', cause: { kind: 'unhealthy' } });
  check(true);
  expect(machine.fact()).toMatchObject({ state: 'running', health: 'healthy', error: '' });
});

it('is stopped when unhealthy if it asks for that, once a check has passed', () => {
  const { replicaId, check } = running({ healthCheck, onUnhealthy: 'stop' });
  expect([false, true, false].map(check)).toEqual([[], [], [`stop ${replicaId}`]]);
});
