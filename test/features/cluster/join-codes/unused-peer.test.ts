import { expect, it } from 'vitest';
import { whyNotEmpty } from '#features/cluster/join-codes/core.ts';
import { machineSites } from '#features/network/service-network/core/sites.ts';
import { nodeId } from '#model/ids.ts';
import { init, story } from '#test/core/state/fixtures.ts';

it.each([
  [machineSites.prefix, undefined],
  ['secret', 'it has secret records'],
])('what keeps a single machine with %s records from joining a cluster: %s', (prefix, reason) => {
  const { state } = story(init);
  state.tables.set(prefix, new Map([['n1', {}]]));
  expect(whyNotEmpty(state, nodeId('n1'), 0)).toBe(reason);
});
