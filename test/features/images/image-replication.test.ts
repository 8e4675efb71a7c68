import { describe, expect, it } from 'vitest';
import type { Peer } from '../../../src/core/peer/peer.ts';
import { imagesOnlyHere, secondHolder } from '../../../src/features/images/service/image-replication.ts';

const GIB = 1024 ** 3;

interface Machine {
  readonly images?: readonly string[];
  readonly status?: string;
  readonly usedBytes?: number;
  readonly availability?: string;
}

/** As `self` sees a cluster in which `web` runs. */
function seenBy(self: string, machines: Readonly<Record<string, Machine>>): Peer {
  const each = <T>(value: (machine: Machine, id: string) => T): Map<string, T> =>
    new Map(Object.entries(machines).map(([id, machine]) => [id, value(machine, id)]));
  const task = { spec: { runtime: 'docker', image: 'shop' }, slots: [{ state: { kind: 'assigned' } }] };
  return {
    self,
    state: () => ({
      tasks: new Map([['web', task]]),
      peers: each(({ availability }) => ({ availability: availability ?? 'active' })),
    }),
    members: () => each(({ status }) => ({ status: status ?? 'alive' })),
    facts: () =>
      each(({ images, usedBytes }, nodeId) => ({
        nodeId,
        images: images ?? [],
        runtimes: ['docker'],
        arch: 'x64',
        witness: false,
        resources: { diskBytes: 100 * GIB },
        load: { diskUsedBytes: usedBytes ?? 0 },
      })),
  } as unknown as Peer;
}
const has = { images: ['shop:latest', 'other:1'] };

describe('an image of a running task', () => {
  it('is the business of the only machine that has it, and of nobody else', () => {
    expect(imagesOnlyHere(seenBy('a', { a: has, b: {}, c: {} }))).toEqual(['shop:latest']);
    expect(imagesOnlyHere(seenBy('b', { a: has, b: {}, c: {} }))).toEqual([]);
    expect(imagesOnlyHere(seenBy('a', { a: has, b: has, c: {} }))).toEqual([]);
    expect(imagesOnlyHere(seenBy('a', { a: has, b: { ...has, status: 'dead' }, c: {} }))).toEqual(['shop:latest']);
  });
  it('goes to one machine that can run it, has room and takes tasks', () => {
    const all = { a: has, b: { usedBytes: 79 * GIB }, c: { availability: 'drain' }, d: { status: 'suspect' }, e: {} };
    expect(secondHolder(seenBy('a', all), 'shop:latest', GIB, 'linux/amd64')).toBe('e');
    expect(secondHolder(seenBy('a', all), 'shop:latest', GIB, 'linux/arm64')).toBeUndefined();
    expect(
      secondHolder(seenBy('a', { a: has, b: { usedBytes: 79 * GIB } }), 'shop:latest', GIB, 'linux/amd64'),
    ).toBeUndefined();
  });
});
