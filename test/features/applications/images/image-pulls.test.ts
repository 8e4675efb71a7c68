import { expect, it } from 'vitest';
import { pullTimes } from '#features/applications/images/core.ts';
import { ImagePulls, pullKey } from '#features/applications/images/service/image-pulls.ts';

const DAY = 86_400_000;
const NOW = 1000 * DAY;

/** Whether a daily pull of an image that is present asks the registry. */
async function asksRegistry(pulledAt: number): Promise<boolean> {
  const tables = new Map([[pullTimes.prefix, new Map([[pullKey('app'), pulledAt]])]]);
  const peer = {
    self: 'n1',
    state: () => ({ tables, tasks: new Map(), peers: new Map() }),
    members: () => new Map(),
    facts: () => new Map([['n1', { arch: 'amd64', runtimes: ['docker'] }]]),
  };
  let wasAsked = false;
  const pull = (): never => {
    wasAsked = true;
    throw new Error('the registry is down');
  };
  const pulls = new ImagePulls({
    driver: { peer },
    transport: { connected: () => [] },
    imageStore: { pull },
    tags: { survey: async () => [{ node: 'n1' }] },
    mayPull: true,
    clock: { wall: () => NOW },
  } as never);
  await pulls.pull({ image: 'app', maxAgeMs: DAY }, () => {}, new AbortController().signal).catch(() => {});
  return wasAsked;
}

it('pulls again after the maximum age, and if the last pull is dated far in the future', async () => {
  const ages = [DAY / 2, 2 * DAY, -400 * DAY];
  expect(await Promise.all(ages.map((age) => asksRegistry(NOW - age)))).toEqual([false, true, true]);
});
