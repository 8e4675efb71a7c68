import { expect, it } from 'vitest';
import { problemsOf } from '#features/monitoring/status/text.ts';

it('status gives the reason why this machine refuses a member, instead of calling it dead', () => {
  const rejected = ['a', 'b'].map((peer) => ({ peer, address: '10.0.0.1', reason: 'it is too old' }));
  const cluster = { quorum: { ok: true }, conflicts: [], unaccounted: [], rejected };
  const nodes = Object.entries({ a: 'dead', b: 'alive', c: 'dead' }).map(([name, status]) => ({ name, status }));
  expect(problemsOf(cluster as never, nodes as never, { items: [] } as never, undefined)).toMatchObject([
    { name: 'a', problem: 'refused by this machine: it is too old' },
    { name: 'c', problem: 'dead' },
  ]);
});
