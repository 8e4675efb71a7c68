import { readText } from '#adapters/host/sysfs.ts';
import { isRecord } from '#model/schema-check.ts';
import { HOST_BINDING_OPTION } from '#model/task-network.ts';

// Settings of the running Docker Engine that its API does not tell, read from its flags and its configuration file.

/** The process id's file and the default configuration file: of a package, a snap, and a rootless engine. */
const INSTALLATIONS = [
  ['/var/run/docker.pid', '/etc/docker/daemon.json'],
  ['/var/snap/docker/current/run/docker.pid', '/var/snap/docker/current/config/daemon.json'],
  [`/run/user/${process.getuid?.()}/docker.pid`, `${process.env.HOME}/.config/docker/daemon.json`],
] as const;

function settingsOf([pidFile, configFile]: readonly [string, string], read: typeof readText) {
  const flags = read(`/proc/${read(pidFile)}/cmdline`)?.replaceAll('\0', ' ');
  if (!flags?.includes('dockerd')) return undefined;
  return { flags, file: read(/--config-file[= ](\S+)/.exec(flags)?.[1] ?? configFile) ?? '' };
}

/** Whether it keeps rules in iptables. False if that is unknown, and for a snap, which may use another iptables than ours. */
export function engineUsesIptables(read = readText): boolean {
  const settings = settingsOf(INSTALLATIONS[0], read);
  if (!settings || /--iptables=(f|0)|--firewall-backend[= ]nftables/i.test(settings.flags)) return false;
  return !/"iptables"\s*:\s*false|"firewall-backend"\s*:\s*"nftables"/.test(settings.file);
}

function textAt(json: string, path: readonly string[]): string | undefined {
  try {
    const value = path.reduce<unknown>((parent, key) => (isRecord(parent) ? parent[key] : undefined), JSON.parse(json));
    return typeof value === 'string' ? value : undefined;
  } catch {
    return undefined;
  }
}

/** Where it publishes a port that names no address, on its default bridge or in a created network. Undefined unless that is set. */
export function enginePortAddress(network: 'default' | 'created', read = readText): string | undefined {
  const [{ flags = '', file = '' } = {}] = INSTALLATIONS.flatMap((paths) => settingsOf(paths, read) ?? []);
  if (network === 'default') return /--ip[= ](\S+)/.exec(flags)?.[1] ?? textAt(file, ['ip']);
  return (
    new RegExp(`--default-network-opt[= ]bridge=${RegExp.escape(HOST_BINDING_OPTION)}=(\\S+)`).exec(flags)?.[1] ??
    textAt(file, ['default-network-opts', 'bridge', HOST_BINDING_OPTION])
  );
}
