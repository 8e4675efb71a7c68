import { type Static, Type } from 'typebox';
import { IsIPv4 } from 'typebox/format';
import { Closed } from './closed.ts';
import { formatEndpoint, isLoopback } from './endpoint.ts';
import type { FieldIssue } from './errors.ts';
import { SITE_FIELDS } from './task-sites.ts';
import { Aliases, DockerOn, MAX_NETWORKS, type NetworkAttachment, NetworkName, type TaskSpec } from './task-spec.ts';

// The `networks` and `address` fields of a task, and its ingress ports.

export const DEFAULT_NETWORK = 'default';

/** The first records version with `family` and `inherited` in ports, and with `icc` and `masquerade` in networks. */
export const PORT_BINDINGS_VERSION = 15;
/** Options of Docker's bridge driver. */
export const HOST_BINDING_OPTION = 'com.docker.network.bridge.host_binding_ipv4';
export const ICC_OPTION = 'com.docker.network.bridge.enable_icc';
export const MASQUERADE_OPTION = 'com.docker.network.bridge.enable_ip_masquerade';

const AttachmentDocument = Closed({
  name: NetworkName,
  aliases: Type.Optional(Aliases),
  dockerOn: Type.Optional(
    Type.Union([DockerOn, Type.Literal(false)], {
      expected: 'the name of a machine, or false',
      description: "Also join Docker's network of this name on that machine.",
    }),
  ),
  address: Type.Optional(
    Type.String({ maxLength: 64, description: 'A fixed IPv4 address at which the members of this network reach it.' }),
  ),
  internal: Type.Optional(Type.Boolean({ description: 'With only internal networks, a task has no way out.' })),
  lan: Type.Optional(
    Type.Boolean({ description: "The task's floating address serves all ports, and is the source of its traffic." }),
  ),
  icc: Type.Optional(
    Type.Boolean({ description: "false: it and the network's other members do not reach each other." }),
  ),
  masquerade: Type.Optional(Type.Boolean({ description: 'false: it has no way out, but its ports are published.' })),
});

const NetworkDocument = Type.Object({
  ...SITE_FIELDS,
  networks: Type.Optional(
    Type.Array(
      Type.Union([NetworkName, AttachmentDocument], {
        expected: 'the name of a network, or {name, aliases}',
      }),
      { maxItems: MAX_NETWORKS, description: 'Networks to join, or one of host and none. Left out: default.' },
    ),
  ),
  address: Type.Optional(
    Type.String({
      maxLength: 64,
      description: 'A free IPv4 address of the LAN that moves with the task. Implies onPartition: stop.',
    }),
  ),
});
export const NETWORK_DOCUMENT_FIELDS = NetworkDocument.properties;

type Port = TaskSpec['ports'][number];

/** The fields of a port that Docker binds to this address. */
export function bindingAt(address: string): Pick<Port, 'hostIp' | 'family'> {
  if (address === '0.0.0.0') return { family: 'ipv4' };
  return address === '::' ? { family: 'ipv6' } : { hostIp: address };
}

/** The address to bind for it. Undefined for all addresses of both families. */
export const boundAddress = ({ hostIp, family = 'both' }: Port): string | undefined =>
  hostIp ?? { ipv4: '0.0.0.0', ipv6: '::', both: undefined }[family];

export const isIngress = (port: Port): boolean => port.mode === 'ingress';
/** Whether every machine opens it: an ingress port on all addresses, or one with `everyMachine` on a loopback address. */
export const isOnEveryMachine = (port: Port): boolean => isIngress(port) || port.everyMachine === true;
/** Whether `everyMachine` is valid for it. */
export const canAnswerOnEveryMachine = ({ host, hostIp }: { host: number; hostIp?: string }): boolean =>
  host !== 0 && isLoopback(hostIp ?? '');
/** Whether each replica occupies a fixed port of its machine. */
export const takesHostPort = (port: Port): boolean => port.host !== 0 && !isOnEveryMachine(port);

/** `bridge`: on the service network. A process always uses its machine's network. */
export function networkMode({ runtime, networks }: TaskSpec): 'bridge' | 'host' | 'none' {
  const name = runtime === 'process' ? 'host' : networks?.[0]?.name;
  return name === 'host' || name === 'none' ? name : 'bridge';
}

