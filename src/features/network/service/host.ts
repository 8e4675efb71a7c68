import { isContainerNetwork } from '../../../adapters/libp2p/listen-addresses.ts';
import type { HostAddress, HostRoute } from '../core/links.ts';
import { run } from './programs.ts';

/** An entry of `ip -json -details address`. */
export interface Device {
  readonly ifname: string;
  readonly ifindex: number;
  readonly mtu: number;
  readonly address?: string;
  readonly flags: readonly string[];
  readonly linkinfo?: { readonly info_data?: { readonly port?: number; readonly local?: string } };
  readonly addr_info: readonly { family: string; local: string; prefixlen: number; scope: string; dynamic?: boolean }[];
}

export const readDevices = async (): Promise<Device[]> => JSON.parse(await run('ip', ['-json', '-details', 'address']));
export const readRoutes = async (): Promise<HostRoute[]> => JSON.parse(await run('ip', ['-json', '-4', 'route']));

/** IPv4 addresses that other machines may reach. */
export const lanAddresses = (devices: readonly Device[]): HostAddress[] =>
  devices
    .filter(({ ifname, flags }) => flags.includes('UP') && !isContainerNetwork(ifname))
    .flatMap(({ ifname, mtu, addr_info }) =>
      addr_info
        .filter(({ family, scope }) => family === 'inet' && scope !== 'host')
        .map(({ local, prefixlen, dynamic = false }) => ({
          device: ifname,
          mtu,
          address: local,
          prefix: prefixlen,
          dynamic,
        })),
    );
