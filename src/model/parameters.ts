import { type Static, type TSchema, Type } from 'typebox';
import type { FieldIssue } from './errors.ts';
import { isRecord, joinPath } from './schema-check.ts';
import { didYouMean } from './suggest.ts';

// Architectures and chains declare parameters, and use them as `${name}`.

const Scalars = [Type.String({ maxLength: 4096 }), Type.Number(), Type.Boolean()] as const;
export const Scalar = Type.Union([...Scalars], { expected: 'text, a number, true or false' });
const ByParameter = <T extends TSchema>(value: T, description: string) =>
  Type.Record(Type.String({ pattern: '^(?!__proto__$)[A-Za-z_]\\w{0,63}$' }), value, {
    names: 'a parameter name of letters, digits and _',
    description,
  });

export const ParameterValues = ByParameter(Scalar, 'Values of the parameters.');
export type ParameterValues = Static<typeof ParameterValues>;

export const ParameterDefaults = ByParameter(
  Type.Union([...Scalars, Type.Null()], { expected: 'a default value, or nothing for a required parameter' }),
  'Each with its default; one without a value is required.',
);
type ParameterDefaults = Static<typeof ParameterDefaults>;

/** Reports the values that the document does not declare, and the required ones that are missing. `at` is the path of `given`. */
export function parameterIssues(
  { name, parameters = {} }: { readonly name: string; readonly parameters?: ParameterDefaults },
  given: ParameterValues,
  at: string,
): FieldIssue[] {
  return Object.entries({ ...parameters, ...given }).flatMap(([key, value]) => {
    const path = joinPath(at, key);
    if (!Object.hasOwn(parameters, key))
      return { path, message: `${name} has no such parameter${didYouMean(key, Object.keys(parameters))}` };
    return value === null ? { path, message: `is required by ${name}; give it a value` } : [];
  });
}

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
