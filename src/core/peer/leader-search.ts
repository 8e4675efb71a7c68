import type { MonoMs, NodeId } from '../../model/ids.ts';
import { type PeerContext, later } from './context.ts';

// Beyond the full mesh a peer stays connected to its neighbours on the ring and to the voters it knows of. One without records
// yet, or with old ones, may know none that still vote: it would follow nobody for ever. While it hears of no master it
// dials the others, a few at a time. And who leads may have joined while this peer was away: then it is on no list here, and what
// it says is dropped. So a peer without a master takes the word of a voter on who belongs to the cluster (`topology.vouch`), until
// its records are current.

/** An election may take this long without anybody looking for its winner. */
const PATIENCE_MS = 4_000;
const NEXT_MS = 2_000;
const AT_ONCE = 8;

export interface LeaderSearch {
  /** Whom to be connected to for the search, among `ids`: nobody while there is a master. */
  among(ids: readonly NodeId[]): readonly NodeId[];
  /** No master is heard of for longer than an election takes, or since the start. */
  lost(): boolean;
  leaderChanged(leader: NodeId | null): void;
  nextWake(): MonoMs | undefined;
  /** Goes on to the next few. */
  tick(): void;
}

export function createLeaderSearch(ctx: PeerContext, startedAt: MonoMs): LeaderSearch {
  // A start is no election: the first few are asked at once.
  let nextAt: MonoMs | undefined = (startedAt + NEXT_MS) as MonoMs;
  let from: number | undefined = 0;

  return {
    among: (ids) => {
      if (from === undefined) return [];
      const others = ids.filter((id) => id !== ctx.self);
      const start = others.length === 0 ? 0 : from % others.length;
      return [...others.slice(start), ...others.slice(0, start)].slice(0, AT_ONCE);
    },
    lost: () => from !== undefined,
    leaderChanged: (leader) => {
      from = undefined;
      nextAt = leader === null ? later(ctx, PATIENCE_MS) : undefined;
    },
    nextWake: () => nextAt,
    tick: () => {
      from = from === undefined ? 0 : from + AT_ONCE;
      nextAt = later(ctx, NEXT_MS);
    },
  };
}
