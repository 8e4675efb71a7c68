import { isAbsolute, join, resolve } from 'node:path';
import { parseBytes, parseDurationMs } from '#model/human-units.ts';
import { describeValue, isRecord, joinPath, withoutSecret } from '#model/schema-check.ts';
import { SourceScalar } from '#model/schema-coerce.ts';
import { didYouMean } from '#model/suggest.ts';
import { sizeWarning } from '#model/typed-values.ts';
import type { Diagnostics, Location } from './diagnostics.ts';
import { ValueError, type Variables } from './interpolate.ts';

// A reader checks a YAML value and converts it to the long form that `docker compose config` prints. It throws ValueError.

export interface Cursor {
  readonly path: string;
  readonly locate: (path: string) => Location;
  /** Relative paths start here. */
  readonly directory: string;
  readonly variables: Variables;
  readonly diagnostics: Diagnostics;
  /** Receives the resolved form of each path that was written as a relative one. */
  readonly relativePaths: Set<string>;
}

export type Reader<T> = (value: unknown, at: Cursor) => T;

export const isMap = (value: unknown): value is Record<string, unknown> =>
  isRecord(value) && !(value instanceof SourceScalar);

export function expected(what: string, value: unknown): never {
  if (value === null)
    throw new ValueError(`expected ${what}, found nothing; fill it in or remove it, as Docker requires too`);
  throw new ValueError(`expected ${what}, found ${describeValue(value instanceof SourceScalar ? value.value : value)}`);
}

/** Docker reads numbers as YAML 1.1 does: 022 is octal. */
function scalar(value: unknown): unknown {
  if (!(value instanceof SourceScalar)) return value;
  return /^[-+]?0[0-7]+$/.test(value.text) ? Number.parseInt(value.text, 8) : value.value;
}

/** Empty for a map, a list or null. */
const scalarText = (value: unknown): string => (typeof scalar(value) === 'object' ? '' : String(scalar(value)));

export const text: Reader<string> = (value, at) => {
  if (typeof value === 'string') return value;
  if (!(value instanceof SourceScalar)) return expected('text', value);
  if (/^-?[1-9]\d*$/.test(value.text)) return value.text;
  const read = scalarText(value);
  if (read !== value.text)
    at.diagnostics.warn(at.locate(at.path), `${value.text} is read as ${read}, as in Docker; quote it to keep it`);
  return read;
};

export const number: Reader<number> = (value) => {
  const read = scalarText(value);
  return /^-?(\d+(\.\d*)?|\.\d+)$/.test(read) ? Number(read) : expected('a number', value);
};

export const flag: Reader<boolean> = (value) => {
  const read = scalarText(value);
  return (
    /^(true|yes|y|on)$/i.test(read) || (/^(false|no|n|off)$/i.test(read) ? false : expected('true or false', value))
  );
};

/** A number with an optional unit such as `k`, as decimal text. */
export const quantity: Reader<string> = (value, at) =>
  text(value, at) === '-1' ? '-1' : String(parseBytes(text(value, at)) ?? expected('a size such as 64m', value));

/** Bytes, as decimal text. */
export const size: Reader<string> = (value, at) => {
  const warning = sizeWarning(text(value, at));
  if (warning) at.diagnostics.warn(at.locate(at.path), warning);
  return quantity(value, at);
};

/** In Go's notation. */
export const duration: Reader<string> = (value, at) => {
  const ms = parseDurationMs(text(value, at)) ?? expected('a duration with its unit, such as 30s', value);
  if (ms > 0 && ms < 1000) return `${ms}ms`;
  const hours = ms < 3_600_000 ? '' : `${Math.floor(ms / 3_600_000)}h`;
  const minutes = ms < 60_000 ? '' : `${Math.floor(ms / 60_000) % 60}m`;
  return `${hours}${minutes}${(ms % 60_000) / 1000}s`;
};

/** Octal text. */
export const fileMode: Reader<string> = (value, at) =>
  `0${(typeof value === 'string' && /^(0o)?[0-7]+$/.test(value) ? Number.parseInt(value.replace('o', ''), 8) : number(value, at)).toString(8)}`;

export const path: Reader<string> = (value, at) => {
  const written = text(value, at);
  if (isAbsolute(written)) return written;
  if (written.startsWith('~'))
    return join(
      at.diagnostics.variable(at.variables, 'HOME') ?? expected('a path without ~, as HOME is not set', value),
      written.slice(1),
    );
  const resolved = resolve(at.directory, written);
  at.relativePaths.add(resolved);
  return resolved;
};

