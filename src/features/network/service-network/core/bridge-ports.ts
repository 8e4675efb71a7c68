import type { Topology } from './links.ts';

// What holds at the ports of the bridge: a container sends only with its own addresses, and receives only what our table has seen.

/** The bit of a packet's mark that our table sets as the packet leaves for a container or the tunnel. */
export const CHECKED_MARK = 0x8000_0000;
/** Counts the frames with a foreign source. */
export const FORGED_COUNTER = 'forged';

export interface PortBinding {
  readonly port: string;
  readonly address: string;
  readonly mac: string;
}

/** With `routes`, the traffic between machines has no device of its own. */
export const guardedTunnel = ({ transport, names }: Topology): string[] =>
  transport === 'routes' ? [] : [names[transport]];

export const deleteBindingsScript = (table: string): string =>
  `add table bridge ${table}\ndelete table bridge ${table}`;

/**
 * Replaces the table of the family `bridge`. A port that is not bound, because its container has just started or is a relay, may use any
 * address that is not taken. Not every kernel can match a bridge's name here, so the rules see the ports of all bridges.
 */
export function bindingsScript({ names, gateway }: Topology, bindings: readonly PortBinding[]): string {
  const set = (name: string, type: string, element: (binding: PortBinding) => string, more: string[] = []): string => {
    const elements = [...new Set([...more, ...bindings.map(element)])];
    return `set ${name} { type ${type}; ${elements.length === 0 ? '' : `elements = { ${elements.join(', ')} };`} }`;
  };
  const drop = `counter name ${FORGED_COUNTER} drop`;
  return [
    deleteBindingsScript(names.table),
    `table bridge ${names.table} {`,
    `counter ${FORGED_COUNTER} {}`,
    set('ports', 'ifname', ({ port }) => `"${port}"`),
    set('macs', 'ether_addr', ({ mac }) => mac),
    set('addresses', 'ipv4_addr', ({ address }) => address, [gateway]),
    set('own_macs', 'ifname . ether_addr', ({ port, mac }) => `"${port}" . ${mac}`),
    set('own_addresses', 'ifname . ipv4_addr', ({ port, address }) => `"${port}" . ${address}`),
    'chain prerouting { type filter hook prerouting priority -300;',
    `ether saddr @macs iifname . ether saddr != @own_macs ${drop}`,
    'iifname . ip saddr @own_addresses accept',
    'iifname . arp saddr ip @own_addresses accept',
    `iifname @ports ${drop}`,
    `ip saddr @addresses ${drop}`,
    `arp saddr ip @addresses ${drop}`,
    '}',
    '}',
  ].join('\n');
}

// Classic BPF (linux/filter.h), which needs neither a compiler nor an action module.
const [LOAD_WORD, LOAD_BYTE, IF_EQUAL, IF_SET, RETURN] = [0x20, 0x30, 0x15, 0x45, 0x06];
const [PROTOCOL, MARK, IP_HEADER] = [0xffff_f000, 0xffff_f014, 0xfff0_0000];
const [TC_ACT_OK, TC_ACT_SHOT] = [0, 2];

type Target = 'next' | 'pass' | 'drop';
const STEPS: readonly (readonly [code: number, operand: number, ifTrue?: Target, ifFalse?: Target])[] = [
  [LOAD_WORD, PROTOCOL],
  [IF_EQUAL, 0x0806, 'pass'], // ARP
  [IF_EQUAL, 0x0800, 'next', 'drop'], // IPv4
  [LOAD_WORD, MARK],
  [IF_SET, CHECKED_MARK, 'pass'],
  // The kernel sends the TCP reset that refuses a bridged connection past all chains.
  [LOAD_BYTE, IP_HEADER],
  [IF_EQUAL, 0x45, 'next', 'drop'], // no options
  [LOAD_BYTE, IP_HEADER + 9],
  [IF_EQUAL, 6, 'next', 'drop'], // TCP
  [LOAD_BYTE, IP_HEADER + 33],
  [IF_SET, 0x04, 'pass', 'drop'], // RST
  [RETURN, TC_ACT_OK],
  [RETURN, TC_ACT_SHOT],
];

function bytecode(): string {
  const lines = STEPS.map(([code, operand, ifTrue = 'next', ifFalse = 'next'], i) => {
    const skip = { next: 0, pass: STEPS.length - i - 3, drop: STEPS.length - i - 2 };
    return `${code} ${skip[ifTrue]} ${skip[ifFalse]} ${operand}`;
  });
  return [lines.length, ...lines].join(',');
}

/** Lines for `tc -batch`, after which the device sends only marked packets. They can be repeated, and no reload of a firewall undoes them. */
export const filterCommands = (device: string): string[] => [
  `qdisc replace dev ${device} clsact`,
  `filter replace dev ${device} egress prio 1 handle 1 bpf direct-action bytecode "${bytecode()}"`,
];
