import type { TSchema } from 'typebox';
import { type Document, isCollection, isMap, isScalar, isSeq, LineCounter } from 'yaml';
import type { FieldIssue } from './errors.ts';
import { plainText } from './plain-text.ts';
import { coerceValue, MAX_DEPTH } from './schema-coerce.ts';
import { parseBounded, syntaxMessage, YamlInputError, YamlValueReader } from './yaml-bounded.ts';

// YAML (and JSON, which is YAML) read with the line of everything kept, so that a message can say where.

export interface LocatedIssue extends FieldIssue {
  /** Line of the file, from 1. The message ends with it already. */
  readonly line: number;
}

export interface SourceDocument {
  readonly value: unknown;
  /** Line, from 1, of the value at a path such as `ports[0].container`, or of the nearest thing around it. */
  lineOf(path: string): number;
  /** `FILE:LINE` of a path. */
  placeOf(path: string): string;
  /** Adds the place of the issue's path to its message. */
  locate(issue: FieldIssue): FieldIssue;
}

interface SourceError {
  readonly line: number;
  readonly column: number;
  readonly message: string;
}

export interface SourceOptions {
  /** The name that messages give the text. */
  readonly file?: string | undefined;
  /** JSON is checked strictly first. */
  readonly format?: 'yaml' | 'json';
  /** Decides the types of scalars (see coerceValue), and is not checked. Without it, numbers and booleans are SourceScalars. */
  readonly schema?: TSchema;
  /** Values with one of these tags become TaggedValues. */
  readonly tags?: readonly string[];
  /** By index: whether a document knows the lines of its values, which takes most of its memory. By default all do. */
  readonly keepsLines?: (index: number) => boolean;
}

/** `issues` are the `errors` with their place in the message. */
interface Failure {
  readonly ok: false;
  readonly errors: readonly SourceError[];
  readonly issues: readonly LocatedIssue[];
}

type SourceResult = { readonly ok: true; readonly documents: readonly SourceDocument[] } | Failure;

/** Longest text read, characters. */
export const MAX_SOURCE_CHARS = 4 * 1024 * 1024;
const MAX_ERRORS = 20;

export const formatOf = (path: string): 'yaml' | 'json' => (path.endsWith('.json') ? 'json' : 'yaml');

export const place = (file: string | undefined, line: number): string =>
  file === undefined ? `line ${line}` : `${file}:${line}`;

/** For a text that must hold exactly one document. */
export function readSingleSource(
  source: string,
  options: SourceOptions,
): ({ readonly ok: true } & SourceDocument) | Failure {
  const read = readSource(source, options);
  if (!read.ok) return read;
  const [first, second] = read.documents;
  if (first !== undefined && second === undefined) return { ok: true, ...first };
  const message = `expected one document, found ${read.documents.length || 'none'}`;
  return failure(options.file, [{ line: second?.lineOf('') ?? 1, column: 1, message }]);
}

/** Empty documents are left out. Never throws. */
export function readSource(source: string, { file, format, schema, tags, keepsLines }: SourceOptions): SourceResult {
  if (source.length > MAX_SOURCE_CHARS)
    return failure(file, [{ line: 1, column: 1, message: `is longer than ${MAX_SOURCE_CHARS / 1024 / 1024} MiB` }]);
  const text = plainText(source);
  if (format === 'json') {
    try {
      JSON.parse(text);
    } catch (error) {
      return failure(file, [jsonError(text, error instanceof Error ? error.message : String(error))]);
    }
  }
  const reader = new YamlValueReader(tags);
  const lines = new LineCounter();
  const locate = (offset: number, message: string): SourceError => {
    const { line, col } = lines.linePos(offset);
    const hasNoBreakSpace = text.slice(lines.lineStarts[line - 1], lines.lineStarts[line]).includes('\u00a0');
    return {
      line,
      column: col,
      message: hasNoBreakSpace ? `${message}; this line contains a non-breaking space` : message,
    };
  };
  const documents: SourceDocument[] = [];
  const errors: SourceError[] = [];
  try {
    for (const document of parseBounded(text, lines)) {
      const tab = errors.length === 0 ? indentingTab(text, document) : undefined;
      // The errors that follow from it would only mislead.
      if (tab !== undefined) return failure(file, [locate(tab, 'Tabs are not allowed as indentation; use spaces')]);
      errors.push(
        ...document.errors.slice(0, MAX_ERRORS - errors.length).map((e) => locate(e.pos[0], syntaxMessage(e))),
      );
      if (errors.length === MAX_ERRORS) break;
      if (errors.length > 0 || isEmpty(document)) continue;
      const value = reader.read(document);
      if (keepsLines?.(documents.length) === false) document.contents = null;
      const placeOf = (path: string): string => place(file, lineOf(document, lines, path));
      documents.push({
        value: schema ? coerceValue(schema, value) : value,
        lineOf: (path) => lineOf(document, lines, path),
        placeOf,
        locate: ({ path, message }) => ({ path, message: `${message} (${placeOf(path)})` }),
      });
    }
  } catch (error) {
    errors.push(
      locate(
        error instanceof YamlInputError ? error.offset : 0,
        error instanceof Error ? error.message : String(error),
      ),
    );
  }
  return errors.length > 0 ? failure(file, errors) : { ok: true, documents };
}

