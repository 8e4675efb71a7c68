import { describe, expect, it, vi } from 'vitest';
import { createFactsStore } from '#core/peer/facts-store.ts';
import { createFactsSync } from '#core/peer/facts-sync.ts';
import type { HostFacts } from '#core/peer/types.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { incarnation, nodeId, taskId } from '#model/ids.ts';

// Anti-entropy (Demers et al. 1987): last writer wins per (incarnation, version); whoever misses a delta asks for all.

const A = nodeId('A');
const B = nodeId('B');
const head = (cpuUsage: number): HostFacts => ({
  name: 'a',
  addresses: ['/x'],
  bootProbe: [],
  agentVersion: '0',
  wireVersion: 1,
  os: 'linux',
  arch: 'x64',
  runtimes: ['process'],
  problems: [],
  canFence: true,
  resources: { cpus: 2, memoryBytes: 1, diskBytes: 1, gpus: [], devices: [] },
  load: {
    cpuUsage,
    cpuFrequencyMHz: null,
    memoryUsedBytes: 0,
    diskUsedBytes: 0,
    temperatureC: null,
    battery: null,
    fansRpm: [],
    gpus: [],
  },
  labels: {},
  priority: 0,
  witness: false,
  images: [],
});
const replica = (n: number, state: ReplicaFact['state'] = 'running'): ReplicaFact => ({
  taskId: taskId(`t${n}`),
  slot: 0,
  generation: { epoch: 1, g: 1 },
  state,
  health: 'none',
  startedAt: null,
  exitCode: null,
  restarts: 0,
  error: '',
  handle: '',
  ports: [],
});
const all = () => true;

function pair() {
  const a = createFactsStore(A, incarnation(1));
  const b = createFactsStore(B, incarnation(1));
  const give = (deltas: ReturnType<typeof a.updateOwn>) =>
    deltas.map((delta) => b.receive({ type: 'facts-delta', delta }, all));
  return { a, b, give };
}

describe('facts book', () => {
  it('a partial digest is answered only for the peer that it names', () => {
    const { a, b } = pair();
    a.updateOwn({ head: head(0.1) });
    b.updateOwn({ head: head(0.1) });
    expect(a.receive(b.digestOf(A), all).replies).toEqual([]);
    for (const reply of a.receive(b.digest(false), all).replies) b.receive(reply, all);
    expect(b.digestOf(A)).toMatchObject({ digest: [[A, 1, a.own()?.version]] });
    a.updateOwn({ head: head(0.2) });
    expect(a.receive(b.digestOf(A), all).replies).toEqual([{ type: 'facts-full', facts: a.own() }]);
  });

  it('deltas in order rebuild the document, removed replicas included', () => {
    const { a, b } = pair();
    a.updateOwn({ head: head(0.1) });
    const own = a.own();
    if (own) b.receive({ type: 'facts-full', facts: own }, all);
    for (const deltas of [
      a.updateOwn({ copies: [replica(1), replica(2)] }),
      a.updateOwn({ copies: [replica(2, 'stopping')] }),
      a.updateOwn({ head: head(0.9) }),
    ])
      for (const delta of deltas) expect(b.receive({ type: 'facts-delta', delta }, all).changed).toEqual([A]);
    expect(b.all.get(A)).toEqual(a.own());
  });

  it('a change too large for one frame travels in parts that join on', () => {
    const { a, b } = pair();
    a.updateOwn({ head: head(0) });
    const own = a.own();
    if (own) b.receive({ type: 'facts-full', facts: own }, all);
    const deltas = a.updateOwn({ copies: Array.from({ length: 200 }, (_, i) => replica(i)) });
    expect(deltas.length).toBe(4);
    for (const delta of deltas) b.receive({ type: 'facts-delta', delta }, all);
    expect(b.all.get(A)?.copies.length).toBe(200);
  });

  it('a head that only some were told is no gap: the next delta brings it along', () => {
    const { a, b } = pair();
    a.updateOwn({ head: head(0.1) });
    const own = a.own();
    if (own) b.receive({ type: 'facts-full', facts: own }, all);
    a.updateOwn({ head: head(0.5), quiet: true });
    a.updateOwn({ head: head(0.7), quiet: true });
    const [delta] = a.updateOwn({ copies: [replica(1)] });
    expect(delta && b.receive({ type: 'facts-delta', delta }, all).changed).toEqual([A]);
    expect(b.all.get(A)).toEqual(a.own());
  });

  it('a gap is noticed and asked for, not applied', () => {
    const { a, b } = pair();
    a.updateOwn({ head: head(0) });
    const own = a.own();
    if (own) b.receive({ type: 'facts-full', facts: own }, all);
    a.updateOwn({ copies: [replica(1)] });
    const [later] = a.updateOwn({ copies: [replica(1), replica(2)] });
    expect(later && b.receive({ type: 'facts-delta', delta: later }, all)).toEqual({
      changed: [],
      replies: [{ type: 'facts-want', nodes: [A] }],
    });
    const [full] = a.receive({ type: 'facts-want', nodes: [A] }, all).replies;
    if (full) b.receive(full, all);
    expect(b.all.get(A)).toEqual(a.own());
  });

  it('an older document never replaces a newer one; a higher incarnation does', () => {
    const { a, b, give } = pair();
    give(a.updateOwn({ head: head(0.5) }));
    const old = a.own();
    give(a.updateOwn({ head: head(0.6) }));
    if (a.own()) b.receive({ type: 'facts-full', facts: a.own() as NonNullable<typeof old> }, all);
    if (old) expect(b.receive({ type: 'facts-full', facts: old }, all).changed).toEqual([]);
    const reborn = createFactsStore(A, incarnation(2));
    reborn.updateOwn({ head: head(0.1) });
    expect(b.receive({ type: 'facts-full', facts: reborn.own() as NonNullable<typeof old> }, all).changed).toEqual([A]);
    expect(b.all.get(A)?.load.cpuUsage).toBe(0.1);
  });

  it('nobody speaks for this peer, and strangers are not listened to', () => {
    const { a, b } = pair();
    a.updateOwn({ head: head(0.1) });
    b.updateOwn({ head: head(0.2) });
    const forged = { ...(a.own() as NonNullable<ReturnType<typeof a.own>>), nodeId: B, version: 99 };
    expect(b.receive({ type: 'facts-full', facts: forged }, all).changed).toEqual([]);
    expect(
      b.receive({ type: 'facts-full', facts: a.own() as NonNullable<ReturnType<typeof a.own>> }, () => false).changed,
    ).toEqual([]);
  });

  it('a digest gives what the other lacks and asks for what it has newer', () => {
    const { a, b } = pair();
    a.updateOwn({ head: head(0.1) });
    b.updateOwn({ head: head(0.2) });
    const { replies } = b.receive(a.digest(false), all);
    expect(replies.map((r) => r.type).sort()).toEqual(['facts-full', 'facts-want']);
  });
});

