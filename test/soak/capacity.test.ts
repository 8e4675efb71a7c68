import { describe, expect, it } from 'vitest';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { eventually, LARGE, SMALL, UNEQUAL_NEEDS, useUnequalMachines } from '#test/fixtures/unequal-machines.ts';

describe.skipIf(lacks('soak', ...UNEQUAL_NEEDS))('unequal machines', { timeout: 900_000 }, () => {
  const { home, tasks, shortfalls, copiesOn, untilInSync, adopt, grow, steady, cutPower } = useUnequalMachines();

  it('moves copies when the projects grow after their adoption, and their needs outlive their machine', async () => {
    await adopt([LARGE, LARGE, SMALL], { mib: 20 });
    expect(await copiesOn(3)).toBeGreaterThan(1);
    for (const name of home().names) await grow(name, 600);
    await eventually(async () => (await tasks()).every(({ need }) => (need?.usualBytes ?? 0) > 600 * 2 ** 20)).toBe(
      true,
    );
    await eventually(shortfalls).toEqual([]);
    await untilInSync();
    const needs = async () => (await tasks()).map(({ need }) => need);
    const before = await needs();
    await cutPower(home().names);
    expect(await needs()).toEqual(before);
  });

  it('names the shortfall of small survivors, and runs the highest priorities on them', async () => {
    await adopt([LARGE, SMALL, SMALL], { mib: 400 }, '--priority', 'p5=10', '--priority', 'p6=10');
    await eventually(async () => (await shortfalls()).map(({ waiting }) => waiting)).toEqual([
      ['p1', 'p2', 'p3', 'p4'],
    ]);
    expect(await home().status(1)).toMatch(
      /GiB of memory would be missing: p1, p2, p3, p4 would wait\n {2}next: add a machine/,
    );
    await cutPower(['p5', 'p6']);
    expect(await home().taskOrg(2, 'why', 'p1-app')).toContain('too little memory left');
  });

  it('moves a task that a small machine keeps killing to one with room, and its neighbour goes on', async () => {
    await adopt([LARGE, SMALL, SMALL], { projects: 2, mib: 100 });
    for (const name of home().names) await home().taskOrg(1, 'migrate', `${name}-app`, '--to', 'node2');
    await home().startClient([1], false);
    await home().untilBack(Date.now());
    await grow('p1', 1500);
    const places = async () => (await tasks()).map(({ name, node, state }) => `${name} ${state} on ${node}`).sort();
    await eventually(places).toEqual(['p1-app running on node1', 'p2-app running on node2']);
    await home().untilBack(Date.now());
    expect([await steady(), home().countWrites().lost]).toEqual([home().names, 0]);
    expect(await home().taskOrg(1, 'why', 'p1-app')).toContain('node2 keeps killing it for lack of memory');
  });
});
