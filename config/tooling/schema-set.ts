import { createCatalog } from '#core/state/catalog.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { COMMAND_SCHEMAS } from '#model/commands.ts';
import { MESSAGE_SCHEMAS } from '#model/message-schemas.ts';
import type { SchemaSet } from '#model/released/schema-set.ts';

/** Keywords that only explain a schema. Rewording them is not a format change. */
const ANNOTATIONS = new Set(['description', 'expected', 'names', 'aliases', 'examples', 'default', 'title']);

const mapValues = <A, B>(object: Readonly<Record<string, A>>, map: (value: A) => B): Record<string, B> =>
  Object.fromEntries(Object.entries(object).map(([key, value]) => [key, map(value)]));

/** Plain JSON Schema without annotations. A check written as code, such as that for bytes, becomes `{}`. */
export function plainSchema(schema: object): object {
  const keywords = Object.entries(schema).filter(([keyword]) => !ANNOTATIONS.has(keyword));
  return Object.fromEntries(
    keywords.map(([keyword, value]) => {
      if (keyword === 'properties' || keyword === 'patternProperties') return [keyword, mapValues(value, plainSchema)];
      if (keyword === 'anyOf' || keyword === 'items')
        return [keyword, Array.isArray(value) ? value.map(plainSchema) : plainSchema(value)];
      return [keyword, value];
    }),
  );
}

/** Every schema that peers of this source tree must agree on. */
export function currentSchemas(): SchemaSet {
  const { commands, records } = createCatalog(FEATURE_CORES);
  const ofDescriptor = ({ schema }: { readonly schema: object }) => plainSchema(schema);
  return {
    commands: mapValues<object, object>(COMMAND_SCHEMAS, plainSchema),
    featureCommands: mapValues(Object.fromEntries(commands), ofDescriptor),
    records: mapValues(Object.fromEntries(records), ofDescriptor),
    messages: mapValues(MESSAGE_SCHEMAS, plainSchema),
  };
}

/** Parts of at least this many characters are written once, however often they occur. */
const SHARED_LENGTH = 400;

/** The source of a frozen file: a function, so that a peer builds the schemas only when it needs them. */
export function frozenSource(version: number, schemas: SchemaSet): string {
  const uses = new Map<string, number>();
  const count = (value: unknown): void => {
    if (typeof value !== 'object' || value === null) return;
    const text = JSON.stringify(value);
    uses.set(text, (uses.get(text) ?? 0) + 1);
    if (uses.get(text) === 1) Object.values(value).forEach(count);
  };
  count(schemas);

  const names = new Map<string, string>();
  const constants: string[] = [];
  const print = (value: unknown): string => {
    const text = JSON.stringify(value);
    if (typeof value !== 'object' || value === null) return text;
    const known = names.get(text);
    if (known !== undefined) return known;
    const literal = Array.isArray(value)
      ? `[${value.map(print)}]`
      : `{${Object.entries(value).map(([key, item]) => `${JSON.stringify(key)}:${print(item)}`)}}`;
    if (text.length < SHARED_LENGTH || uses.get(text) === 1) return literal;
    const name = `s${names.size}`;
    names.set(text, name);
    constants.push(`  const ${name} = ${literal};`);
    return name;
  };
  const sections = Object.entries(schemas).flatMap(([section, entries]) => [
    `    ${section}: {`,
    ...Object.entries(entries).map(([name, schema]) => `      ${JSON.stringify(name)}: ${print(schema)},`),
    '    },',
  ]);
  return [
    `// The schemas of records version ${version}, written by \`npm run freeze\`. Never edit this file.`,
    "import type { SchemaSet } from './schema-set.ts';",
    '',
    '// biome-ignore format: generated',
    `export function version${version}(): SchemaSet {`,
    ...constants,
    '  return {',
    ...sections,
    '  };',
    '}',
    '',
  ].join('\n');
}
