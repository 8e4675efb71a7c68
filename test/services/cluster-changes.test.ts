import { expect, test } from 'vitest';
import { createState } from '#core/state/snapshot.ts';
import type { ClusterState } from '#core/state/types.ts';
import { ClusterChanges } from '#services/cluster-changes.ts';

const put = (table: Map<string, unknown> | undefined, key = 'a'): unknown => table?.set(key, {});

test.each<[string, boolean, (state: ClusterState) => unknown]>([
  ['a backup', false, (state) => put(state.dataSets)],
  ['an event', false, (state) => state.events.push({} as never)],
  ['a task', true, (state) => put(state.tasks)],
  ['a peer', true, (state) => put(state.peers)],
  ['a setting', true, (state) => state.settings.set('a', 'b')],
  ['the cluster record', true, (state) => Object.assign(state, { cluster: {} })],
  ["a feature's replaced record", true, (state) => put(state.tables.get('feature'))],
  ["a feature's deleted record", true, (state) => state.tables.get('feature')?.clear()],
])('a commit of %s counts as a change: %s', (_, isChange, commit) => {
  const state = createState();
  state.tables.set('feature', new Map([['a', {}]]));
  const peer = { state: () => state, facts: () => new Map(), members: () => new Map(), leader: () => null };
  const changes = new ClusterChanges();
  expect(changes.hasChanged(peer)).toBe(true);
  commit(state);
  state.applied++;
  expect([changes.hasChanged(peer), changes.hasChanged(peer)]).toEqual([isChange, false]);
});
