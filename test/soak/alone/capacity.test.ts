import { describe, expect, it } from 'vitest';
import type { ClusterView } from '#services/api/schemas.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { eventually, LARGE, SMALL, UNEQUAL_NEEDS, useUnequalMachines } from '#test/fixtures/unequal-machines.ts';

// The small machine gives the large one half a second to be elected, which other labs on the same processors can use up.

describe.skipIf(lacks('soak', ...UNEQUAL_NEEDS))('unequal machines', { timeout: 900_000 }, () => {
  const { home, join, get, tasks, shortfalls, adopt, cutPower } = useUnequalMachines();

  it('moves the copies off a small machine when a large one joins later, and the small one never leads', async () => {
    expect(await adopt([LARGE, SMALL, LARGE], { peers: 2 })).toMatch(
      /warning: if node1 is lost, no other machine has room for/,
    );
    expect(await home().status(1)).toMatch(/^capacity: if node1 is lost, [\d.]+ GiB of memory would be missing/m);
    await join(3);
    let fewest = 2;
    await eventually(async () => {
      fewest = Math.min(fewest, ...(await tasks()).map(({ slots }) => slots[0]?.replication?.inSync.length ?? 0));
      return await shortfalls();
    }).toEqual([]);
    expect(fewest).toBe(2);
    await eventually(async () => (await get<ClusterView>('cluster')).quorum.alive).toBe(3);
    const { term } = await get<ClusterView>('cluster');
    await cutPower(home().names);
    const after = await get<ClusterView>('cluster');
    expect([after.masterName, after.term - term <= 1]).toEqual(['node3', true]);
  });
});
