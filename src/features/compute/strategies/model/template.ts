import type { FieldIssue } from '#model/errors.ts';
import { didYouMean } from '#model/suggest.ts';
import { EXPRESSION } from '#model/parameters.ts';
import type { Reference } from './records.ts';

// The expressions in an architecture's text. A reference such as `${db.host}` is replaced in three steps:
//
// 1. `fillIn` replaces each `${parameter}` by its value, and each reference by a marker. The marker has no `$`, so it passes unchanged
//    through readers that have variables of their own, such as Compose's.
// 2. Once all entities are known, `mapMentions` replaces each marker by a placeholder, which names the instance, entity and port.
//    The task is stored with the placeholders.
// 3. At each start, the replica's machine replaces them by the present values, with `resolvePlaceholders`.
//
// `$${` stands for a literal `${`.

/** The syntax of a reference: [AUXILIARY.]ENTITY.FIELD[:PORT] */
const MENTION =
  /^(?:(?<auxiliary>[a-z0-9-]+)\.)?(?<entity>[\w-]+)\.(?<field>host|port|address|addresses|output)(?::(?<port>\d{1,5}))?$/;
/** Neither YAML nor the shell gives these characters a meaning. */
const MARKER = /task-org-ref~([^~]*)~/g;
const PLACEHOLDER = /\{\{task-org-value:([^{}:]*):(\w+)\}\}/g;

/** In `dataPart`, this stands for the replica's number. */
export const SLOT_VARIABLE = '$TASKORG_SLOT';

export type Field = 'host' | 'port' | 'address' | 'addresses' | 'output';

/** A reference as it was written. */
export interface Mention {
  readonly text: string;
  readonly auxiliary: string | undefined;
  readonly entity: string;
  readonly field: Field;
  readonly port: number | undefined;
}

const markerOf = (expression: string): string => `task-org-ref~${expression}~`;

/** Replaces only the references by markers, in text whose other variables another reader fills in. */
export const markReferences = (text: string): string =>
  text.replace(EXPRESSION, (all, expression?: string) =>
    expression !== undefined && MENTION.test(expression) ? markerOf(expression) : all,
  );

export interface DraftIssue extends FieldIssue {
  /** The text names a parameter or an entity that does not exist, so the issue remains whatever values the parameters get. */
  readonly isUnknownName?: boolean;
}

function describeUnknown(expression: string, parameters: Iterable<string>): string {
  const problem = expression.includes('.')
    ? 'is not a reference: expected ENTITY.address, .addresses, .host, .port or .output'
    : `is not a parameter${didYouMean(expression, parameters)}: declare it under parameters`;
  return `\${${expression}} ${problem}, or write $\${${expression}} for the text itself`;
}

/** Replaces parameters by their values and references by markers. Any other expression stays, and is added to `issues`. */
export function fillIn(text: string, path: string, values: ReadonlyMap<string, string>, issues: DraftIssue[]): string {
  return text.replace(EXPRESSION, (all, expression?: string) => {
    if (expression === undefined) return '${';
    if (MENTION.test(expression)) return markerOf(expression);
    if (`$${expression}` === SLOT_VARIABLE && path.endsWith('.dataPart')) return SLOT_VARIABLE;
    const value = values.get(expression);
    if (value === undefined)
      issues.push({ path, message: describeUnknown(expression, values.keys()), isUnknownName: true });
    return value ?? all;
  });
}

/** Replaces each marker by what `map` returns for its reference. */
export const mapMentions = (text: string, map: (mention: Mention) => string): string =>
  text.replace(MARKER, (all, expression: string) => {
    const { auxiliary, entity, field, port } = MENTION.exec(expression)?.groups ?? {};
    if (entity === undefined) return all;
    return map({
      text: `\${${expression}}`,
      auxiliary,
      entity,
      field: field as Field,
      port: port ? Number(port) : undefined,
    });
  });

/** Identifies the value that a reference needs. References that differ only in their field share it. */
export const referenceKey = ({ instance, entity, port, replicas }: Reference): string =>
  `${instance}/${entity}/${port ?? 'output'}${replicas ? `/${replicas}` : ''}`;

export const placeholder = (reference: Reference, field: Field): string =>
  `{{task-org-value:${referenceKey(reference)}:${field}}}`;

/**
 * `values` has an entry for each `referenceKey`: an entity's output, its HOST:PORT, or a list of its replicas' addresses.
 * A placeholder without an entry stays in the text.
 */
export const resolvePlaceholders = (text: string, values: ReadonlyMap<string, string>): string =>
  text.replace(PLACEHOLDER, (all, key: string, field: string) => {
    const value = values.get(key);
    if (value === undefined) return all;
    const colon = value.lastIndexOf(':');
    if (field === 'host') return value.slice(0, colon);
    if (field === 'port') return value.slice(colon + 1);
    return value;
  });
