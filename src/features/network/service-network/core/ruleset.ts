// An nftables table as a value, and the script that turns one into another. nft applies a script as one transaction.

export interface Chain {
  /** Of a base chain: `type nat hook output priority -110`. */
  readonly hook?: string;
  readonly rules: readonly string[];
}

export interface NamedSet {
  /** Makes it a map if it ends in `: verdict`. */
  readonly type: string;
  /** `KEY`, or `KEY : VERDICT`. */
  readonly elements: ReadonlySet<string>;
}

export interface Ruleset {
  readonly chains: Map<string, Chain>;
  readonly sets: Map<string, NamedSet>;
  /** Created with the table, and never changed. */
  readonly counters?: readonly string[];
}

/** Round robin: each rule takes every n-th of the connections that reach it. */
export const balance = (targets: readonly string[]): string[] =>
  targets.map(
    (target, i) => `${i < targets.length - 1 ? `numgen inc mod ${targets.length - i} 0 ` : ''}dnat to ${target}`,
  );

const kindOf = (set: NamedSet): string => (set.type.includes(':') ? 'map' : 'set');
const onlyIn = (set: NamedSet, other: NamedSet | undefined): string[] =>
  [...set.elements].filter((element) => !other?.elements.has(element));

/** Succeeds whether or not the table exists. */
export const deleteTableScript = (name: string): string => `add table ip ${name}\ndelete table ip ${name}`;

/** Empty when nothing differs. Without `before`, it replaces whatever the table holds. */
export function updateScript(name: string, before: Ruleset | undefined, after: Ruleset): string {
  const table = `ip ${name}`;
  const lines = before === undefined ? [deleteTableScript(name), `add table ${table}`] : [];
  if (before === undefined) for (const id of after.counters ?? []) lines.push(`add counter ${table} ${id}`);
  for (const [id, { hook }] of after.chains)
    if (!before?.chains.has(id)) lines.push(`add chain ${table} ${id}${hook ? ` { ${hook}; }` : ''}`);
  for (const [id, set] of after.sets) {
    const old = before?.sets.get(id);
    if (old === undefined) lines.push(`add ${kindOf(set)} ${table} ${id} { type ${set.type}; }`);
    const removed = old === undefined ? [] : onlyIn(old, set).map((element) => element.split(' : ')[0]);
    if (removed.length > 0) lines.push(`delete element ${table} ${id} { ${removed.join(', ')} }`);
    const added = onlyIn(set, old);
    if (added.length > 0) lines.push(`add element ${table} ${id} { ${added.join(', ')} }`);
  }
  for (const [id, { rules }] of after.chains) {
    const old = before?.chains.get(id);
    if (old?.rules.join('\n') === rules.join('\n')) continue;
    if (old !== undefined) lines.push(`flush chain ${table} ${id}`);
    for (const rule of rules) lines.push(`add rule ${table} ${id} ${rule}`);
  }
  for (const id of before?.chains.keys() ?? [])
    if (!after.chains.has(id)) lines.push(`flush chain ${table} ${id}`, `delete chain ${table} ${id}`);
  for (const [id, set] of before?.sets ?? [])
    if (!after.sets.has(id)) lines.push(`delete ${kindOf(set)} ${table} ${id}`);
  return lines.join('\n');
}
