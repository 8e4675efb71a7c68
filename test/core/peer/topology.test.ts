import { expect, test } from 'vitest';
import { createTopology } from '#core/peer/topology.ts';
import type { ClusterState } from '#core/state/types.ts';
import { nodeId } from '#model/ids.ts';

test('the address at which a peer joined outlasts the arrival of the records', () => {
  const [self, vm] = [nodeId('self'), nodeId('vm')];
  const topology = createTopology(self, [{ id: vm, addresses: ['outside', 'former'] }]);
  const peers = new Map([self, vm].map((id) => [id, { nodeId: id, addresses: ['inside'] }]));
  topology.refresh({ peers } as unknown as ClusterState, new Map());
  expect(topology.peers()).toEqual([{ id: vm, addresses: ['inside', 'outside'] }]);
});

test('a member whose stored records do not name it yet knows the machines of a new token', () => {
  const [self, gone, present] = [nodeId('self'), nodeId('gone'), nodeId('present')];
  const topology = createTopology(self, [{ id: gone, addresses: ['old'] }], [{ id: present, addresses: ['new'] }]);
  topology.refresh({ peers: new Map() } as unknown as ClusterState, new Map());
  expect(topology.ids()).toEqual([self, gone, present]);
  expect(topology.isIntroduced(present)).toBe(true);
});