/** The offset of a tab that indents the line of a document's first error. JSON may be indented with tabs. */
function indentingTab(text: string, { errors: [first], contents }: Document): number | undefined {
  if (first === undefined || (isCollection(contents) && contents.flow)) return undefined;
  const start = text.lastIndexOf('\n', first.pos[0] - 1) + 1;
  const indent = /^ *\t/.exec(text.slice(start))?.[0];
  return indent === undefined ? undefined : start + indent.length - 1;
}

function failure(file: string | undefined, errors: readonly SourceError[]): Failure {
  const issues = errors.map(({ line, column, message }) => ({
    path: '',
    line,
    message: `${message} (${place(file, line)}, column ${column})`,
  }));
  return { ok: false, errors, issues };
}

function jsonError(text: string, message: string): SourceError {
  const before = text.slice(0, jsonErrorAt(text, message));
  return {
    line: before.split('\n').length,
    column: before.length - before.lastIndexOf('\n'),
    // V8 quotes the text around an unexpected token, which may be a password.
    message: message.endsWith('is not valid JSON')
      ? 'Unexpected token: this is not valid JSON'
      : message.replace(/ \(line \d+ column \d+\)$/, ''),
  };
}

/** V8 names the position, or quotes up to ten characters on either side of the one it did not expect. */
function jsonErrorAt(text: string, message: string): number {
  const position = /position (\d+)/.exec(message);
  if (position) return Number(position[1]);
  const quoted = /^Unexpected token '(.)', (\.\.\.)?"([\s\S]*)"(?:\.\.\. | )is not valid JSON$/.exec(message);
  if (!quoted) return text.length;
  const [, token = '', cut, excerpt = ''] = quoted;
  const start = Math.max(0, text.indexOf(excerpt));
  return cut === undefined ? Math.max(0, text.indexOf(token)) : start + 10;
}

/** Nothing between two separators, or after the last. */
function isEmpty(doc: Document): boolean {
  const { contents } = doc;
  return contents === null || (isScalar(contents) && contents.value === null && (contents.source ?? '') === '');
}

function lineOf(doc: Document, lines: LineCounter, path: string): number {
  let node: unknown = doc.contents;
  let offset = startOf(node) ?? 0;
  let segments = path
    .split(/[.[\]]+/)
    .filter((s) => s !== '')
    .slice(0, MAX_DEPTH);
  while (segments.length > 0) {
    let step: { readonly at: unknown; readonly next: unknown; readonly used: number } | undefined;
    if (isMap(node)) {
      // A key may itself hold dots (labels): the longest one that exists is meant. `withoutSecret` may have cut it short.
      for (let n = segments.length; n > 0 && step === undefined; n--) {
        const key = segments.slice(0, n).join('.');
        const isKey = (source = ''): boolean =>
          key.endsWith('…') ? source.startsWith(key.slice(0, -1)) : source === key;
        const pair = node.items.find((p) => isScalar(p.key) && isKey(p.key.source));
        if (pair) step = { at: pair.key, next: pair.value, used: n };
      }
      // A section may be written only as the start of dotted keys.
      const start = `${segments.join('.')}.`;
      const dotted = step ? undefined : node.items.find((p) => isScalar(p.key) && p.key.source?.startsWith(start));
      if (dotted) step = { at: dotted.key, next: undefined, used: segments.length };
    } else if (isSeq(node)) {
      const item = node.items[Number(segments[0])];
      if (item !== undefined) step = { at: item, next: item, used: 1 };
    }
    if (step === undefined) break;
    offset = startOf(step.at) ?? offset;
    node = step.next;
    segments = segments.slice(step.used);
  }
  return lines.linePos(offset).line;
}

function startOf(node: unknown): number | undefined {
  return (node as { range?: [number, number, number] | null } | null)?.range?.[0];
}
