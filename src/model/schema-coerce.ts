import type { TSchema } from 'typebox';
import type { FieldIssue } from './errors.ts';
import { isRecord, joinPath } from './schema-check.ts';
import { sizeWarning } from './typed-values.ts';

// The schema decides what an unquoted scalar means: `1.10` is a number for `cpus`, and the text "1.10" for `env`.

/** A number or boolean together with its spelling in the source. */
export class SourceScalar {
  readonly value: number | boolean;
  readonly text: string;
  constructor(value: number | boolean, text: string) {
    this.value = value;
    this.text = text;
  }
}

/** Deepest nesting of maps and lists in a document. */
export const MAX_DEPTH = 64;
/** Most entries of one map. */
export const MAX_KEYS = 10_000;

interface Schema {
  readonly type?: string | readonly string[];
  readonly anyOf?: readonly Schema[];
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly patternProperties?: Readonly<Record<string, Schema>>;
  readonly required?: readonly string[];
  readonly items?: Schema;
  readonly unit?: string;
}

/**
 * Copies `value` with scalars converted to the types that `schema` expects, and every SourceScalar resolved. Values that cannot
 * be converted are left for `checkValue` to report. Dotted keys are nested, and an optional list or map without entries is left out.
 */
export const coerceValue = (schema: TSchema, value: unknown): unknown => coerce(schema as Schema, value, 0);

/** JSON.parse with numbers as SourceScalars. Throws like JSON.parse, and RangeError on extreme nesting. */
export const parseJsonWithSource = (text: string): unknown =>
  JSON.parse(text, (_key, value: unknown, context?: { source?: string }) =>
    typeof value === 'number' ? new SourceScalar(value, context?.source ?? String(value)) : value,
  );

const alternatives = (schema: Schema): readonly Schema[] => schema.anyOf?.flatMap(alternatives) ?? [schema];
const formOf = (schema: Schema, type: 'array' | 'object'): Schema | undefined =>
  alternatives(schema).find((option) => option.type === type);

function childOf(schema: Schema, key: string | number): Schema {
  if (typeof key === 'number') return formOf(schema, 'array')?.items ?? {};
  const { properties = {}, patternProperties = {} } = formOf(schema, 'object') ?? {};
  return (Object.hasOwn(properties, key) ? properties[key] : Object.values(patternProperties)[0]) ?? {};
}

function coerce(schema: Schema, value: unknown, depth: number): unknown {
  if (depth > MAX_DEPTH) return value;
  const options = alternatives(schema);
  if (value instanceof SourceScalar) return coerceScalar(options, value.value, value.text);
  if (typeof value === 'number' || typeof value === 'boolean' || typeof value === 'string')
    return coerceScalar(options, value, String(value));
  if (Array.isArray(value)) return value.map((item: unknown, i) => coerce(childOf(schema, i), item, depth + 1));
  if (!isRecord(value)) return value;
  const { properties = {}, required = [] } = formOf(schema, 'object') ?? {};
  const isSection = (key: string): boolean => formOf(properties[key] ?? {}, 'object') !== undefined;
  return Object.fromEntries(
    Object.entries(nestDottedKeys(value, isSection)).flatMap(([key, item]) => {
      const child = childOf(schema, key);
      const empty = item === null && Object.hasOwn(properties, key) ? emptyOf(child) : undefined;
      return empty && !required.includes(key) ? [] : [[key, empty ?? coerce(child, item, depth + 1)]];
    }),
  );
}

/** YAML reads a list or map whose entries are all commented out as null. Undefined for a scalar, or if null is a value. */
function emptyOf(schema: Schema): object | undefined {
  if (alternatives(schema).some(({ type }) => type === undefined || type.includes('null'))) return undefined;
  return formOf(schema, 'array') ? [] : formOf(schema, 'object') && {};
}

/** Turns `a.b: 1` into `a: {b: 1}`. A key that conflicts with the section's own value stays, for the caller's check to report. */
export function nestDottedKeys(
  map: Record<string, unknown>,
  isSection: (key: string) => boolean,
): Record<string, unknown> {
  if (!Object.keys(map).some((key) => key.includes('.'))) return map;
  const entries = new Map(Object.entries(map));
  const sections: Record<string, Record<string, unknown>> = Object.create(null);
  for (const [key, item] of entries) {
    const [name = '', rest] = key.split(/\.(.*)/s);
    if (!rest || !isSection(name)) continue;
    const own = map[name] ?? {};
    if (!isRecord(own) || own instanceof SourceScalar || Object.hasOwn(own, rest)) continue;
    (sections[name] ??= Object.assign(Object.create(null), own))[rest] = item;
    entries.delete(key);
  }
  return { ...Object.fromEntries(entries), ...sections };
}

/** The sizes in a coerced document that probably lack their unit. */
export function sizeWarnings(schema: TSchema, value: unknown, path = ''): FieldIssue[] {
  if (typeof value !== 'object' || value === null) {
    const message = alternatives(schema).some(({ unit }) => unit === 'bytes') && sizeWarning(value);
    return message ? [{ path, message }] : [];
  }
  const entries: [string | number, unknown][] = Array.isArray(value) ? [...value.entries()] : Object.entries(value);
  return entries.flatMap(([key, item]) => sizeWarnings(childOf(schema, key), item, joinPath(path, key)));
}

function coerceScalar(options: readonly Schema[], value: string | number | boolean, text: string): unknown {
  const takes = (type: string): boolean => options.some((option) => option.type?.includes(type));
  const takesNumber = takes('number') || takes('integer');
  const takesText = options.some((option) => option.type === 'string' && !('const' in option));
  if (typeof value !== 'string') {
    // A field that takes every kind of scalar, such as an environment variable, stores text.
    const takesAll = takes('number') && takes('boolean');
    const fits = typeof value === 'number' ? takesNumber : takes('boolean');
    return takesText && (takesAll || !fits) ? text : value;
  }
  if (takesText || options.some((option) => 'unit' in option)) return value;
  if (takesNumber && /^-?(\d{1,15}(\.\d+)?|\.\d+)$/.test(text)) return Number(text);
  if (takes('boolean') && !takes('string')) {
    if (/^(true|yes|on)$/i.test(text)) return true;
    if (/^(false|no|off)$/i.test(text)) return false;
  }
  return value;
}
