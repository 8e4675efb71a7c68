import { writeFile } from 'node:fs/promises';
import {
  createCommand,
  deleteRuleCommand,
  forwardingCommands,
  isOwnRule,
  type RoutingRule,
  routingCommands,
} from '../core/client-tunnel.ts';
import { type Names, type Topology, vxlanMac } from '../core/links.ts';
import { readDevices, readRoutes } from './host.ts';
import { batch, run } from './programs.ts';

// The device, routes and routing rules of the client tunnel.

const readRules = async (): Promise<RoutingRule[]> => JSON.parse(await run('ip', ['-json', '-4', 'rule']));

/** Rejects if the kernel lacks vxlan or routing rules, or if another program has the port. A machine by itself needs no tunnel. */
export async function syncClientTunnel(topology: Topology): Promise<void> {
  const { names, gateway, index, others } = topology;
  if (others.length === 0) return removeClientTunnel(names);
  const device = (await readDevices()).find(({ ifname }) => ifname === names.clients);
  if (device?.linkinfo?.info_data?.local !== gateway || device.address !== vxlanMac(index))
    await batch('ip', [...(device ? [`link del ${names.clients}`] : []), createCommand(topology)]);
  // With src_valid_mark, the check of a packet's source follows the routing rules too.
  for (const setting of ['forwarding', 'src_valid_mark'])
    await writeFile(`/proc/sys/net/ipv4/conf/${names.clients}/${setting}`, '1');
  await batch('bridge', forwardingCommands(topology));
  await batch('ip', routingCommands(topology, await readRoutes(), await readRules()));
}

/** Lines for `ip -batch` that remove what exists of it. Its routes end with the device. */
export async function clientTunnelRemoval(names: Names): Promise<string[]> {
  const hasDevice = (await readDevices()).some(({ ifname }) => ifname === names.clients);
  // A kernel without routing rules has none of ours.
  const rules = await readRules().catch(() => []);
  return [
    ...(hasDevice ? [`link del ${names.clients}`] : []),
    ...rules.filter((rule) => isOwnRule(rule, names)).map(deleteRuleCommand),
  ];
}

export async function removeClientTunnel(names: Names): Promise<void> {
  const lines = await clientTunnelRemoval(names);
  if (lines.length > 0) await batch('ip', lines);
}
