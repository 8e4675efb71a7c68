import { spawn } from 'node:child_process';
import { createPrivateKey, createPublicKey, generateKeyPairSync, type KeyObject } from 'node:crypto';
import { once } from 'node:events';
import { existsSync } from 'node:fs';
import { mkdir, readFile, rm, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { isIpv6 } from '../core/addresses.ts';
import { type Names, type Topology, vxlanMac } from '../core/links.ts';
import { provenEndpoints, wireguardConfig } from '../core/wireguard.ts';
import type { Device } from './host.ts';
import { isUdpPortFree } from './ingress-ports.ts';
import { attempt, batch, isInstalled, PROGRAM_ENV, requirePrograms, run } from './programs.ts';

/** Ubuntu's AppArmor profile lets `wg` open files only here, which rules out /dev/stdin too. */
const WIREGUARD_DIR = '/etc/wireguard';

export interface KeyPair {
  readonly privateKey: string;
  readonly publicKey: string;
}

/** A missing or damaged key is replaced: the machine then registers the new one. */
export async function loadKeys(dir: string): Promise<KeyPair> {
  const file = join(dir, 'wireguard.pem');
  let key: KeyObject;
  try {
    key = createPrivateKey(await readFile(file));
  } catch {
    key = generateKeyPairSync('x25519').privateKey;
    await writeFile(file, key.export({ type: 'pkcs8', format: 'pem' }), { mode: 0o600, flush: true });
  }
  // Both encodings end with the raw key (RFC 8410).
  const raw = (der: Buffer): string => der.subarray(-32).toString('base64');
  return {
    privateKey: raw(key.export({ type: 'pkcs8', format: 'der' })),
    publicKey: raw(createPublicKey(key).export({ type: 'spki', format: 'der' })),
  };
}

export async function hasWireguard({ wireguard }: Names): Promise<boolean> {
  if (!isInstalled('wg')) return false;
  if (isInstalled('wireguard-go') || existsSync(`/sys/class/net/${wireguard}`)) return true;
  return !(await attempt('ip', ['-batch', '-'], `link add ${wireguard} type wireguard\nlink del ${wireguard}`)).error;
}

async function createWireguard(name: string): Promise<void> {
  requirePrograms('wg');
  if (!(await attempt('ip', ['link', 'add', name, 'type', 'wireguard'])).error) return;
  requirePrograms('wireguard-go');
  // It forks, outlives the agent, and exits when its device is deleted.
  const [code] = await once(
    spawn('wireguard-go', [name], { env: PROGRAM_ENV, detached: true, stdio: 'ignore' }),
    'exit',
  );
  if (code !== 0) throw new Error(`wireguard-go could not create ${name}; check that /dev/net/tun exists`);
}

/** The configuration holds the private key, so its file exists only for the call. `fallbackDir` serves where /etc is read-only. */
async function configureWireguard(name: string, config: string, fallbackDir: string): Promise<void> {
  const writeIn = async (dir: string): Promise<string> => {
    const file = join(dir, `${name}.tmp`);
    await mkdir(dir, { recursive: true, mode: 0o700 });
    await writeFile(file, config, { mode: 0o600 });
    return file;
  };
  const file = await writeIn(WIREGUARD_DIR).catch(() => writeIn(fallbackDir));
  await run('wg', ['syncconf', name, file]).finally(() => rm(file, { force: true }));
}

function isCurrent(
  { ifname, address, linkinfo }: Device,
  { transport, names, port, uplink, index }: Topology,
): boolean {
  if (transport === 'routes' || ifname !== names[transport]) return false;
  const vxlan = linkinfo?.info_data;
  return (
    transport === 'wireguard' || (vxlan?.port === port && vxlan.local === uplink.address && address === vxlanMac(index))
  );
}

export const tunnelsAmong = (devices: readonly Device[], names: Names): Device[] =>
  devices.filter(({ ifname }) => ifname === names.vxlan || ifname === names.wireguard);

/** Creates the transport's device if needed, and sets its peers. Sessions that exist are kept. */
export async function syncTunnel(
  topology: Topology,
  devices: readonly Device[],
  keys: KeyPair,
  dir: string,
): Promise<void> {
  const { transport, names, port, uplink, index, others } = topology;
  const present = tunnelsAmong(devices, names);
  for (const device of present) if (!isCurrent(device, topology)) await run('ip', ['link', 'del', device.ifname]);
  if (transport === 'routes') return;
  const name = names[transport];
  if (!present.some((device) => isCurrent(device, topology))) {
    if (!(await isUdpPortFree(port)))
      throw new Error(`UDP port ${port} is taken; choose another with task-org network configure --port`);
    if (transport === 'wireguard') await createWireguard(name);
    else
      await batch('ip', [
        `link add ${name} address ${vxlanMac(index)} type vxlan id 1 local ${uplink.address} dstport ${port} nolearning`,
      ]);
  }
  if (transport === 'wireguard') {
    const dump = others.some(({ nat }) => nat.there) ? await run('wg', ['show', name, 'dump']) : '';
    await configureWireguard(name, wireguardConfig(topology, keys.privateKey, provenEndpoints(dump, port)), dir);
  } else
    await batch(
      'bridge',
      others
        .filter(({ address }) => !isIpv6(address))
        .map((other) => `fdb replace ${vxlanMac(other.index)} dev ${name} dst ${other.address}`),
    );
}
