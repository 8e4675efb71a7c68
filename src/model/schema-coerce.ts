import type { TSchema } from 'typebox';
import { isRecord } from './schema-check.ts';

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
  readonly items?: Schema;
}

/**
 * Copies `value` with scalars converted to the types that `schema` expects, and every SourceScalar resolved. Values that cannot
 * be converted are left for `checkValue` to report.
 */
export const coerceValue = (schema: TSchema, value: unknown): unknown => coerce(schema as Schema, value, 0);

/** JSON.parse with numbers as SourceScalars. Throws like JSON.parse, and RangeError on extreme nesting. */
export const parseJsonWithSource = (text: string): unknown =>
  JSON.parse(text, (_key, value: unknown, context?: { source?: string }) =>
    typeof value === 'number' ? new SourceScalar(value, context?.source ?? String(value)) : value,
  );

const alternatives = (schema: Schema): readonly Schema[] => schema.anyOf?.flatMap(alternatives) ?? [schema];

function coerce(schema: Schema, value: unknown, depth: number): unknown {
  if (depth > MAX_DEPTH) return value;
  const options = alternatives(schema);
  if (value instanceof SourceScalar) return coerceScalar(options, value.value, value.text);
  if (typeof value === 'number' || typeof value === 'boolean' || typeof value === 'string')
    return coerceScalar(options, value, String(value));
  if (Array.isArray(value)) {
    const items = options.find((option) => option.type === 'array')?.items ?? {};
    return value.map((item: unknown) => coerce(items, item, depth + 1));
  }
  if (!isRecord(value)) return value;
  const { properties = {}, patternProperties = {} } = options.find((option) => option.type === 'object') ?? {};
  const [otherKeys] = Object.values(patternProperties);
  return Object.fromEntries(
    Object.entries(value).map(([key, item]) => [
      key,
      coerce((Object.hasOwn(properties, key) ? properties[key] : otherKeys) ?? {}, item, depth + 1),
    ]),
  );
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