it('replicas that are adopted before the first head enter the facts, with the notice that starts their backups', () => {
  const emitted: unknown[] = [];
  const config = { factsDebounceMs: 0, factsHeadMs: 1000, factsPerPeerMs: 1, membership: { fullMeshPeers: 9 } };
  const ctx = {
    self: A,
    config,
    now: () => 0,
    peerCount: () => 1,
    leader: () => null,
    emit: emitted.push.bind(emitted),
  };
  const none = () => undefined;
  const deps = {
    replicas: () => [replica(1)],
    epoch: none,
    links: none,
    tieBreaker: none,
    neighbours: () => [],
    members: () => new Map(),
  };
  const sync = createFactsSync(ctx as never, incarnation(1), { ...deps, firstVersion: 0 } as never);
  sync.replicasChanged();
  sync.tick();
  sync.head(head(0));
  expect(sync.all.get(A)?.copies).toEqual([replica(1)]);
  expect(emitted).toContainEqual({ type: 'notify', notice: { type: 'replicas-changed' } });
});

it('a large cluster gets no gossip of deltas that few peers could apply: while an agent starts, and after it refutes', () => {
  let now = 0;
  const emitted: { type: string }[] = [];
  const config = { factsHeadMs: 60_000, factsPerPeerMs: 1, membership: { fullMeshPeers: 20 } };
  const emit = emitted.push.bind(emitted);
  const ctx = { self: A, config, now: () => now, peerCount: () => 50, leader: () => B, emit };
  const members = () => new Map([[nodeId('C'), { status: 'alive', connected: false }]]);
  const deps = {
    epoch: () => undefined,
    links: () => undefined,
    tieBreaker: () => undefined,
    neighbours: () => [B],
    members,
    firstVersion: 0,
  };
  const sync = createFactsSync(ctx as never, incarnation(1), deps as never);
  const effectsOf = (name: string): string[] => {
    sync.head({ ...head(0), name });
    return emitted.splice(0).map(({ type }) => type);
  };
  expect(['a', 'b'].map(effectsOf)).toEqual([['send'], ['send']]);
  now = 20_000;
  expect(effectsOf('c')).toEqual(['send', 'publish']);
  sync.setIncarnation(incarnation(2));
  expect(effectsOf('c')).toEqual(['send']);
});

it("another peer's whole document counts as a change of replicas only if they differ, or it has restarted", () => {
  const emit = vi.fn();
  const deps = { allowed: () => true, firstVersion: 0 };
  const sync = createFactsSync({ self: A, now: () => 0, emit } as never, incarnation(1), deps as never);
  let version = 0;
  const isChange = (replicas: ReplicaFact[], run = 1): boolean => {
    const before = sync.all.get(B)?.copies;
    const facts = { ...head(++version), nodeId: B, incarnation: incarnation(run), version, copies: replicas };
    emit.mockClear();
    sync.receive(B, { type: 'facts-full', facts }, false);
    expect(sync.all.get(B)).toEqual(facts);
    expect(emit).toHaveBeenCalledTimes(sync.all.get(B)?.copies === before ? 0 : 1);
    return emit.mock.calls.length > 0;
  };
  expect(isChange([replica(1)])).toBe(true);
  expect(isChange([replica(1)])).toBe(false);
  expect(isChange([replica(1, 'stopping')])).toBe(true);
  expect(isChange([replica(1, 'stopping')], 2)).toBe(true);
});
