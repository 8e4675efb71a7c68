import { Check } from 'typebox/value';
import { isRecord } from '../schema-check.ts';

// Finds the field to name when a value does not fit a frozen schema. A validator's first error is of no use inside a union.

interface Schema {
  readonly anyOf?: readonly Schema[];
  readonly properties?: Readonly<Record<string, Schema>>;
  readonly patternProperties?: Readonly<Record<string, Schema>>;
  readonly additionalProperties?: unknown;
  readonly items?: Schema;
}

export type Path = readonly (string | number)[];

/** The paths of the innermost parts of `value` that `schema` rejects. In a union, those of the closest alternative. */
export function misfits(schema: Schema, value: unknown, path: Path = []): Path[] {
  if (Check(schema, value)) return [];
  const inner = schema.anyOf ? ofClosest(schema.anyOf, value, path) : ofParts(schema, value, path);
  return inner.length > 0 ? inner : [path];
}

function ofClosest(alternatives: readonly Schema[], value: unknown, path: Path): Path[] {
  const found = alternatives.map((alternative) => misfits(alternative, value, path));
  const ofSameType = found.filter(([first = path]) => first.length > path.length);
  return ofSameType.sort((a, b) => a.length - b.length)[0] ?? [];
}

function ofParts(schema: Schema, value: unknown, path: Path): Path[] {
  const { items, properties = {}, patternProperties = {} } = schema;
  if (Array.isArray(value)) return items ? value.flatMap((item, i) => misfits(items, item, [...path, i])) : [];
  if (!isRecord(value)) return [];
  return Object.entries(value).flatMap(([key, item]) => {
    const part = Object.hasOwn(properties, key)
      ? properties[key]
      : Object.entries(patternProperties).find(([pattern]) => new RegExp(pattern, 'u').test(key))?.[1];
    if (part !== undefined) return misfits(part, item, [...path, key]);
    return schema.additionalProperties === false ? [[...path, key]] : [];
  });
}
