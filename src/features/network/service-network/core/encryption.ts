import { peerName } from '#core/state/peer-name.ts';
import type { ClusterState } from '#core/state/types.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import type { CheckResult } from '#model/machine-faults.ts';
import { ENCRYPTION_VERSION, type Endpoint } from '../model.ts';
import { CHOSEN_ID, configOf, configs, machines } from './records.ts';
import { lacksTunnel } from './tunnels.ts';

// Traffic between machines is plain only by the owner's choice. README.md has the cases.

/** Whether it uses `vxlan` because, under an earlier release, its first machine lacked WireGuard. */
export const hasFallenBack = (state: ClusterState): boolean =>
  clusterSupports(state, ENCRYPTION_VERSION) &&
  configOf(state).transport === 'vxlan' &&
  configs.get(state, CHOSEN_ID) === undefined;

/**
 * The `wireguard` of a machine's registration. One that has had a tunnel never registers that it lacks one, because that could draw
 * all containers to it.
 */
export function wireguardReport(state: ClusterState, self: NodeId, hasWireguard: boolean): Endpoint['wireguard'] {
  if (hasFallenBack(state)) return hasWireguard ? 'ready' : undefined;
  const known = machines.get(state, self);
  const needsIt = clusterSupports(state, ENCRYPTION_VERSION) && configOf(state).transport === 'wireguard';
  const hasHadTunnel = known !== undefined && !lacksTunnel(known) && machines.all(state).size > 1;
  return needsIt && !hasWireguard && !hasHadTunnel ? 'lacking' : undefined;
}

export const canEncrypt = (state: ClusterState): boolean =>
  [...machines.all(state).values()].every(({ wireguard }) => wireguard === 'ready');

const INSTALL = 'install wireguard-tools, and wireguard-go if the kernel lacks WireGuard';

/**
 * Containers that cannot reach each other must not be spread, so they stay on the side of the oldest machine: the machines with WireGuard,
 * or that one alone if it lacks it and lives. The others have a fault, which keeps containers away.
 */
export function judgeEncryption(state: ClusterState, self: NodeId, isAlive: (node: NodeId) => boolean): CheckResult {
  const all = [...machines.all(state)].sort(([, a], [, b]) => a.index - b.index);
  const own = machines.get(state, self);
  if (all.length < 2 || own === undefined) return 'healthy';
  if (hasFallenBack(state) && own.wireguard !== 'ready')
    return { affects: [], cause: 'traffic between machines is not encrypted until it has WireGuard', remedy: INSTALL };
  const [oldest = self, machine] =
    all.find(([id, one]) => !lacksTunnel(one) || id === self || isAlive(id as NodeId)) ?? [];
  if (lacksTunnel(own))
    return {
      affects: oldest === self ? [] : ['service-network'],
      cause: 'it lacks WireGuard, so no traffic of containers passes between it and other machines',
      remedy: INSTALL,
    };
  if (!lacksTunnel(machine)) return 'healthy';
  const name = peerName(state, oldest as NodeId);
  return {
    affects: ['service-network'],
    cause: `containers stay on ${name}, which lacks the WireGuard to reach this machine`,
    remedy: `on ${name}, ${INSTALL}`,
  };
}
