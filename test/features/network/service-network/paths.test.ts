import { beforeEach, describe, expect, it, vi } from 'vitest';
import type { MemberStatus } from '#core/membership/types.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import type { FeatureContext } from '#features/context.ts';
import { networkCore } from '#features/network/service-network/core/commands.ts';
import { Paths, type ProbeResult, type Target } from '#features/network/service-network/core/paths.ts';
import { machines } from '#features/network/service-network/core/records.ts';
import { tunnelsFrom } from '#features/network/service-network/core/tunnels.ts';
import { pathChecks } from '#features/network/service-network/service/path-checks.ts';
import { probePath } from '#features/network/service-network/service/path-probe.ts';
import { encodeCbor } from '#model/cbor.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId } from '#model/ids.ts';
import type { PeerRecord } from '#model/records.ts';
import { admit, type Draft, init, START } from '#test/core/state/fixtures.ts';
import { sampleTopology } from '#test/fixtures/network-rules.ts';

vi.mock('#features/network/service-network/service/path-probe.ts');

const TUNNEL = { transport: 'wireguard', port: 7500 } as const;
const ROUND_MS = 2000;
/** Rounds until new targets are probed. */
const SETTLING = 5;

type Network = (from: number, to: number) => ProbeResult;
const working: Network = () => 'answered';
const blocking =
  (isBlocked: (machine: number) => boolean): Network =>
  (from, to) =>
    isBlocked(from) || isBlocked(to) ? 'lost' : 'answered';

/** Machines 0 to `size - 1`, which probe in step and see each other's faults. */
function cluster(size: number) {
  const all = Array.from({ length: size }, () => new Paths());
  const suspects = new Set<number>();
  const where = (isSo: (paths: Paths) => boolean): number[] => all.flatMap((paths, i) => (isSo(paths) ? i : []));
  const isolated = () => where((paths) => typeof paths.isolation(TUNNEL) === 'object');
  let now = 0;
  /** Returns every machine that blamed itself at any time. */
  const run = (rounds: number, network: Network): number[] => {
    const blamed = new Set<number>();
    for (let round = 0; round < rounds; round++, now += ROUND_MS) {
      const faulty = new Set(isolated());
      const targets = all.map((_, i) => ({
        node: nodeId(`n${i}`),
        name: `n${i}`,
        key: '',
        isSuspect: suspects.has(i),
        isFaulty: faulty.has(i),
      }));
      for (const [from, paths] of all.entries()) {
        const due = paths.startRound(targets.toSpliced(from, 1), now);
        if (due.length > 6) throw new Error(`${due.length} probes in one round`);
        paths.endRound(new Map(due.map((node) => [node, network(from, Number(node.slice(1)))])));
      }
      for (const i of isolated()) blamed.add(i);
    }
    return [...blamed].sort((a, b) => a - b);
  };
  const unreachable = () =>
    all
      .map((paths) => paths.brokenPaths(TUNNEL))
      .map((one) => (typeof one === 'string' ? '' : one.unreachable?.join()));
  run(SETTLING, working);
  return { all, suspects, run, isolated, unreachable, where };
}

describe('who is at fault', () => {
  it.each([3, 4, 20])('of %i machines, the blocked one after four rounds, until it is reached again', (size) => {
    const { all, run, unreachable } = cluster(size);
    const network = blocking((i) => i === 1);
    run(3, working);
    expect(run(3, network)).toEqual([]);
    expect(run(1, network)).toEqual([1]);
    expect(all[1]?.isolation(TUNNEL)).toMatchObject({
      affects: ['service-network'],
      remedy: expect.stringContaining('UDP port 7500'),
    });
    expect(run(30, network)).toEqual([1]);
    expect(unreachable().join('')).toBe('');
    run(1, working);
    expect(all[1]?.isolation(TUNNEL)).toBe('healthy');
  });

  it('not a machine whose first targets are all blocked', () => {
    expect(
      cluster(12).run(
        40,
        blocking((i) => i < 6),
      ),
    ).toEqual([0, 1, 2, 3, 4, 5]);
  });

  it('not the last two that reach each other, once they have found each other', () => {
    const { run, isolated } = cluster(30);
    const network = blocking((i) => i < 28);
    run(20, network);
    expect(isolated()).toHaveLength(28);
    expect(run(40, network)).toHaveLength(28);
  });

  it('everybody in the same round if the port is closed everywhere', () => {
    const { run } = cluster(3);
    expect(run(4, () => 'lost')).toEqual([0, 1, 2]);
  });

  it('neither of two machines, which both report the path', () => {
    const { run, unreachable } = cluster(2);
    expect(run(20, () => 'lost')).toEqual([]);
    expect(unreachable()).toEqual(['n1', 'n0']);
  });

  it('neither end of a single broken path, which both find', () => {
    const { run, unreachable } = cluster(20);
    expect(run(20, (from, to) => (from + to === 1 ? 'lost' : 'answered'))).toEqual([]);
    expect(unreachable()).toEqual(['n1', 'n0', ...Array<string>(18).fill('')]);
  });

  it('not the healthy machine that is left with a blocked one, whose fault stays', () => {
    const { all, suspects, run } = cluster(3);
    const network = blocking((i) => i === 1);
    run(4, network);
    suspects.add(2);
    expect(run(20, network)).toEqual([]);
    expect(all[1]?.isolation(TUNNEL)).toBe('unknown');
  });

  it('nobody when three of every four probes are lost, or none tells anything', () => {
    const { run, unreachable } = cluster(3);
    for (let i = 0; i < 20; i++) expect([...run(3, () => 'lost'), ...run(1, working)]).toEqual([]);
    expect(run(20, () => 'unknown')).toEqual([]);
    expect(unreachable().join('')).toBe('');
  });

  it('reports a path that loses only full-size packets', () => {
    const { run, where } = cluster(3);
    const narrow = () => where((paths) => paths.packetSize() !== 'healthy');
    const network: Network = (from) => (from === 2 ? 'small-only' : 'answered');
    run(9, network);
    expect(narrow()).toEqual([]);
    expect(run(1, network)).toEqual([]);
    expect(narrow()).toEqual([2]);
    run(1, working);
    expect(narrow()).toEqual([]);
  });
});

