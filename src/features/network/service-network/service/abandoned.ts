import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { argumentsOf, listProcesses } from '#adapters/process/proc-fs.ts';
import type { Leftover } from '#services/feature-service.ts';
import { namesFor } from '../core/links.ts';
import { Bridge } from './bridge.ts';
import { clientTunnelRemoval, removeClientTunnel } from './client-tunnel.ts';
import { NftTable } from './firewall.ts';
import { readDevices } from './host.ts';
import { removeIptables } from './iptables.ts';
import { isInstalled, run } from './programs.ts';
import { loadView } from './saved-view.ts';
import { tunnelsAmong } from './tunnel.ts';

const namesOf = (clusterId: string) => namesFor(createHash('sha256').update(clusterId).digest().toString('hex', 0, 4));

/** Removes what a cluster of one set up on this machine, after its peer joined another cluster. */
export async function removeAbandonedNetwork(clusterId: string): Promise<void> {
  const names = namesOf(clusterId);
  if (!existsSync(`/sys/class/net/${names.bridge}`)) return;
  await new NftTable(names.table).remove();
  for (const { ifname } of tunnelsAmong(await readDevices(), names)) await run('ip', ['link', 'del', ifname]);
  await removeClientTunnel(names);
  await removeIptables(names.table);
  await new Bridge(names.bridge).remove();
}

/** What a stopped peer has left of its cluster's network, apart from the Docker network. Routes end with the bridge. */
export async function networkLeftovers(clusterId: string, dataDir: string): Promise<Leftover[]> {
  const [names, dir] = [namesOf(clusterId), join(dataDir, 'network')];
  if (process.geteuid?.() !== 0 || !existsSync(dir) || !isInstalled('ip') || !isInstalled('nft')) return [];
  const [devices, { floating }] = [await readDevices(), await loadView(dir)];
  const ip = (name: string, ...args: string[]): Leftover => ({ name, remove: () => run('ip', args) });
  const found = tunnelsAmong(devices, names).map(({ ifname }) => ip(`interface ${ifname}`, 'link', 'del', ifname));
  if ((await clientTunnelRemoval(names)).length > 0)
    found.push({ name: `interface ${names.clients} and its routing rules`, remove: () => removeClientTunnel(names) });
  for (const { ifname, addr_info } of devices) {
    if (ifname === names.bridge) found.push({ name: `interface ${ifname}` });
    for (const { local, prefixlen, dynamic } of addr_info)
      if (dynamic && prefixlen === 32 && floating.includes(local))
        found.push(ip(`floating address ${local}`, 'address', 'del', `${local}/32`, 'dev', ifname));
  }
  if ((await run('nft', ['list', 'tables'])).includes(` ${names.table}\n`))
    found.push({ name: `nftables table ${names.table}`, remove: () => new NftTable(names.table).remove() });
  if (isInstalled('iptables-save') && (await run('iptables-save', [])).includes(names.table))
    found.push({ name: `iptables rules ${names.table}`, remove: () => removeIptables(names.table) });
  for (const { pid } of listProcesses())
    if (argumentsOf(pid).join(' ').endsWith(`wireguard-go ${names.wireguard}`))
      found.push({ name: `process ${pid} (wireguard-go)` });
  return found;
}
