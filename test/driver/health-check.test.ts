import { expect, test } from 'vitest';
import { type HealthChecker, healthEvent } from '#driver/health-check.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import type { HealthCheck } from '#model/task-spec.ts';
import type { Runtime } from '#ports/runtime.ts';
import { bench, observed, wanted } from '#test/core/reconcile/machine.ts';

const imageHealthCheck: HealthCheck = {
  check: { type: 'tcp', port: 1 },
  intervalMs: 100,
  timeoutMs: 50,
  retries: 1,
  startPeriodMs: 0,
};
const { signal } = new AbortController();
const fails: HealthChecker = async () => ({ ok: false, output: 'refused' });

/** A restarted agent that finds a container whose image has a check. */
function running(replica = wanted(1)) {
  const b = bench();
  const { replicaId } = observed(replica);
  const runtime = { pause: async () => {}, resume: async () => {} } as unknown as Runtime;
  b.listing([observed(replica, { imageHealthCheck })]);
  b.desired([replica]);
  const check = async (checker: HealthChecker): Promise<string | undefined> => {
    expect(b.until(b.now + 100)).toEqual([`check-health ${replicaId}`]);
    b.run(await healthEvent(checker, runtime, { replica, replicaId }, 50, signal));
    return b.fact()?.health;
  };
  return { b, replicaId, check, pauses: pausesOf(runtime) };
}

test('a pause of any length is no failure', async () => {
  const { replicaId, check, pauses } = running();
  await pauses.pause(replicaId, signal);
  for (let i = 0; i < 20; i++) expect(await check(fails)).toBe('starting');
  await pauses.resume(replicaId);
  expect(await check(fails)).toBe('unhealthy');
});

test('an interrupted check is retried, but constant backups do not hide a hung replica', async () => {
  const { replicaId, check, pauses } = running();
  const hangs: HealthChecker = async () => {
    await pauses.pause(replicaId, signal);
    await pauses.resume(replicaId);
    return new Promise(() => {});
  };
  for (const health of ['starting', 'starting', 'starting', 'unhealthy']) expect(await check(hangs)).toBe(health);
});

test.each([
  ['times out on a busy machine', true, true, 'starting'],
  ['times out on an idle machine', true, false, 'unhealthy'],
  ['is refused on a busy machine', false, true, 'unhealthy'],
])('a check that %s', async (_, hangs, isBusy, health) => {
  const { b, replicaId } = running();
  const checker: HealthChecker = hangs ? () => new Promise(() => {}) : fails;
  b.until(b.now + 100);
  b.run(await healthEvent(checker, {} as Runtime, { replica: wanted(1), replicaId }, 1, signal, async () => isBusy));
  expect(b.fact()?.health).toBe(health);
});

test('overlapping backups pause a replica once, until the last of them resumes it', async () => {
  const calls: string[] = [];
  const runtime = { pause: async () => calls.push('pause'), resume: async () => calls.push('resume') };
  const pauses = pausesOf(runtime as unknown as Runtime);
  const { replicaId } = observed(wanted(1));
  const folder = { holder: {} };
  await Promise.all([pauses.pause(replicaId, signal), pauses.pause(replicaId, signal, folder)]);
  await pauses.resume(replicaId);
  await pauses.resume(replicaId);
  expect([calls, pauses.isPaused(replicaId)]).toEqual([['pause'], true]);
  await Promise.all([pauses.resume(replicaId, folder.holder), pauses.pause(replicaId, signal)]);
  expect([calls, pauses.isPaused(replicaId)]).toEqual([['pause', 'resume', 'pause'], true]);
});
