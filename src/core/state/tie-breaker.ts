import { type Static, Type } from 'typebox';
import { Bytes, Closed, Null, Str } from '#model/record-schemas.ts';
import { TieBreakerId } from '#model/tie-breaker.ts';
import { defineCommand, defineRecord } from './descriptors.ts';
import { OK } from './results.ts';
import type { ClusterState } from './types.ts';

export const TieBreakerRecord = Closed({
  /** Each set-up makes a new one. */
  id: TieBreakerId,
  url: Str(2048),
  /** The off-site target whose credentials it follows. */
  target: Type.Optional(Str(128)),
  /** The encrypted location, credentials, and key of the store's records. */
  sealed: Type.Refine(Bytes, (bytes) => bytes.length <= 60 * 1024),
});
export type TieBreakerRecord = Static<typeof TieBreakerRecord>;

/** It is not exported: a restored cluster has other machines, which must test the store again. */
export const tieBreakers = defineRecord({ prefix: 'tie-breaker', schema: TieBreakerRecord });
const KEY = 'cluster';

export const tieBreakerOf = (state: ClusterState): TieBreakerRecord | undefined => tieBreakers.get(state, KEY);

/** Two machines with a tie-breaker are a complete cluster, so a backup on the other one lacks no copy. */
export const copiesExpected = (state: ClusterState, copies: number): number =>
  state.peers.size === 2 && tieBreakerOf(state) !== undefined ? Math.min(1, copies) : copies;

export const setTieBreaker = defineCommand({
  name: 'tie-breaker.set',
  schema: Closed({ store: Null(TieBreakerRecord) }),
  apply: (change, { store }) => {
    if (store === null) tieBreakers.delete(change, KEY);
    else tieBreakers.put(change, KEY, store);
    return OK;
  },
});
