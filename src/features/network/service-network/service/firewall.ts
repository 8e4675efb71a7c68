import { deleteBindingsScript } from '../core/bridge-ports.ts';
import { deleteTableScript, type Ruleset, updateScript } from '../core/ruleset.ts';
import { countedPackets, perGeneration } from './netlink.ts';
import { attempt, run } from './programs.ts';
import { PROBE_COUNTERS, parseProbeCounts, type ProbeCounts } from '../core/forwarding.ts';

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

  /** False if the table was flushed or deleted. Rejects if nft cannot tell. May overlap with other calls. */
  readonly isPresent = perGeneration(async () => {
    const { stdout, error } = await attempt('nft', ['list', 'chain', 'ip', this.#name, 'forward']);
    if (error !== undefined && !/No such file|does not exist/.test(error)) throw new Error(error);
    return stdout.includes('@sources');
  });

  /** Undefined without the table. May overlap with other calls. */
  async probeCounts(): Promise<ProbeCounts | undefined> {
    const [arrived, forwarded] = PROBE_COUNTERS.map((counter) => countedPackets(this.#name, counter));
    if (arrived !== undefined && forwarded !== undefined) return { arrived, forwarded };
    return parseProbeCounts((await attempt('nft', ['list', 'counters', 'table', 'ip', this.#name])).stdout);
  }

  /** If the table was flushed or deleted, the next `apply` writes all of it. */
  async verify(): Promise<void> {
    if (!(await this.isPresent())) this.#applied = undefined;
  }

  async remove(): Promise<void> {
    await run('nft', ['-f', '-'], deleteTableScript(this.#name));
    // The kernel may lack that family.
    await attempt('nft', ['-f', '-'], deleteBindingsScript(this.#name));
  }
}
