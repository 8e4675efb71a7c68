import type Docker from 'dockerode';
import { isUnset } from '#model/json.ts';
import { RECURSION_OPTIONS } from '#model/task-container.ts';
import { type Keys, namespaceOf, type Source } from './compose-options.ts';
import { portBindings, isAnonymous } from './inspection.ts';

// The Compose keys for a container's ports, mounts and networks. Pure.

/** The top-level sections, to which each service adds what it uses. */
export interface Resources {
  readonly volumes: Record<string, Keys>;
  readonly networks: Record<string, Keys>;
}

/** A random host port is written as the port that Docker chose, except for replicas, which cannot share a port. */
export function portsOf({ container }: Source, hasReplicas: boolean): string[] {
  const { PortBindings, PublishAllPorts } = container.HostConfig;
  const asked = portBindings(PortBindings);
  for (const target of PublishAllPorts ? Object.keys(container.Config.ExposedPorts ?? {}) : [])
    if (!asked.some((port) => port.target === target)) asked.push({ address: '', host: '', target });
  const bound = portBindings(container.NetworkSettings.Ports).filter(
    ({ host, target }) => !hasReplicas && !asked.some((port) => port.host === host && port.target === target),
  );
  const ports = asked.map(({ address, host, target }) => {
    const index = /^\d+$/.test(host)
      ? -1
      : bound.findIndex((one) => one.target === target && [one.address, ''].includes(address));
    const published = index < 0 ? host : bound.splice(index, 1)[0]?.host;
    const prefix = address
      ? `${address.includes(':') ? `[${address}]` : address}:${published}:`
      : published && `${published}:`;
    return `${prefix}${target.replace('/tcp', '')}`;
  });
  return [...new Set(ports)];
}

export function mountKeys(source: Source, { volumes }: Resources): Keys {
  const { project, service, container, containers, report } = source;
  const { Mounts: settings, Tmpfs, VolumesFrom } = container.HostConfig;
  if (!isUnset(VolumesFrom)) report('the mounts that it took from another container are now its own');
  const declare = ({ Name: name = '', Driver: driver }: Docker.ContainerInspectInfo['Mounts'][number]) => {
    const isShared = containers.some(
      (other) => other.service !== service && other.container.Mounts.some(({ Name }) => Name === name),
    );
    if (isAnonymous(name) && !isShared && driver === 'local') return undefined;
    const key = keyOf(project, name, volumes);
    const options = settings?.find(({ Source }) => Source === name)?.VolumeOptions?.DriverConfig?.Options;
    const isPlain = driver === 'local' && isUnset(options);
    if (!isPlain) report(`the volume ${name} is declared external, without its driver and options`);
    volumes[key] = { name, ...(!isPlain && { external: true }) };
    return key;
  };
  const mounts = container.Mounts.toSorted((a, b) => (a.Destination < b.Destination ? -1 : 1)).flatMap((mount) => {
    const { Type: type, Destination: target, Mode, Propagation } = mount;
    const { VolumeOptions, TmpfsOptions, BindOptions } = settings?.find(({ Target }) => Target === target) ?? {};
    const readOnly = !mount.RW && { read_only: true };
    if (type === 'tmpfs') {
      const tmpfs = { size: TmpfsOptions?.SizeBytes, mode: TmpfsOptions?.Mode };
      return Tmpfs?.[target] === undefined ? [{ type, target, ...readOnly, ...(TmpfsOptions && { tmpfs }) }] : [];
    }
    if (type !== 'bind' && type !== 'volume') {
      report(`its ${type} mount at ${target} is left out`);
      return [];
    }
    const given = Object.entries(BindOptions ?? {}).flatMap(([option, value]) => (value ? option : []));
    const [recursive] = Object.entries(RECURSION_OPTIONS).find(([, option]) => given.includes(option)) ?? [];
    for (const option of given)
      if (!['Propagation', 'CreateMountpoint', ...Object.values(RECURSION_OPTIONS)].includes(option))
        report(`the option ${option} of its mount at ${target} is left out`);
    const from = type === 'bind' ? mount.Source : declare(mount);
    const modes = Mode.split(',');
    // The engine reports `z` for every volume.
    const selinux = type === 'bind' ? modes.find((mode) => /^z$/i.test(mode)) : undefined;
    const propagation = (Propagation !== 'rprivate' && Propagation) || undefined;
    const nocopy = VolumeOptions?.NoCopy || modes.includes('nocopy') || undefined;
    const subpath = VolumeOptions?.Subpath || undefined;
    const flags = [readOnly && 'ro', selinux, propagation, nocopy && 'nocopy'].filter(Boolean).join();
    const hasShortForm =
      (subpath ?? recursive) === undefined && !`${from}${target}`.includes(':') && (from !== undefined || !flags);
    if (hasShortForm) return [[from, target, flags].filter(Boolean).join(':')] as unknown[];
    // Docker Compose accepts a path with a colon only when `create_host_path` is false.
    const options =
      type === 'bind' ? { selinux, propagation, recursive, create_host_path: false } : { nocopy, subpath };
    return [{ type, source: from, target, ...readOnly, [type]: options }];
  });
  const tmpfs = Object.entries(Tmpfs ?? {}).map(([path, options]) => (options ? `${path}:${options}` : path));
  return { volumes: mounts, tmpfs };
}

