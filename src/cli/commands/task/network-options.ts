import type { Command } from 'commander';
import { collect, pairs } from '#terminal/command.ts';

export interface NetworkOptions {
  publish: string[];
  network?: string[];
  networkAlias?: string[];
  address?: string;
  publishOn?: string[];
  domain?: string[];
}

const PORT_FIELDS = new Map([
  ['published', 'host'],
  ['target', 'container'],
]);

export function addNetworkOptions(command: Command): void {
  command
    .option('--network <name>', 'network to join, or host or none; may be repeated', collect, [])
    .option('--network-alias <name>', 'another name for the task in its networks', collect, [])
    .option(
      '--publish-on <machine>',
      'also publish on this machine of another site, or all; may be repeated',
      collect,
      [],
    )
    .option('--address <ip>', 'floating LAN address that moves with the task')
    .option('--domain <name>', 'serve it over HTTPS at NAME[:PORT][/PATH]; may be repeated', collect, []);
}

/** The long form of `docker service create`, `published=8080,target=80`, has ingress as its default mode. */
function portDocument(text: string): string | Record<string, unknown> {
  if (!text.includes('=')) return text;
  const fields = Object.entries(pairs('--publish', text.split(',')));
  return {
    mode: 'ingress',
    ...Object.fromEntries(
      fields.map(([key, value]) => [PORT_FIELDS.get(key) ?? key, /^\d+$/.test(value) ? Number(value) : value]),
    ),
  };
}

export function networkDocument({
  publish,
  network = [],
  networkAlias: aliases = [],
  address,
  domain = [],
  publishOn = [],
}: NetworkOptions): Record<string, unknown> {
  const names = network.length === 0 && aliases.length > 0 ? ['default'] : network;
  return {
    ports: publish.map(portDocument),
    networks: names.map((name) => (aliases.length > 0 ? { name, aliases } : name)),
    address,
    ...(publishOn.length > 0 && { publishOn: publishOn.includes('all') ? 'all' : publishOn }),
    ...(domain.length > 0 && { domains: domain }),
  };
}
