import { EXPOSE_PATTERN } from '#model/task-container.ts';
import { bindingAt, canAnswerOnEveryMachine } from '#model/task-network.ts';
import type { Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import { warnAboutNames } from './name-warnings.ts';
import { taskNameOf } from './names.ts';
import { attachmentKind, isLanNetwork } from './network-kinds.ts';
import { defaultAddresses } from './network-options.ts';
import { publishedPortsOf } from './port-ranges.ts';

const MAX_EXPOSE_ENTRIES = 64;

export function networkFields(project: Project, name: string, service: Service): Record<string, unknown> {
  const { diagnostics, model } = project;
  warnAboutNames(project, name, service);
  const aliases = [name, service.container_name, service.hostname].filter(Boolean);
  const networks = Object.entries(service.networks ?? {}).map(([key, attachment]) => {
    const network = model.networks?.[key] ?? {};
    // A relay would take an address of the LAN that nobody has set aside for it.
    const dockerOn = isLanNetwork(network) ? undefined : (network['x-task-org']?.dockerOn ?? undefined);
    return {
      name: network.name ?? key,
      ...attachmentKind(project, service, key),
      aliases: [...new Set([...aliases, ...(attachment?.aliases ?? [])])].sort(),
      ...(dockerOn !== undefined && { dockerOn }),
    };
  });
  const mode = service.network_mode || (networks.length === 1 && networks[0]?.name === 'host' ? 'host' : undefined);
  if (mode === 'host' || mode === 'none') {
    if (service.ports?.length)
      diagnostics.warn(diagnostics.locate(service, 'ports'), `are ignored with network_mode: ${mode}`);
    return { networks: [mode] };
  }
  // It joins another service's network and has none of its own.
  if (mode?.includes(':')) return { networks: ['none'] };
  const [address, ...more] = networks.flatMap((one) => (one.lan && one.address) || []);
  if (more.length > 0)
    diagnostics.error(
      diagnostics.locate(service, 'networks'),
      `a service can have one address of the LAN; remove ${more.join(', ')}`,
    );
  const floating = service['x-task-org']?.address;
  if (address !== undefined && floating !== undefined && floating !== address)
    diagnostics.warn(diagnostics.locate(service, 'x-task-org'), `its address replaces the ipv4_address ${address}`);
  const publishes = networks.length === 0 || networks.some(({ internal, lan }) => !internal && !lan);
  if (!publishes && service.ports?.length)
    diagnostics.warn(
      diagnostics.locate(service, 'ports'),
      `are not published, as under Docker: ${address ? `all ports answer at ${address}` : 'all its networks are internal'}`,
    );
  return {
    networks: mode
      ? [mode === 'bridge' ? 'default' : mode]
      : networks.map((one) => (one.lan ? { ...one, address: undefined } : one)),
    address,
    ports: publishes ? portsOf(project, name, service) : [],
    expose: exposeOf(project, service),
    links: linksOf(project, service),
    macAddress: macAddressOf(project, service),
  };
}

function exposeOf({ diagnostics }: Project, service: Service): string[] {
  const { expose = [] } = service;
  const valid = expose.filter((entry) => EXPOSE_PATTERN.test(entry)).slice(0, MAX_EXPOSE_ENTRIES);
  if (valid.length < expose.length)
    diagnostics.warn(
      diagnostics.locate(service, 'expose'),
      `is partly ignored: expected at most ${MAX_EXPOSE_ENTRIES} ports or ranges, such as 8000 or 8000-8010/udp`,
    );
  return valid;
}

/** As `NAME:ALIAS`. A link without an alias adds no name, except on Docker's default bridge, where services have none. */
function linksOf(project: Project, { links = [], external_links = [], network_mode }: Service): string[] {
  const ofServices = links.flatMap((link) => {
    const [service = '', alias = service] = link.split(':');
    return alias === service && !network_mode ? [] : `${taskNameOf(project.name, service)}:${alias}`;
  });
  return [...ofServices, ...external_links.filter((link) => link.includes(':'))];
}

/** The address of its only interface. In the LAN, a service has the MAC address of its machine. */
function macAddressOf({ model, diagnostics }: Project, service: Service): string | undefined {
  const attachments = Object.entries(service.networks ?? {});
  const own = attachments.filter(([key]) => !isLanNetwork(model.networks?.[key] ?? {}));
  const inNetworks = own.map(([, attachment]) => attachment?.mac_address);
  const isOnlyOnLan = own.length === 0 && attachments.length > 0;
  const written = [isOnlyOnLan ? undefined : service.mac_address, ...inNetworks];
  const [address, ...more] = new Set(written.flatMap((one) => one?.toLowerCase().replaceAll('-', ':') || []));
  if (more.length > 0)
    diagnostics.error(
      diagnostics.locate(service, 'networks'),
      `a container has one interface for all its networks; remove the mac_address ${more.join(', ')}`,
    );
  return address;
}

function portsOf(project: Project, name: string, service: Service): unknown[] {
  const { diagnostics, model } = project;
  const asked = service['x-task-org']?.loopbackOnEveryMachine ?? model['x-task-org']?.loopbackOnEveryMachine;
  // The programs on the machine of a project keep their way to it when it moves. The peer sees to that for one that is not adopted.
  const isAdopted = project.choices !== undefined;
  const everyMachine = asked ?? isAdopted;
  // The owner asks for a floating address so that the LAN reaches the ports.
  const defaults = service['x-task-org']?.address === undefined ? defaultAddresses(project, name, service) : [];
  const ports = new Map<string, Record<string, unknown>>();
  for (const { port, host } of publishedPortsOf(project, service)) {
    const { target: container, protocol, host_ip: written, mode } = port;
    const warn = (message: string): void => diagnostics.warn(diagnostics.locate(port), message);
    const inherited = !written && defaults.length === 1;
    for (const address of written ? [written] : defaults.length > 0 ? defaults : [undefined]) {
      const { hostIp, family } = address === undefined ? {} : bindingAt(address);
      const fields = {
        container,
        protocol,
        host,
        ...(inherited && { inherited }),
        ...(asked === false && { everyMachine: false }),
      };
      const key = JSON.stringify([container, protocol, host, hostIp]);
      if (hostIp === undefined) {
        if (host === 0) warn('without a published port, it gets a free one on the machine that runs the service');
        const earlier = ports.get(key);
        // A port may be listed once for IPv4 and once for IPv6.
        const kinds = earlier === undefined || earlier.family === family ? family : 'both';
        ports.set(key, { ...fields, mode: host === 0 ? 'host' : mode, ...(kinds && { family: kinds }) });
      } else if (everyMachine && canAnswerOnEveryMachine({ host, hostIp }))
        ports.set(key, { ...fields, hostIp, everyMachine, ...(asked && isAdopted && { explicit: true }) });
      else {
        if (asked === false || !canAnswerOnEveryMachine({ host, hostIp }))
          warn(`with the address ${hostIp}, it answers only on the machine that runs the service`);
        ports.set(key, { ...fields, hostIp });
      }
    }
  }
  return [...ports.values()];
}
