import { digestOf } from '#core/state/stable.ts';
import type { Firewall } from '#features/network/service-network/core.ts';

const CHAIN = 'DOCKER-USER';
/** The chain of a fail2ban jail holds the clients that are banned now, which change and differ between machines. */
const isJail = (chain: string): boolean => chain.startsWith('f2b-');
const targetOf = (rule: string): string => / -[jg] (\S+)/.exec(rule)?.[1] ?? '';

/** The administrator's rules in DOCKER-USER and the chains that it calls. None, unless one of them can keep a client out. */
export function closingRules(saved: readonly string[]): string[] {
  const chains = new Set([CHAIN]);
  const rules: string[] = [];
  for (const chain of chains)
    for (const rule of saved.filter((line) => line.startsWith(`filter -A ${chain} `))) {
      if (rule.includes(' --comment taskorg_') || rule === `filter -A ${CHAIN} -j RETURN`) continue;
      rules.push(rule);
      if (!isJail(targetOf(rule))) chains.add(targetOf(rule));
    }
  return rules.map(targetOf).some((target) => /^(DROP|REJECT|NFQUEUE|TARPIT)$/.test(target) || isJail(target))
    ? rules
    : [];
}

/** Takes the saved rules of iptables and ip6tables. Before Docker has started, as after a reboot, `before` stands. */
export function firewallOf(ipv4: readonly string[], ipv6: readonly string[], before?: Firewall): Firewall | undefined {
  if (!ipv4.some((line) => line.startsWith(`filter :${CHAIN} `))) return before;
  const [four, six] = [closingRules(ipv4), closingRules(ipv6)];
  if (four.length + six.length === 0) return undefined;
  return { digest: digestOf([four, six]), ...(six.length > 0 && { hasIpv6Rules: true }) };
}
