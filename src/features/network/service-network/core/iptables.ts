import { GATEWAY_DNS_PORT } from '../model.ts';
import { CLIENT_TUNNEL_PORT } from './client-tunnel.ts';
import type { Topology } from './links.ts';

// A packet must pass every table, so what our nftables table accepts must also get past Docker's rules and its DROP policy.

/** The lines of `iptables-save`, each after its table's name: `filter -A FORWARD -j DOCKER-USER`, `nat :DOCKER - [0:0]`. */
export type SavedRules = readonly string[];

export function parseSavedRules(text: string): SavedRules {
  const lines: string[] = [];
  let table = '';
  for (const line of text.replaceAll('"', '').split('\n')) {
    if (line.startsWith('*')) table = line.slice(1);
    else if (line.startsWith('-A ') || line.startsWith(':')) lines.push(`${table} ${line}`);
  }
  return lines;
}

const hasLine = (saved: SavedRules, start: string, end = ''): boolean =>
  saved.some((line) => line.startsWith(start) && line.endsWith(end));

export const dropsByDefault = (saved: SavedRules): boolean => hasLine(saved, 'filter :FORWARD DROP');

/** Docker adds a published port to these chains, and fails to start the container if one is missing. */
export const enginePublishes = (saved: SavedRules): boolean =>
  hasLine(saved, 'nat -A PREROUTING ', ' -j DOCKER') && hasLine(saved, 'filter :DOCKER ');

/** Whether Docker lets containers' traffic leave the bridge. Since 28, that rule is in a chain of its own. */
export function engineForwards(saved: SavedRules, bridge: string): boolean {
  const chain = saved.includes('filter -A FORWARD -j DOCKER-FORWARD') ? 'DOCKER-FORWARD' : 'FORWARD';
  return hasLine(saved, `filter -A ${chain} -i ${bridge} `, ' -j ACCEPT');
}

/** `exits`: the devices by which our rules let containers' traffic out, in place of Docker's. */
export function wantedRules(saved: SavedRules, topology: Topology, exits: readonly string[]): SavedRules {
  const { range, gateway, names } = topology;
  const forward = `filter -A ${saved.includes('filter -A FORWARD -j DOCKER-USER') ? 'DOCKER-USER' : 'FORWARD'}`;
  const jump = `-m comment --comment ${names.table} -j`;
  return [
    `${forward} -s ${range} -d ${range} ${jump} ACCEPT`,
    `${forward} -d ${range} -m conntrack --ctstate DNAT ${jump} ACCEPT`,
    `${forward} -s ${range} -m conntrack --ctstate DNAT ${jump} ACCEPT`,
    `${forward} -d ${range} -i ${names.clients} ${jump} ACCEPT`,
    `${forward} -s ${range} -o ${names.clients} ${jump} ACCEPT`,
    // Keeps unpublished ports closed while our table is missing.
    `${forward} ! -s ${range} -d ${topology.overlaps.length > 0 ? topology.subnet : range} ! -i ${names.clients} -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT ${jump} DROP`,
    ...exits.flatMap((device) => [
      `${forward} -s ${range} -o ${device} ${jump} ACCEPT`,
      `${forward} -d ${range} -i ${device} -m conntrack --ctstate RELATED,ESTABLISHED ${jump} ACCEPT`,
    ]),
    ...['udp', 'tcp'].map(
      (p) =>
        `filter -A INPUT -d ${gateway}/32 -i ${names.bridge} -p ${p} -m ${p} --dport ${GATEWAY_DNS_PORT} ${jump} ACCEPT`,
    ),
    `filter -A INPUT -s ${range} -d ${gateway}/32 -p udp -m udp --dport ${CLIENT_TUNNEL_PORT} ${jump} ACCEPT`,
    // Docker 28 drops routed packets for containers here, unless it created the bridge itself as `nat-unprotected`.
    `raw -A PREROUTING -s ${range} -d ${range} ${jump} ACCEPT`,
    `raw -A PREROUTING -d ${range} -i ${names.clients} ${jump} ACCEPT`,
  ];
}

export interface RuleChange {
  /** For `iptables`. */
  readonly args: readonly string[];
  /** Nothing depends on it now, and the kernel may lack its table. */
  readonly isOptional: boolean;
}

/** Leaves exactly `wanted` among the rules with the comment `tag`. In DOCKER-USER, the administrator's stay ahead of ours. */
export function ruleChanges(saved: SavedRules, tag: string, wanted: SavedRules): RuleChange[] {
  const userRules = saved.filter((line) => line.startsWith('filter -A DOCKER-USER '));
  const end = userRules.indexOf('filter -A DOCKER-USER -j RETURN') + 1 || userRules.length + 1;
  const change = (action: '-I' | '-D') => (line: string) => {
    const [table = '', , chain = '', ...match] = line.split(' ');
    const position = action === '-I' && chain === 'DOCKER-USER' ? [String(end)] : [];
    return {
      args: ['-t', table, action, chain, ...position, ...match],
      isOptional: table === 'raw' && !hasLine(saved, 'raw '),
    };
  };
  return [
    ...wanted.filter((line) => !saved.includes(line)).map(change('-I')),
    ...saved.filter((line) => line.includes(`--comment ${tag} `) && !wanted.includes(line)).map(change('-D')),
  ];
}
