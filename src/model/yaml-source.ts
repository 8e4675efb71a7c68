import type { TSchema } from 'typebox';
import { type Document, isMap, isScalar, isSeq, LineCounter } from 'yaml';
import { coerceValue, MAX_DEPTH } from './schema-coerce.ts';
import { parseBounded, YamlInputError, YamlValueReader } from './yaml-bounded.ts';

// YAML (and JSON, which is YAML) read with the line of everything kept, so that a message can say where.

export interface SourceDocument {
  readonly value: unknown;
  /** Line, from 1, of the value at a path such as `ports[0].container`, or of the nearest thing around it. */
  lineOf(path: string): number;
}

export interface SourceError {
  readonly line: number;
  readonly column: number;
  readonly message: string;
}

export type SourceResult =
  | { readonly ok: true; readonly documents: readonly SourceDocument[] }
  | { readonly ok: false; readonly errors: readonly SourceError[] };

/** Longest text read, characters. */
export const MAX_SOURCE_CHARS = 4 * 1024 * 1024;
const MAX_ERRORS = 20;

/** `schema` decides the types of scalars (see coerceValue); it is not checked here. Empty documents are left out. */
export function readSource(source: string, format: 'yaml' | 'json', schema: TSchema = {}): SourceResult {
  const reader = new YamlValueReader();
  return readDocuments(source, format, (document) => coerceValue(schema, reader.read(document)));
}

/** Leaves numbers and booleans as SourceScalars, and values with one of `tags` as TaggedValues. */
export function readTaggedSource(source: string, tags: readonly string[]): SourceResult {
  const reader = new YamlValueReader(tags);
  return readDocuments(source, 'yaml', (document) => reader.read(document));
}

function readDocuments(
  source: string,
  format: 'yaml' | 'json',
  read: (document: Document.Parsed) => unknown,
): SourceResult {
  if (source.length > MAX_SOURCE_CHARS) return failure(1, 1, `is longer than ${MAX_SOURCE_CHARS / 1024 / 1024} MiB`);
  const text = source.replace(/^\ufeff/, '');
  if (format === 'json') {
    try {
      JSON.parse(text);
    } catch (error) {
      return jsonFailure(text, error instanceof Error ? error.message : String(error));
    }
  }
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
      errors.push(...document.errors.slice(0, MAX_ERRORS - errors.length).map((e) => locate(e.pos[0], e.message)));
      if (errors.length === MAX_ERRORS) break;
      if (errors.length > 0 || isEmpty(document)) continue;
      documents.push({
        value: read(document),
        lineOf: (path) => lineOf(document, lines, path),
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
  return errors.length > 0 ? { ok: false, errors } : { ok: true, documents };
}

function failure(line: number, column: number, message: string): SourceResult {
  return { ok: false, errors: [{ line, column, message }] };
}

function jsonFailure(text: string, message: string): SourceResult {
  const before = text.slice(0, jsonErrorAt(text, message));
  return failure(
    before.split('\n').length,
    before.length - before.lastIndexOf('\n'),
    message.replace(/ \(line \d+ column \d+\)$/, ''),
  );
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
      // A key may itself hold dots (labels): the longest one that exists is meant.
      for (let n = segments.length; n > 0 && step === undefined; n--) {
        const key = segments.slice(0, n).join('.');
        const pair = node.items.find((p) => isScalar(p.key) && p.key.source === key);
        if (pair) step = { at: pair.key, next: pair.value, used: n };
      }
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
