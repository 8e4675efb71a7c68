import { stableText } from '#core/state/stable.ts';
import { isRecord } from '#model/schema-check.ts';
import type { Diagnostics } from './diagnostics.ts';

// Merging of long forms, for override files and `extends` (Compose specification, section 13).

export type KeyPath = readonly string[];

/** Lists that are one value. */
const REPLACED = new Set(['command', 'entrypoint', 'test']);

/** Entries with the same identity replace each other. */
function identity(list: string, item: unknown): string {
  if (!isRecord(item)) return stableText(item);
  if (list === 'ports') return stableText([item.host_ip ?? '0.0.0.0', item.published, item.target, item.protocol]);
  if (list === 'secrets') return String(item.target ?? `/run/secrets/${item.source}`);
  return stableText(item.target ?? item.source ?? item.path ?? item);
}

/** Returns a deep copy. `resets` are dropped from `base` first: the keys tagged `!reset` or `!override`. */
export function merge<T extends object>(base: T, override: T, resets: readonly KeyPath[], diagnostics: Diagnostics): T {
  const dropped = new Set(resets.map((path) => path.join('\0')));

  function mergeValue(inherited: unknown, own: unknown, path: KeyPath): unknown {
    diagnostics.spend(16);
    const key = path.at(-1) ?? '';
    const old = dropped.has(path.join('\0')) ? undefined : inherited;
    const value = own === undefined || (own === null && isRecord(old)) ? old : own;
    if (Array.isArray(value)) {
      if (REPLACED.has(key) || path.some((part) => part.startsWith('x-'))) return value;
      const items = [old, own].filter(Array.isArray).flat();
      diagnostics.spend(16 * items.length);
      return [...new Map(items.map((item) => [identity(key, item), item])).values()];
    }
    if (!isRecord(value)) return value;
    const second = isRecord(own) ? own : {};
    const isOtherDriver =
      key === 'logging' && isRecord(old) && old.driver && second.driver && old.driver !== second.driver;
    const first = isRecord(old) && !isOtherDriver ? old : {};
    const merged: Record<string, unknown> = Object.create(null);
    diagnostics.inherit(merged, first, second);
    diagnostics.invalidKeys.merge(merged, first, second, (name) => dropped.has([...path, name].join('\0')));
    for (const name of Object.keys({ ...first, ...second })) {
      const [a, b] = [first, second].map((side) => (Object.hasOwn(side, name) ? side[name] : undefined));
      const child = mergeValue(a, b, [...path, name]);
      if (child !== undefined) merged[name] = child;
    }
    return merged;
  }

  return mergeValue(base, override, []) as T;
}
