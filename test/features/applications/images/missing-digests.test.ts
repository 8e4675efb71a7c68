import { expect, it } from 'vitest';
import { addMissingDigests } from '#features/applications/images/service/missing-digests.ts';
import { createRegistryDigests } from '#features/applications/images/service/registry-digests.ts';
import { whyExcluded } from '#features/applications/stack-updates/core/plan.ts';
import { monoMs, taskId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { assign, type Draft, init, story, submit } from '#test/core/state/fixtures.ts';
import { pinned } from '#test/fixtures/image-versions.ts';

const MINUTE_MS = 60_000;
const PIN = pinned(1);
const DIGEST = `app@${PIN.id}`;

/** A machine with containerd's store, whose task is pinned without a digest. Its registry is rate-limited at first. */
function machine({ version = 15, fingerprint = PIN.fingerprint } = {}) {
  const founding = init as Extract<Draft, { type: 'cluster.init' }>;
  const { state, run } = story(
    { ...founding, cluster: { ...founding.cluster, version } },
    submit('app', { runtime: 'docker', image: 'app', imagePins: [PIN] }),
    assign('app', 0, 1, 'n1'),
  );
  const registry = { isLimited: true, askedAtMinutes: [] as number[] };
  let minute = 0;
  const clock = { mono: () => monoMs(minute * MINUTE_MS), wall: () => wallMs(0) };
  const digests = createRegistryDigests({
    catalog: {
      identify: async () => ({ ...PIN, fingerprint, repoDigest: DIGEST }),
      registryPlatforms: async () => {
        registry.askedAtMinutes.push(minute);
        if (registry.isLimited) throw new Error('toomanyrequests');
        return [];
      },
    },
    mayPull: true,
    clock,
  });
  const driver = { peer: { self: 'n1', state: () => state }, propose: async (command: Draft) => run(command) } as never;
  async function runFor(minutes: number): Promise<void> {
    for (const end = minute + minutes; minute < end; minute++)
      await addMissingDigests({ driver, digests, clock }, new AbortController().signal);
  }
  return { registry, runFor, task: () => state.tasks.get(taskId('app')) as TaskRecord };
}

it('gives a pin its digest once the registry answers, and restarts nothing', async () => {
  const { registry, runFor, task } = machine();
  const before = task();
  await runFor(5);
  expect(whyExcluded(task())).toBe('its image is not from a registry');
  registry.isLimited = false;
  await runFor(60);
  expect(task()).toEqual({ ...before, spec: { ...before.spec, imagePins: [{ ...PIN, repoDigest: DIGEST }] } });
  expect(whyExcluded(task())).toBeUndefined();
  expect(registry.askedAtMinutes).toEqual([0, 10]);
});

it('asks less and less often about an image that the registry never confirms', async () => {
  const { registry, runFor } = machine();
  await runFor(24 * 60);
  expect(registry.askedAtMinutes).toEqual([0, 10, 30, 70, 150, 310, 630, 990, 1350]);
});

it.each([
  ['while a machine runs an earlier release', { version: 14 }],
  ['if the engine has another image under its name', { fingerprint: 'f'.repeat(32) }],
])('leaves a pin alone %s', async (_, options) => {
  const { registry, runFor, task } = machine(options);
  registry.isLimited = false;
  await runFor(1);
  expect(task().spec.imagePins).toEqual([PIN]);
});