describe('which targets count', () => {
  beforeEach(() => void vi.mocked(probePath).mockResolvedValue('lost'));

  interface Scene {
    readonly status?: MemberStatus;
    readonly record?: Partial<PeerRecord>;
    readonly isConnected?: boolean;
    readonly rounds?: number;
  }

  /** Whether n1 blames itself when it reaches neither n2 nor n3, which the scene describes. */
  async function blamesItself({ status = 'alive', record, isConnected = true, rounds = 20 }: Scene) {
    const n3 = nodeId('n3');
    const base = createState(createCatalog([networkCore]));
    const run = (draft: Draft, by = 'n1') =>
      expect(apply(base, logIndex(base.applied + 1), { ...draft, by, at: START } as Command).result.ok).toBe(true);
    for (const draft of [init, admit('n2'), admit('n3')]) run(draft);
    run({ type: 'setting.set', key: 'cluster.version', value: '14' });
    run({ type: 'feature', name: 'network.configure', body: { values: { range: '10.200.0.0/14' }, overwrite: true } });
    for (const i of [1, 2, 3]) {
      const body = { address: `192.0.2.${i}`, mtu: 1500, publicKey: `${String(i).repeat(43)}=` };
      run({ type: 'feature', name: 'network.register', body }, `n${i}`);
    }
    const state = { ...base, peers: new Map(base.peers).set(n3, { ...(base.peers.get(n3) as PeerRecord), ...record }) };
    const members = new Map([
      [nodeId('n2'), { status: 'alive' }],
      [n3, { status }],
    ]);
    let now = 0;
    const ctx = {
      driver: { peer: { state: () => state, members: () => members, facts: () => new Map() } },
      transport: { self: 'n1', request: async (to: string) => encodeCbor(to !== n3 || isConnected) },
      clock: { mono: () => now },
    } as unknown as FeatureContext;
    const [tunnel] = pathChecks(ctx, new Paths(), () => ({
      ...sampleTopology('wireguard'),
      others: tunnelsFrom(machines.all(state), 'wireguard', nodeId('n1')),
    }));
    for (let i = 0; i < rounds; i++, now += ROUND_MS)
      if (typeof (await tunnel?.run(new AbortController().signal)) === 'object') return true;
    return false;
  }

  it('living machines on the service network', async () => {
    expect(await blamesItself({ rounds: SETTLING + 4 })).toBe(true);
  });

  it.each<Scene>([
    { status: 'dead' },
    { status: 'suspect' },
    { status: 'agent-down' },
    { status: 'left' },
    { record: { maintenance: 'restart' } },
    { record: { witness: true } },
    { isConnected: false },
    { rounds: SETTLING + 3 },
  ])('not %j', async (scene) => {
    expect(await blamesItself(scene)).toBe(false);
  });
});

describe('behind NAT', () => {
  /** After 20 rounds in which neither `vm` nor `home` answers, or only `vm`. */
  function failing(home: Partial<Target>, vm: ProbeResult): Paths {
    const target = (name: string): Target => ({ node: nodeId(name), name, key: '', isSuspect: false, isFaulty: false });
    const targets = [
      { ...target('vm'), obstacle: 'nat' as const },
      { ...target('home'), ...home },
    ];
    const paths = new Paths();
    for (let round = 0; round < 20; round++)
      paths.endRound(
        new Map(paths.startRound(targets, round * ROUND_MS).map((node) => [node, node === 'vm' ? vm : 'lost'])),
      );
    return paths;
  }

  it('a machine does not blame itself when only its path to the forwarder is known to fail', () => {
    const paths = failing({ obstacle: 'relayed', forwarder: 'vm' }, 'lost');
    expect(paths.isolation(TUNNEL)).toBe('unknown');
    expect(paths.brokenPaths(TUNNEL)).toMatchObject({
      affects: [],
      remedy: expect.stringMatching(/^NAT.*UDP port 7500/),
    });
  });

  it.each<[Partial<Target>, Parameters<Paths['brokenPaths']>[0], string]>([
    [{ obstacle: 'relayed', forwarder: 'vm' }, TUNNEL, 'vm forwards'],
    [{ obstacle: 'relayed' }, TUNNEL, 'add a machine that both reach'],
    [{ obstacle: 'nat' }, { ...TUNNEL, transport: 'vxlan' }, '--transport wireguard'],
    [{ obstacle: 'relayed' }, { ...TUNNEL, transport: 'routes' }, '--transport wireguard'],
    [{}, { ...TUNNEL, overlaps: [{}] }, 'overlaps the range'],
  ])('%j with %j does not blame the port', (home, settings, remedy) => {
    const fault = failing(home, 'answered').brokenPaths(settings);
    expect(fault).toMatchObject({ remedy: expect.stringContaining(remedy) });
    expect(JSON.stringify(fault)).not.toContain('UDP');
  });
});
