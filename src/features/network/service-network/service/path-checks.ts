import { Type } from 'typebox';
import { readText } from '#adapters/host/sysfs.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { NodeId } from '#model/ids.ts';
import { type CheckResult, isAffected } from '#model/machine-faults.ts';
import { checker } from '#model/record-schemas.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import type { FeatureContext } from '#features/context.ts';
import { gatewayOf, subnetAt } from '../core/addresses.ts';
import type { Topology } from '../core/links.ts';
import type { Paths, ProbeResult, Target } from '../core/paths.ts';
import { METHOD_IS_CONNECTED, PROBE_PORT } from '../model.ts';
import { probePath, sendForwardProbe } from './path-probe.ts';
import { forwardProbeAddress, judgeForwarding, type ProbeCounts } from '../core/forwarding.ts';
import { linkDefect } from './kernel.ts';

const EVERY_MS = 2000;
const ASK_TIMEOUT_MS = 1000;
/** Time for the other end to report that the fault is its own. */
const BROKEN_PATH_DELAY_MS = 8000;

/** Longer than the peer takes to restore its own rules after a reload of the firewall. Two such periods must fail. */
const FORWARDING_EVERY_MS = 8000;

const checkAnswer = checker(Type.Boolean());

/** `topologyOf`: undefined while this machine is not on the service network. */
export function pathChecks(ctx: FeatureContext, paths: Paths, topologyOf: () => Topology | undefined): MachineCheck[] {
  const brokenPaths = (): CheckResult => {
    const topology = topologyOf();
    return topology === undefined ? 'healthy' : paths.brokenPaths(topology);
  };
  const probeRound = async (): Promise<CheckResult> => {
    const topology = topologyOf();
    const due = paths.startRound(topology ? targetsOf(ctx, topology) : [], ctx.clock.mono());
    if (topology === undefined) return 'healthy';
    const results = due.map(async (node) => [node, await probe(ctx, topology, node)] as const);
    paths.endRound(new Map(await Promise.all(results)));
    return paths.isolation(topology);
  };
  return [
    { kind: 'tunnel', everyMs: EVERY_MS, raiseAfterMs: 0, run: probeRound },
    { kind: 'tunnel-path', everyMs: EVERY_MS, raiseAfterMs: BROKEN_PATH_DELAY_MS, run: brokenPaths },
    { kind: 'tunnel-mtu', everyMs: EVERY_MS, raiseAfterMs: 0, run: () => paths.packetSize() },
  ];
}

export function forwardingCheck(
  topologyOf: () => Topology | undefined,
  readCounts: () => Promise<ProbeCounts | undefined>,
): MachineCheck {
  let counts: ProbeCounts | undefined;
  return {
    kind: 'forwarding',
    everyMs: FORWARDING_EVERY_MS,
    raiseAfterMs: FORWARDING_EVERY_MS,
    run: async () => {
      const topology = topologyOf();
      if (topology === undefined || topology.others.length === 0) return 'healthy';
      const before = counts;
      counts = await readCounts();
      const result = judgeForwarding(before, counts, topology);
      // A missing device or route loses the packets too, and has its own check.
      return typeof result === 'object' && linkDefect(topology, readText)?.isLocal ? 'unknown' : result;
    },
  };
}

/** The other living machines on the service network. */
export function targetsOf({ driver: { peer } }: FeatureContext, topology: Topology): Target[] {
  const state = peer.state();
  const isFaulty = (node: NodeId): boolean => isAffected(peer.facts().get(node), 'service-network');
  const ownKey = `${topology.transport} ${topology.range} ${topology.port} ${topology.uplink.address}`;
  return topology.others.flatMap(({ node, address, publicKey, via, isRelayed, nat }) => {
    const member = state.peers.get(node);
    const status = peer.members().get(node)?.status;
    if (member === undefined || member.witness || member.maintenance) return [];
    if (status !== 'alive' && status !== 'suspect') return [];
    return {
      node,
      name: member.name,
      key: `${ownKey} ${via ?? address} ${publicKey}`,
      isSuspect: status === 'suspect',
      isFaulty: isFaulty(node) || (via !== undefined && isFaulty(via)),
      obstacle: isRelayed ? 'relayed' : nat.here || nat.there ? 'nat' : undefined,
      forwarder: via && peerName(state, via),
    };
  });
}

async function probe({ transport }: FeatureContext, topology: Topology, node: NodeId): Promise<ProbeResult> {
  const tunnel = topology.others.find((one) => one.node === node);
  if (tunnel === undefined) return 'unknown';
  const subnet = subnetAt(topology.range, tunnel.index);
  sendForwardProbe(forwardProbeAddress(subnet), PROBE_PORT);
  const result = await probePath(gatewayOf(subnet), PROBE_PORT, tunnel.mtu);
  if (result !== 'lost') return result;
  // Its record stays when it is off the service network, for instance after a reboot without an engine.
  const isConnected = await tryAsk(transport, node, METHOD_IS_CONNECTED, checkAnswer, { timeoutMs: ASK_TIMEOUT_MS });
  return isConnected === false ? 'unknown' : 'lost';
}
