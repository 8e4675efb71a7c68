// Compares the data that a task has with the writes that its client made. Pure. Data of every kind is a map from keys to values.

export type Data = ReadonlyMap<string, string>;
/** Null removes the key. */
export type Changes = ReadonlyMap<string, string | null>;

/** One write, or a reading of all data, whose changes lead from what the client had written to what it found. */
export interface Entry {
  readonly host: number;
  readonly sentAt: number;
  /** Undefined: no answer came, so it may or may not have happened. */
  readonly acknowledgedAt: number | undefined;
  readonly changes: Changes;
  readonly isReading?: true;
}

/** All that the oracle takes from a backup's record. */
export interface Backup {
  readonly host: number;
  readonly startedAt: number;
}

export interface Cut {
  readonly hosts: readonly number[];
  readonly at: number;
}

export interface Problem {
  /** `missing`: the data is older than a recorded backup. `corrupt`: it was never written like this. */
  readonly kind: 'missing' | 'corrupt';
  readonly text: string;
}

/** `transactions`: writes survive whole and in order. `unsynced`: writes since the last backup survive in any order, or in part. */
export type Guarantee = 'transactions' | 'unsynced';

/**
 * How many entries of the history a recorded backup holds. A backup says nothing about the writes before it if it was taken
 * on another host, or after a power cut: it is then of a successor that the client has not read yet.
 */
export function entriesBackedUp(history: readonly Entry[], backups: readonly Backup[], cuts: readonly Cut[]): number {
  let count = 0;
  for (const { host, startedAt } of backups) {
    const index = history.findLastIndex(({ acknowledgedAt = Infinity }) => acknowledgedAt < startedAt);
    const last = history[index];
    if (last?.host !== host) continue;
    if (cuts.some((cut) => cut.hosts.includes(host) && cut.at >= last.sentAt && cut.at <= startedAt)) continue;
    count = Math.max(count, index + 1);
  }
  return count;
}

export function applyChanges(data: Map<string, string>, changes: Changes): void {
  for (const [key, value] of changes) {
    if (value === null) data.delete(key);
    else data.set(key, value);
  }
}

export function changesBetween(from: Data, to: Data): Changes {
  const keys = [...new Set([...from.keys(), ...to.keys()])];
  return new Map(keys.filter((key) => from.get(key) !== to.get(key)).map((key) => [key, to.get(key) ?? null]));
}

/** Every key must have the value that it had after the first `required` entries, or a later one. */
export function compare(history: readonly Entry[], required: number, found: Data, guarantee: Guarantee): Problem[] {
  const [earlier, later] = [history.slice(0, required), history.slice(required)];
  const backedUp = new Map<string, string>();
  for (const { changes } of earlier) applyChanges(backedUp, changes);
  const newer = valuesByKey(later);
  let older: typeof newer | undefined;
  const problems: Problem[] = [];
  for (const [key, value] of changesBetween(backedUp, found)) {
    if (newer.get(key)?.has(value)) continue;
    // Space that was allocated but not flushed may hold anything.
    if (guarantee === 'unsynced' && !backedUp.has(key) && newer.has(key)) continue;
    older ??= valuesByKey(earlier);
    problems.push({
      kind: value === null || older.get(key)?.has(value) ? 'missing' : 'corrupt',
      text: `${key} is ${value ?? 'absent'}, but must be ${backedUp.get(key) ?? 'absent'} or newer`,
    });
  }
  if (problems.length === 0 && guarantee === 'transactions' && !isReached(backedUp, later, found))
    problems.push({ kind: 'corrupt', text: 'the data has part of a transaction, or lacks one before another' });
  return problems;
}

function valuesByKey(entries: readonly Entry[]): ReadonlyMap<string, ReadonlySet<string | null>> {
  const values = new Map<string, Set<string | null>>();
  for (const { changes } of entries)
    for (const [key, value] of changes) values.set(key, (values.get(key) ?? new Set()).add(value));
  return values;
}

/** Whether `found` is `start` after the first few of `entries`. */
function isReached(start: Data, entries: readonly Entry[], found: Data): boolean {
  const differing = new Set(changesBetween(start, found).keys());
  for (const { changes } of entries) {
    if (differing.size === 0) break;
    for (const [key, value] of changes) {
      if (value === (found.get(key) ?? null)) differing.delete(key);
      else differing.add(key);
    }
  }
  return differing.size === 0;
}