export const oneOf =
  <const T extends string>(...choices: readonly T[]): Reader<T> =>
  (value) =>
    choices.find((choice) => choice === value) ?? expected(`one of ${choices.join(', ')}`, value);

export const nullable =
  <T>(read: Reader<T>): Reader<T | null> =>
  (value, at) =>
    value === null ? null : read(value, at);

function readChild<T>(read: Reader<T>, value: unknown, at: Cursor, key: string | number): T | undefined {
  const child = { ...at, path: joinPath(at.path, typeof key === 'string' ? withoutSecret(key) : key) };
  return at.diagnostics.attempt(at.locate(child.path), () => read(value, child));
}

export const list =
  <T>(read: Reader<T>): Reader<T[]> =>
  (value, at) =>
    Array.isArray(value)
      ? value.map((item, i) => readChild(read, item, at, i)).filter((item) => item !== undefined)
      : expected('a list', value);

export const oneOrList =
  <T>(read: Reader<T>): Reader<T[]> =>
  (value, at) =>
    Array.isArray(value) ? list(read)(value, at) : [read(value, at)];

/** The result has no prototype, so that any name is safe as a key. */
function readMap<T>(value: unknown, at: Cursor, readerOf: (key: string) => Reader<T>): Record<string, T> {
  // The text may be a line with a password, or a whole file in another syntax.
  if (typeof value === 'string') throw new ValueError('expected a map, found text');
  if (!isMap(value)) return expected('a map', value);
  const result: Record<string, T> = Object.create(null);
  at.diagnostics.remember(result, '', at.locate(at.path));
  for (const [key, item] of Object.entries(value)) {
    if (item === undefined) continue;
    const { result: read, issues } = at.diagnostics.withErrors(() => readChild(readerOf(key), item, at, key));
    if (read === undefined) {
      at.diagnostics.invalidKeys.add(result, key, { issues, isEmpty: item === null });
      continue;
    }
    result[key] = read;
    at.diagnostics.remember(result, key, at.locate(joinPath(at.path, key)));
  }
  return result;
}

export const mapOf =
  <T>(read: Reader<T>): Reader<Record<string, T>> =>
  (value, at) =>
    readMap(value, at, () => read);

/** Unchecked: for extensions, and for keys that have no effect here. */
export const anything: Reader<unknown> = (value, at) => {
  if (Array.isArray(value)) return list(anything)(value, at);
  return isMap(value) ? mapOf(anything)(value, at) : scalar(value);
};

type Fields = Readonly<Record<string, Reader<unknown>>>;
type Struct<F extends Fields, R extends keyof F> = { -readonly [K in keyof F]?: ReturnType<F[K]> } & {
  [K in R]: ReturnType<F[K]>;
};

/** A map with known keys, and any `x-` keys. */
export const struct =
  <F extends Fields, R extends keyof F & string = never>(
    fields: F,
    ...required: readonly R[]
  ): Reader<Struct<F, NoInfer<R>>> =>
  (value, at) => {
    const result = readMap(value ?? {}, at, (key) => {
      if (Object.hasOwn(fields, key)) return fields[key] as Reader<unknown>;
      if (key.startsWith('x-')) return anything;
      return () => {
        throw new ValueError(`unknown key${didYouMean(key, Object.keys(fields))}`);
      };
    });
    const missing = required.find((key) => result[key] === undefined);
    if (missing !== undefined) throw new ValueError(`needs a valid ${missing}`);
    return result as Struct<F, R>;
  };

/** `expand` turns the short form, a scalar, into the long one. */
export const withShortForm =
  <T>(read: Reader<T>, expand: (short: string, at: Cursor) => unknown): Reader<T> =>
  (value, at) =>
    read(isMap(value) ? value : expand(text(value, at), at), at);

/** A map, or a list whose items `toEntry` turns into its entries. */
export const mapOrList =
  <T>(read: Reader<T>, toEntry: (item: string) => readonly [string, unknown]): Reader<Record<string, T>> =>
  (value, at) =>
    mapOf(read)(Array.isArray(value) ? Object.fromEntries(list(text)(value, at).map(toEntry)) : value, at);
