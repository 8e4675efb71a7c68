import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { holdersFor, type StoreCandidate, storeCandidates } from '#core/backup/holders.ts';
import { createState } from '#core/state/snapshot.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import type { PeerRecord } from '#model/records.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { nodeFacts } from '../master/harness.ts';

const GIB = 2 ** 30;
const machine = (n: number, fields: Partial<StoreCandidate> = {}): StoreCandidate => ({
  id: nodeId(`12D3KooW${n}`),
  freeBytes: 100 * GIB,
  zone: undefined,
  ...fields,
});
const machines = (count: number): StoreCandidate[] => Array.from({ length: count }, (_, n) => machine(n));
const sets: DataSetId[] = Array.from({ length: 3000 }, (_, n) => dataSetOf(`task-${Math.floor(n / 3)}`, n % 3));
const NOBODY = new Set<NodeId>();
const choose = (set: DataSetId, among: readonly StoreCandidate[], copies = 2): NodeId[] =>
  holdersFor(set, among, copies, NOBODY);

/** Copies that stand elsewhere after the change, as a share of all. */
const moved = (before: readonly StoreCandidate[], after: readonly StoreCandidate[], copies: number): number => {
  const news = sets.map((set) => {
    const was = new Set(choose(set, before, copies));
    return choose(set, after, copies).filter((id) => !was.has(id)).length;
  });
  return news.reduce((a, b) => a + b, 0) / (sets.length * copies);
};

describe('holders of a data set', () => {
  it('are as many as wanted, or as there are, each once, whoever asks and in whatever order', async () => {
    await fc.assert(
      fc.property(fc.integer({ min: 0, max: 12 }), fc.integer({ min: 1, max: 7 }), fc.nat(2999), (count, copies, n) => {
        const among = machines(count);
        const set = sets[n] as DataSetId;
        const found = choose(set, among, copies);
        expect(new Set(found).size).toBe(Math.min(count, copies));
        expect(choose(set, among.toReversed(), copies)).toEqual(found);
      }),
    );
  });

  it('stay when machines come and go: one of n moves about 1/n of the copies, and only its own', async () => {
    await fc.assert(
      fc.property(fc.integer({ min: 4, max: 24 }), fc.integer({ min: 1, max: 3 }), fc.nat(), (count, copies, n) => {
        const all = machines(count);
        const gone = all[n % count] as StoreCandidate;
        const rest = all.filter((m) => m !== gone);
        const share = moved(all, rest, copies);
        expect(share).toBeGreaterThan(0.6 / count);
        expect(share).toBeLessThan(1.5 / count);
        expect(moved(rest, all, copies)).toBeCloseTo(share);
        for (const set of sets.slice(0, 200)) {
          const kept = choose(set, all, copies).filter((id) => id !== gone.id);
          expect(choose(set, rest, copies)).toEqual(expect.arrayContaining(kept));
        }
      }),
      { numRuns: lacks('soak') ? 10 : 30 },
    );
  });

  it('have data by the space that is free', () => {
    const among = [machine(0), machine(1), machine(2, { freeBytes: 200 * GIB }), machine(3, { freeBytes: 0 })];
    const counts = new Map<NodeId, number>();
    for (const set of sets) for (const id of choose(set, among, 1)) counts.set(id, (counts.get(id) ?? 0) + 1);
    const share = among.map((m) => (counts.get(m.id) ?? 0) / sets.length);
    expect(share[3]).toBe(0);
    for (const [i, expected] of [0.25, 0.25, 0.5].entries())
      expect(Math.abs((share[i] ?? 0) - expected)).toBeLessThan(0.04);
  });

  it('are not changed by the ups and downs of free space once they hold it', () => {
    const among = machines(8);
    for (const set of sets.slice(0, 500)) {
      const now = choose(set, among);
      const later = among.map((m, i) => ({ ...m, freeBytes: m.freeBytes * (i % 2 === 0 ? 0.95 : 1.05) }));
      expect(holdersFor(set, later, 2, NOBODY, new Set(now)).toSorted()).toEqual(now.toSorted());
    }
  });

  it('stand in other zones than each other and than the machine that runs it, as far as there are any', () => {
    const among = ['a', 'a', 'a', 'b', 'b', 'c'].map((zone, n) => machine(n, { zone }));
    const runner = (among[0] as StoreCandidate).id;
    const zoneOf = (id: NodeId) => among.find((m) => m.id === id)?.zone;
    for (const set of sets.slice(0, 200)) {
      const zones = holdersFor(set, among, 2, new Set([runner])).map(zoneOf);
      expect(zones.toSorted()).toEqual(['b', 'c']);
      const three = holdersFor(set, among, 3, new Set([runner]));
      expect(three).not.toContain(runner);
      expect(new Set(three).size).toBe(3);
    }
  });

  it('are no witnesses, no drained machines, nor those that are not there', () => {
    const state = createState();
    const put = (id: string, fields: Partial<PeerRecord> = {}) =>
      state.peers.set(nodeId(id), {
        nodeId: nodeId(id),
        labels: {},
        witness: false,
        availability: 'active',
        ...fields,
      } as PeerRecord);
    put('ok', { labels: { zone: 'attic' } });
    put('witness', { witness: true });
    put('drained', { availability: 'drain' });
    put('dead');
    put('unheard');
    const facts = new Map(
      ['ok', 'witness', 'drained', 'dead', 'stranger'].map((name) => {
        const id = nodeId(name);
        return [id, nodeFacts(id, { labels: { zone: 'x' } })] as const;
      }),
    );
    const found = storeCandidates(state, facts, (id) => id !== nodeId('dead'));
    expect(found).toEqual([{ id: 'ok', freeBytes: 2 ** 40, zone: 'attic' }]);
  });
});
