import type { Topology } from '../core/links.ts';
import { deleteTableScript, type Ruleset, updateScript } from '../core/ruleset.ts';
import { GATEWAY_DNS_PORT } from '../model.ts';
import { attempt, isInstalled, run } from './programs.ts';

/** The cluster's nftables table. Calls must not overlap. */
export class NftTable {
  readonly #name: string;
  #applied: Ruleset | undefined;

  constructor(name: string) {
    this.#name = name;
  }

  /** Sends only the difference, unless somebody else has changed the table. */
  async apply(ruleset: Ruleset): Promise<void> {
    const script = updateScript(this.#name, this.#applied, ruleset);
    this.#applied = undefined;
    if (script !== '' && (await attempt('nft', ['-f', '-'], script)).error)
      await run('nft', ['-f', '-'], updateScript(this.#name, undefined, ruleset));
    this.#applied = ruleset;
  }

  /** If the table was flushed or deleted, the next `apply` writes all of it. */
  async verify(): Promise<void> {
    const { stdout } = await attempt('nft', ['list', 'chain', 'ip', this.#name, 'forward']);
    if (!stdout.includes('@sources')) this.#applied = undefined;
  }

  async remove(): Promise<void> {
    await run('nft', ['-f', '-'], deleteTableScript(this.#name));
  }
}

/** Written as `iptables -S` prints them. */
function iptablesRules({ range, gateway, names }: Topology, forward: string): string[] {
  const jump = `-m comment --comment ${names.table} -j`;
  return [
    `${forward} -s ${range} -d ${range} ${jump} ACCEPT`,
    `${forward} -d ${range} -m conntrack --ctstate DNAT ${jump} ACCEPT`,
    `${forward} -s ${range} -m conntrack --ctstate DNAT ${jump} ACCEPT`,
    // Keeps unpublished ports closed while our table is missing.
    `${forward} ! -s ${range} -d ${range} -m conntrack ! --ctstate RELATED,ESTABLISHED,DNAT ${jump} DROP`,
    // Port 53 is for the DNS server of an earlier release, which runs on for a moment during an upgrade.
    ...[53, GATEWAY_DNS_PORT].flatMap((port) =>
      ['udp', 'tcp'].map(
        (p) => `INPUT -d ${gateway}/32 -i ${names.bridge} -p ${p} -m ${p} --dport ${port} ${jump} ACCEPT`,
      ),
    ),
  ];
}

/**
 * A packet must pass every table, so what ours accepts must also get past Docker's DROP policy. In DOCKER-USER, the
 * administrator's own rules stay ahead of ours. Without `topology`, ours are removed.
 */
export async function syncIptables(tag: string, topology: Topology | undefined): Promise<void> {
  if (!isInstalled('iptables')) return;
  const iptables = (words: string): Promise<string> => run('iptables', ['-w', ...words.split(' ')]);
  const lines = (await iptables('-S')).replaceAll('"', '').split('\n');
  const present = lines.filter((line) => line.startsWith('-A ')).map((line) => line.slice(3));
  const forward = present.includes('FORWARD -j DOCKER-USER') ? 'DOCKER-USER' : 'FORWARD';
  const wanted = topology === undefined ? [] : iptablesRules(topology, forward);
  const userRules = present.filter((rule) => rule.startsWith('DOCKER-USER '));
  const end = userRules.indexOf('DOCKER-USER -j RETURN') + 1 || userRules.length + 1;
  for (const rule of wanted.filter((one) => !present.includes(one)))
    await iptables(`-I ${rule.replace(/^DOCKER-USER/, `$& ${end}`)}`);
  for (const rule of present)
    if (rule.includes(`--comment ${tag} `) && !wanted.includes(rule)) await iptables(`-D ${rule}`);
}
