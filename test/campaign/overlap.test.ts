import { describe, expect, it } from 'vitest';
import {
  type ReplicaLife,
  closestHandover,
  livingSpans,
  overlapsOf,
  recoveriesOf,
  type Span,
  totalMs,
} from './overlap.ts';

const span = (fromMs: number, toMs: number): Span => ({ fromMs, toMs });
const replica = (generation: string, host: number, ...spans: readonly Span[]): ReplicaLife => ({
  task: 'one',
  slot: 0,
  generation,
  host,
  replica: `${generation}@${host}`,
  spans,
});

describe('overlaps of exclusive replicas', () => {
  it('are none when one ends before the next begins', () => {
    const lives = [replica('1.1', 1, span(0, 1_000)), replica('1.2', 2, span(1_010, 2_000))];
    expect(overlapsOf(lives, [])).toEqual([]);
    expect(closestHandover(lives, [])).toBe(10);
  });

  it('are counted from the later first tick to the earlier last one', () => {
    const found = overlapsOf([replica('1.1', 1, span(0, 1_500)), replica('1.2', 2, span(1_000, 2_000))], []);
    expect(found).toMatchObject([{ fromMs: 1_000, toMs: 1_500, afterThaw: false }]);
    expect(totalMs(found)).toBe(500);
  });

  it('count one tick of the clock when both show the same moment', () => {
    expect(totalMs(overlapsOf([replica('1.1', 1, span(0, 1_000)), replica('1.2', 2, span(1_000, 2_000))], []))).toBe(
      10,
    );
  });

  it('hide in no silence: a starved replica lives', () => {
    const starved = replica('1.1', 1, span(0, 1_000), span(5_000, 6_000));
    expect(totalMs(overlapsOf([starved, replica('1.2', 2, span(2_000, 3_000))], []))).toBe(1_000);
  });

  it('include a fenced replica that ticks after its successor began, even if its host was frozen meanwhile', () => {
    const lives = [replica('1.1', 1, span(0, 1_000), span(20_000, 20_000)), replica('1.2', 2, span(3_000, 30_000))];
    for (const freezes of [[], [{ host: 1, ...span(1_000, 6_000) }], [{ host: 1, ...span(15_000, 20_000) }]])
      expect(overlapsOf(lives, freezes)).toMatchObject([{ afterThaw: false }]);
  });

  it('of several replicas of one slot are all found, and those of other slots are not mixed up', () => {
    const lives = [1, 2, 3].map((host) => replica(`1.${host}`, host, span(0, 100)));
    expect(overlapsOf(lives, [])).toHaveLength(3);
    expect(overlapsOf([replica('1.1', 1, span(0, 100)), { ...replica('1.2', 2, span(0, 100)), slot: 1 }], [])).toEqual(
      [],
    );
  });
});

describe('a frozen host', () => {
  const freeze = { host: 1, fromMs: 1_000, toMs: 6_000 };
  const frozen = replica('1.1', 1, span(0, 1_005), span(6_010, 6_300));

  it('runs no replica while it is frozen', () => {
    expect(livingSpans(frozen, [freeze])).toEqual([span(0, 1_005), span(6_010, 6_300)]);
    expect(overlapsOf([frozen, replica('1.2', 2, span(5_000, 5_900))], [freeze])).toEqual([]);
  });

  it('is told apart for what its replica does after the thaw', () => {
    const found = overlapsOf([frozen, replica('1.2', 2, span(5_000, 9_000))], [freeze]);
    expect(found).toMatchObject([{ fromMs: 6_010, toMs: 6_300, afterThaw: true }]);
  });

  it('is excused no longer than boot needs', () => {
    const stays = replica('1.1', 1, span(0, 1_005), span(6_010, 9_000));
    expect(overlapsOf([stays, replica('1.2', 2, span(5_000, 9_000))], [freeze])).toMatchObject([{ afterThaw: false }]);
  });

  it('excuses no other host', () => {
    const elsewhere = { ...freeze, host: 3 };
    expect(overlapsOf([frozen, replica('1.2', 2, span(5_000, 5_900))], [elsewhere])).toMatchObject([
      { afterThaw: false },
    ]);
  });
});

describe('recoveries', () => {
  const strike = { hosts: [1], atMs: 1_000, untilMs: 9_000 };

  it('count from the strike where the machine is lost', () => {
    const lives = [replica('1.1', 1, span(0, 990)), replica('1.2', 2, span(6_000, 9_000))];
    expect(recoveriesOf(lives, [{ ...strike, replicasLiveOn: false }])).toEqual([{ slot: 'one[0]', elapsedMs: 5_000 }]);
  });

  it("count from the replica's own end where it outlives the strike", () => {
    const lives = [replica('1.1', 1, span(0, 4_000)), replica('1.2', 2, span(6_000, 9_000))];
    expect(recoveriesOf(lives, [{ ...strike, replicasLiveOn: true }])).toEqual([{ slot: 'one[0]', elapsedMs: 2_000 }]);
  });

  it('are none where nothing had to be replaced', () => {
    expect(recoveriesOf([replica('1.1', 1, span(0, 9_000))], [{ ...strike, replicasLiveOn: true }])).toEqual([]);
  });
});