/** Returns the key from which Compose would derive `name`. Underscores are appended while another resource has that key. */
function keyOf(project: string, name: string, declared: Readonly<Record<string, Keys>>): string {
  let key = (name.startsWith(`${project}_`) && name.slice(project.length + 1)) || name;
  while ((declared[key]?.name ?? name) !== name) key += '_';
  return key;
}

export function networkKeys(source: Source, resources: Resources): Keys {
  const { service, container, image, containers, report } = source;
  const { NetworkMode: mode = '', Links, PortBindings, PublishAllPorts } = container.HostConfig;
  const expose = Object.keys(container.Config.ExposedPorts ?? {}).filter(
    (port) => !PublishAllPorts && !PortBindings?.[port] && !image.Config?.ExposedPorts?.[port],
  );
  if (/^(host$|none$|container:)/.test(mode)) return { expose, network_mode: namespaceOf(source, mode) };
  const { bridge, ...attached } = container.NetworkSettings.Networks;
  const links = { links: new Set<string>(), external_links: new Set<string>() };
  for (const link of [Links, ...Object.values(attached).map((one) => one.Links)].flat().filter(Boolean) as string[]) {
    const [name, alias = name] = link.split(':').map((part) => part.replace(/.*\//, ''));
    const target = containers.find((one) => one.container.Name === `/${name}`)?.service;
    if (target === undefined) links.external_links.add(`${name}:${alias}`);
    else links.links.add(`${target}:${alias}`);
  }
  const common = { expose, links: [...links.links], external_links: [...links.external_links] };
  if (isUnset(attached)) return { ...common, network_mode: bridge ? 'bridge' : 'none' };
  if (bridge) report('it leaves the default bridge, which Compose cannot combine with other networks');
  const automatic = [service, container.Name.slice(1), container.Id.slice(0, 12), container.Config.Hostname];
  const networks = Object.entries(attached).map(([name, endpoint]) => {
    const { IPv4Address, IPv6Address, LinkLocalIPs } = endpoint.IPAMConfig ?? {};
    const keys = Object.entries({
      aliases: [...new Set<string>(endpoint.Aliases)].filter((alias) => !automatic.includes(alias)),
      ipv4_address: IPv4Address,
      ipv6_address: IPv6Address,
      link_local_ips: LinkLocalIPs,
      driver_opts: (endpoint as { DriverOpts?: unknown }).DriverOpts,
    });
    const key = declareNetwork(source, name, Boolean(IPv4Address || IPv6Address), resources);
    return [key, Object.fromEntries(keys.filter(([, value]) => !isUnset(value)))];
  });
  return { ...common, networks: Object.fromEntries(networks) };
}

/** Declares a network and returns its key. The engine may have chosen a bridge's subnet, so only a fixed address keeps the subnet. */
function declareNetwork({ project, engine }: Source, name: string, needsSubnet: boolean, { networks }: Resources) {
  const network = engine.networks?.find(({ Name }) => Name === name);
  const isOwn = network ? network.Labels?.['com.docker.compose.project'] === project : name.startsWith(`${project}_`);
  const key = keyOf(project, name, networks);
  const pools = network?.IPAM?.Config?.map((pool) => ({
    subnet: pool.Subnet,
    ip_range: pool.IPRange,
    gateway: pool.Gateway,
  }));
  const own = {
    ...(network && network.Driver !== 'bridge' && { driver: network.Driver }),
    ...(!isUnset(network?.Options) && { driver_opts: network?.Options }),
    ...(network?.Internal && { internal: true }),
    ...(network?.EnableIPv6 && { enable_ipv6: true }),
    ...(pools && (needsSubnet || network?.Driver !== 'bridge') && { ipam: { config: pools } }),
  };
  networks[key] = { ...networks[key], name, ...(isOwn ? own : { external: true }) };
  return key;
}
