import { isRecord, joinPath } from './schema-check.ts';

/** Matches `${name}`, with the name as its group, and `$${`, which stands for a literal `${`. */
export const EXPRESSION = /\$\$\{|\$\{([^{}]{0,200})\}/g;

/** Copies a document with each text replaced. */
export function mapTexts<T>(value: T, path: string, map: (text: string, path: string) => string): T {
  if (typeof value === 'string') return map(value, path) as T;
  if (Array.isArray(value)) return value.map((item: unknown, i) => mapTexts(item, joinPath(path, i), map)) as T;
  if (!isRecord(value)) return value;
  return Object.fromEntries(
    Object.entries(value).map(([key, item]) => [key, mapTexts(item, joinPath(path, key), map)]),
  ) as T;
}
