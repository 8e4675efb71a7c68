import { describe, expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import type { FeatureContext } from '#features/context.ts';
import { networkCore } from '#features/network/service-network/core/commands.ts';
import { judgeEncryption, wireguardReport } from '#features/network/service-network/core/encryption.ts';
import { machines } from '#features/network/service-network/core/records.ts';
import { tunnelsFrom } from '#features/network/service-network/core/tunnels.ts';
import type { Transport } from '#features/network/service-network/model.ts';
import { transportToSet } from '#features/network/service-network/service/encryption.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId } from '#model/ids.ts';
import { admit, type Draft, init, START } from '#test/core/state/fixtures.ts';

const NODES = ['n1', 'n2', 'n3'].map(nodeId);

function cluster(transport: Transport, version: number) {
  const state = createState(createCatalog([networkCore]));
  const run = (draft: Draft, by = 'n1') =>
    expect(apply(state, logIndex(state.applied + 1), { ...draft, by, at: START } as Command).result.ok).toBe(true);
  const upgrade = (value: number) => run({ type: 'setting.set', key: 'cluster.version', value: String(value) });
  const configure = (values: object, overwrite = true) =>
    run({ type: 'feature', name: 'network.configure', body: { values, overwrite } });
  run(init);
  for (const node of NODES.slice(1)) run(admit(node));
  upgrade(version);
  configure({ range: '10.200.0.0/14', port: 7500, transport }, false);
  return {
    upgrade,
    configure,
    register: (...have: boolean[]) => {
      for (const [i, node] of NODES.slice(0, have.length).entries()) {
        const wireguard = wireguardReport(state, node, have[i] === true);
        const endpoint = { address: `192.0.2.${i + 1}`, mtu: 1500, publicKey: `${'A'.repeat(43)}=` };
        run(
          { type: 'feature', name: 'network.register', body: { ...endpoint, ...(wireguard && { wireguard }) } },
          node,
        );
      }
    },
    tunnels: () => NODES.map((node) => tunnelsFrom(machines.all(state), transport, node).length),
    /** For each machine: `out` if containers avoid it, and `told` if only its status has a line. */
    verdicts: (dead = '') =>
      NODES.map((node) => {
        const result = judgeEncryption(state, node, (other) => other !== dead);
        return typeof result === 'string' ? result : result.affects.length > 0 ? 'out' : 'told';
      }),
    next: (setting = 'auto') =>
      transportToSet({
        driver: { peer: { state: () => state } },
        settings: { network: { transport: setting } },
      } as unknown as FeatureContext),
  };
}

describe('a machine without WireGuard', () => {
  it('runs containers alone, keeps them when others join, and gets its tunnels once it has WireGuard', () => {
    const { register, tunnels, verdicts } = cluster('wireguard', 15);
    register(false);
    expect(verdicts()[0]).toBe('healthy');
    register(false, true, true);
    expect([tunnels(), verdicts()]).toEqual([
      [0, 1, 1],
      ['told', 'out', 'out'],
    ]);
    expect(verdicts('n1').slice(1)).toEqual(['healthy', 'healthy']);
    register(true, true, true);
    expect([tunnels(), new Set(verdicts())]).toEqual([[2, 2, 2], new Set(['healthy'])]);
  });

  it('gets no containers if it joins later, or loses WireGuard', () => {
    const { register, verdicts } = cluster('wireguard', 15);
    register(true, false, true);
    for (const dead of ['', 'n1']) expect(verdicts(dead)).toEqual(['healthy', 'out', 'healthy']);
    register(false, false, true);
    expect(verdicts().slice(1)).toEqual(['out', 'healthy']);
  });
});

describe('a cluster of an earlier release with vxlan', () => {
  it('changes to WireGuard once all machines are upgraded and have it', () => {
    const { register, upgrade, configure, next, verdicts } = cluster('vxlan', 14);
    configure({ domain: 'lab.internal' });
    register(true, true, true);
    expect(next()).toBeUndefined();
    upgrade(15);
    register(true, false, true);
    expect([next(), verdicts()]).toEqual([undefined, ['healthy', 'told', 'healthy']]);
    register(true, true, true);
    expect([next(), next('vxlan')]).toEqual(['wireguard', 'vxlan']);
  });

  it('keeps the transport that its owner has configured', () => {
    const { register, upgrade, configure, next, verdicts } = cluster('vxlan', 14);
    configure({ transport: 'vxlan' });
    upgrade(15);
    register(true, true, true);
    expect(next()).toBe('vxlan');
    configure({ transport: 'vxlan' });
    register(true, false, true);
    expect([next(), new Set(verdicts())]).toEqual([undefined, new Set(['healthy'])]);
  });
});