const DEFAULT_ATTACHMENTS: readonly NetworkAttachment[] = [{ name: DEFAULT_NETWORK, aliases: [] }];
export const networksOf = (spec: Pick<TaskSpec, 'networks'>): readonly NetworkAttachment[] =>
  spec.networks ?? DEFAULT_ATTACHMENTS;

/** Whether it has no way out of its networks. */
export const isInternal = ({ networks }: Pick<TaskSpec, 'networks'>): boolean =>
  networks?.every(({ internal }) => internal) ?? false;
/** Whether it must not run without the rules of the service network, which confine it. */
export const isConfined = (spec: Pick<TaskSpec, 'networks'>): boolean =>
  isInternal(spec) || networksOf(spec).some(({ icc, masquerade }) => icc === false || masquerade === false);
/** Whether its floating address serves all ports of its container. */
export const isOnLan = ({ networks }: Pick<TaskSpec, 'networks'>): boolean => networks?.some(({ lan }) => lan) ?? false;

/** Whether its health check is a connection from its machine. */
export const isProbedByPeer = ({ healthCheck }: TaskSpec): boolean =>
  healthCheck !== undefined && healthCheck.check.type !== 'command';

export function isUnicastIpv4(address: string): boolean {
  const first = Number.parseInt(address, 10);
  return IsIPv4(address) && first !== 0 && first !== 127 && first < 224;
}

/** Where outside clients reach a task whichever machine runs it, as `ps` shows it. */
export function stableEndpoints(spec: TaskSpec): string[] {
  const { ports, address, runtime } = spec;
  const at = (ip: string) => (port: Port) =>
    `${formatEndpoint({ host: port.hostIp ?? ip, port: port.host || port.container })}->${port.container}/${port.protocol}`;
  const everywhere = ports.filter(isOnEveryMachine).map(at('*'));
  if (address === undefined) return everywhere;
  if (runtime === 'process' || ports.length === 0 || isOnLan(spec)) return [address, ...everywhere];
  return [...ports.filter(({ hostIp }) => hostIp === undefined).map(at(address)), ...everywhere];
}

/** Adds the document's network fields to a spec. Problems are appended to `issues`. */
export function withNetworking(
  base: TaskSpec,
  doc: Static<typeof NetworkDocument> & { readonly onPartition?: TaskSpec['onPartition'] },
  issues: FieldIssue[],
): TaskSpec {
  const networks = (doc.networks ?? [])
    .filter((entry) => entry !== null)
    .map((entry): Static<typeof AttachmentDocument> => (typeof entry === 'string' ? { name: entry } : entry))
    .map(({ dockerOn, internal, lan, icc, masquerade, ...entry }) => ({
      aliases: [],
      ...entry,
      ...(dockerOn && { dockerOn }),
      ...(internal && { internal }),
      ...(lan && { lan }),
      ...(icc === false && { icc }),
      ...(masquerade === false && { masquerade }),
    }));
  const spec: TaskSpec = {
    ...base,
    ...(networks.length > 0 && { networks }),
    ...(doc.publishOn !== undefined && { publishOn: doc.publishOn }),
    ...(doc.address !== undefined && { address: doc.address, onPartition: doc.onPartition ?? 'stop' }),
  };
  issues.push(...networkIssues(spec));
  return spec;
}

export function networkIssues(spec: TaskSpec): FieldIssue[] {
  const problems = {
    networks: networksProblem(spec) ?? attachmentProblem(spec),
    ports: portsProblem(spec),
    address: addressProblem(spec),
    macAddress: macAddressProblem(spec),
  };
  return Object.entries(problems).flatMap(([path, message]) => (message === undefined ? [] : [{ path, message }]));
}

