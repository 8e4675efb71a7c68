import { createHash } from 'node:crypto';
import { existsSync } from 'node:fs';
import { namesFor } from '../core/links.ts';
import { Bridge } from './bridge.ts';
import { NftTable } from './firewall.ts';
import { readDevices } from './host.ts';
import { removeIptables } from './iptables.ts';
import { run } from './programs.ts';
import { tunnelsAmong } from './tunnel.ts';

/** Removes what a cluster of one set up on this machine, after its peer joined another cluster. */
export async function removeAbandonedNetwork(clusterId: string): Promise<void> {
  const names = namesFor(createHash('sha256').update(clusterId).digest().toString('hex', 0, 4));
  if (!existsSync(`/sys/class/net/${names.bridge}`)) return;
  await new NftTable(names.table).remove();
  for (const { ifname } of tunnelsAmong(await readDevices(), names)) await run('ip', ['link', 'del', ifname]);
  await removeIptables(names.table);
  await new Bridge(names.bridge).remove();
}
