import {
  dropsByDefault,
  engineForwards,
  enginePublishes,
  parseSavedRules,
  type RuleChange,
  ruleChanges,
  type SavedRules,
  wantedRules,
} from '../core/iptables.ts';
import type { Topology } from '../core/links.ts';
import { engineUsesIptables } from './engine-settings.ts';
import { attempt, isInstalled, run } from './programs.ts';

export interface IptablesState {
  /** What would make our rules right. */
  readonly changes: readonly RuleChange[];
  readonly dropsByDefault: boolean;
  /** Docker restores its own rules only when it starts, and after a reload of firewalld. */
  readonly engineLost: { readonly ports: boolean; readonly forwarding: boolean };
}

async function readRules(): Promise<SavedRules | undefined> {
  if (!isInstalled('iptables-save')) return undefined;
  const text = await run('iptables-save', []);
  if (text.includes("`filter' is incompatible"))
    throw new Error('iptables cannot read the table "ip filter"; move your nftables rules to a table of another name');
  return parseSavedRules(text);
}

/** Undefined without iptables. `devices`: the machine's own networks. */
export async function readIptables(topology: Topology, devices: readonly string[]): Promise<IptablesState | undefined> {
  const saved = await readRules();
  if (saved === undefined) return undefined;
  const [publishes, forwards] = [enginePublishes(saved), engineForwards(saved, topology.names.bridge)];
  const isLost = !(publishes && forwards) && engineUsesIptables();
  const engineLost = { ports: isLost && !publishes, forwarding: isLost && !forwards };
  const wanted = wantedRules(saved, topology, engineLost.forwarding ? devices : []);
  return {
    changes: ruleChanges(saved, topology.names.table, wanted),
    dropsByDefault: dropsByDefault(saved),
    engineLost,
  };
}

async function apply(changes: readonly RuleChange[]): Promise<void> {
  for (const { args, isOptional } of changes) await (isOptional ? attempt : run)('iptables', ['-w', ...args]);
}

export const syncIptables = async (topology: Topology, devices: readonly string[]): Promise<void> =>
  apply((await readIptables(topology, devices))?.changes ?? []);

export const removeIptables = async (tag: string): Promise<void> =>
  apply(ruleChanges((await readRules()) ?? [], tag, []));