function networksProblem({ networks = [], runtime }: TaskSpec): string | undefined {
  for (const [i, { name, aliases, dockerOn }] of networks.entries()) {
    if (networks.findIndex((other) => other.name === name) < i) return `${name} is given twice`;
    if ((name === 'host' || name === 'none') && (networks.length > 1 || aliases.length > 0))
      return `${name} cannot be combined with other networks or with aliases`;
    if (dockerOn !== undefined && (runtime === 'process' || ['host', 'none', 'bridge'].includes(name)))
      return `dockerOn of ${name} needs a container and a network that was created in Docker; leave it out`;
    if (name === 'none' && runtime === 'process') return "none needs a container: a process uses its machine's network";
  }
  return undefined;
}

function attachmentProblem(spec: TaskSpec): string | undefined {
  for (const { name, address, internal, lan, icc, masquerade } of spec.networks ?? []) {
    if ((icc ?? masquerade) === false && networkMode(spec) !== 'bridge')
      return `icc and masquerade of ${name} need a container on the service network; leave them out`;
    if ((address !== undefined || internal || lan) && networkMode(spec) !== 'bridge')
      return `address, internal and lan of ${name} need a container on the service network; leave them out`;
    if (address !== undefined && !isUnicastIpv4(address))
      return `address of ${name}: expected an IPv4 address such as 172.20.0.10, found '${address}'`;
    if (lan && (internal || address !== undefined))
      return `lan of ${name} cannot be combined with internal or address; give the LAN address as the task's address`;
    if (lan && spec.address === undefined) return `lan of ${name} needs the task's address; give a free one of the LAN`;
  }
  return undefined;
}

const ONLY_INTERNAL = 'cannot be reached, as all its networks are internal; add an ordinary network';

function portsProblem(spec: TaskSpec): string | undefined {
  // The machines relay the ports of a test stack from their own addresses, which an internal network may answer.
  if (spec.copyOf && spec.ports.every(({ everyMachine }) => everyMachine)) return undefined;
  if (isInternal(spec) && spec.ports.length > 0) return ONLY_INTERNAL;
  if (spec.runtime === 'docker' && networkMode(spec) !== 'bridge' && spec.ports.length > 0)
    return `cannot be published from the network ${networkMode(spec)}; leave them out`;
  for (const { host, hostIp, container, protocol } of spec.ports.filter(isIngress)) {
    if (spec.runtime === 'process' && protocol === 'udp')
      return `ingress port ${host} of a process must be TCP; use mode: host for UDP`;
    if (host === 0) return `ingress port ${container} needs a fixed host port, such as 8080:${container}`;
    if (hostIp !== undefined) return `ingress port ${host} answers on every address; leave out ${hostIp}`;
  }
  const unfit = spec.ports.find((port) => port.everyMachine && !canAnswerOnEveryMachine(port));
  if (unfit !== undefined)
    return `everyMachine of port ${unfit.container} needs a fixed host port and the hostIp 127.0.0.1 or ::1; for all addresses, use mode: ingress`;
  return undefined;
}

/** All containers of a machine are on one bridge. */
function macAddressProblem(spec: TaskSpec): string | undefined {
  if (spec.macAddress === undefined) return undefined;
  if (networkMode(spec) !== 'bridge') return `cannot be used with the network ${networkMode(spec)}`;
  return spec.replicas > 1 && spec.mode !== 'global' ? 'belongs to one replica; remove it, or run only one' : undefined;
}

function addressProblem(spec: TaskSpec): string | undefined {
  const { address, ports } = spec;
  if (address === undefined) return undefined;
  if (!isUnicastIpv4(address)) return `expected an IPv4 address of the LAN such as 192.168.1.50, found '${address}'`;
  if (spec.replicas > 1 || ('mode' in spec && spec.mode === 'global'))
    return 'belongs to one replica; for several, use an ingress port';
  if (spec.onPartition !== 'stop') return 'needs onPartition: stop, or both sides of a partition would hold it';
  if (networkMode(spec) === 'none') return 'cannot be used with the network none';
  if (isInternal(spec)) return ONLY_INTERNAL;
  if (ports.some(({ hostIp }) => hostIp === address)) return 'serves every published port; leave it out of ports';
  if (networkMode(spec) === 'bridge' && !isOnLan(spec) && ports.every(({ hostIp }) => hostIp !== undefined))
    return 'serves only published ports; publish one, for example with -p 80';
  return undefined;
}
