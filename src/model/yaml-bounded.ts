import {
  Composer,
  type CST,
  type Document,
  isAlias,
  isMap,
  isScalar,
  isSeq,
  Lexer,
  type LineCounter,
  type ParsedNode,
  Parser,
  type YAMLError,
  type YAMLMap,
} from 'yaml';
import { LIMITS } from './limits.ts';
import { describeValue, isRecord, MAX_ISSUES } from './schema-check.ts';
import { MAX_DEPTH, MAX_KEYS, SourceScalar } from './schema-coerce.ts';

// YAML in linear time and bounded memory. Limits are checked during parsing. Duplicate keys and aliases are handled here because
// the library searches linearly for each key and each alias.

const MAX_TOKENS = 1_000_000;
/** Total size of all documents with aliases expanded: the length of each scalar, plus NODE_SIZE for each value. */
const MAX_EXPANDED_SIZE = 32 * 1024 * 1024;
const NODE_SIZE = 32;

export class YamlInputError extends Error {
  /** Position in the text, in characters. */
  readonly offset: number;
  constructor(offset: number, message: string) {
    super(message);
    this.offset = offset;
  }
}

/** Yields the documents of `text`. Throws YamlInputError as soon as a limit is passed. */
export function parseBounded(text: string, lines: LineCounter): Iterable<Document.Parsed> {
  const composer = new Composer({ version: '1.2', logLevel: 'silent', uniqueKeys: false });
  limitErrors(composer as unknown as ErrorCollector);
  return composer.compose(tokens(text, lines), true, text.length);
}

/** The library's message without the source text that it quotes, which may be a password. */
export function syntaxMessage({ code, message }: YAMLError): string {
  if (code === 'TAG_RESOLVE_FAILED') return 'text that starts with ! must be quoted';
  if (code === 'MULTILINE_IMPLICIT_KEY') return 'expected NAME: VALUE on one line, with a space after the colon';
  if (code === 'BAD_DQ_ESCAPE') return 'Invalid escape sequence; put text with a backslash in single quotes';
  return message.replace(/(?<=\w): .*/s, '');
}

/** Private members of Composer, which has no option to stop collecting errors. A test covers their use. */
interface ErrorCollector {
  readonly errors: readonly YAMLError[];
  onError(source: unknown, code: string, message: string, isWarning?: boolean): void;
}

function limitErrors(collector: ErrorCollector): void {
  const { onError } = collector;
  collector.onError = (source, code, message, isWarning) => {
    const [first] = collector.errors;
    if (first !== undefined && collector.errors.length >= MAX_ISSUES)
      throw new YamlInputError(first.pos[0], `${syntaxMessage(first)}, and at least ${MAX_ISSUES} more syntax errors`);
    if (!isWarning) onError(source, code, message);
  };
}

function* tokens(text: string, lines: LineCounter): Generator<CST.Token> {
  const parser = new Parser(lines.addNewLine);
  const tooLarge = (message: string): YamlInputError => new YamlInputError(parser.offset, message);
  lines.addNewLine(0);
  let count = 0;
  for (const lexeme of new Lexer().lex(text)) {
    const start = parser.offset;
    for (const token of parser.next(lexeme)) {
      yield token;
      if (token.type === 'error') return yield* parser.end();
    }
    if (parser.offset > start && ++count > MAX_TOKENS)
      throw tooLarge(`has more than ${MAX_TOKENS} tokens; split the file`);
    if (parser.stack.length > MAX_DEPTH) throw tooLarge(`is nested too deeply: the limit is ${MAX_DEPTH} levels`);
    const open = parser.stack.at(-1);
    if (open === undefined || !('items' in open)) continue;
    const isMapping = open.type === 'block-map' || (open.type === 'flow-collection' && open.start.source === '{');
    const limit = isMapping ? MAX_KEYS : LIMITS.tasks;
    // The parser may hold one more item for trailing whitespace.
    if (open.items.length > limit + 1)
      throw tooLarge(`a ${isMapping ? 'map' : 'list'} may have at most ${limit} entries`);
  }
  yield* parser.end();
}

/** A value with one of the custom tags that the reader was asked to keep. */
export class TaggedValue {
  readonly tag: string;
  readonly value: unknown;
  constructor(tag: string, value: unknown) {
    this.tag = tag;
    this.value = value;
  }
}

/** Converts the documents of one file to plain values, with numbers and booleans as SourceScalars. */
export class YamlValueReader {
  readonly #anchors = new Map<string, { readonly value: unknown; readonly size: number }>();
  readonly #tags: readonly string[];
  #size = 0;

  constructor(tags: readonly string[] = []) {
    this.#tags = tags;
  }

  /** Throws YamlInputError on duplicate keys, bad aliases and bad merges. */
  read(document: Document.Parsed): unknown {
    this.#anchors.clear();
    return this.#node(document.contents);
  }

  #node(node: ParsedNode | null): unknown {
    if (node === null) return null;
    const before = this.#size;
    const plain = this.#value(node);
    const value = node.tag && this.#tags.includes(node.tag) ? new TaggedValue(node.tag, plain) : plain;
    this.#size += NODE_SIZE;
    if (this.#size > MAX_EXPANDED_SIZE)
      throw errorAt(node, `is larger than ${MAX_EXPANDED_SIZE / 1024 ** 2} MiB with its aliases expanded`);
    if (node.anchor) this.#anchors.set(node.anchor, { value, size: this.#size - before });
    return value;
  }

  #value(node: ParsedNode): unknown {
    if (isAlias(node)) {
      const target = this.#anchors.get(node.source);
      if (target === undefined)
        throw errorAt(node, 'this alias has no anchor before it; quote text that starts with *');
      this.#size += target.size;
      return target.value;
    }
    if (isMap(node)) return this.#map(node);
    if (isSeq(node)) return node.items.map((item) => this.#node(item));
    if (!isScalar(node)) throw errorAt(node, 'expected a map, a list or a scalar');
    const { value, source } = node;
    this.#size += source.length;
    // An unquoted `!secret` is a tag on an empty value: the text would be lost.
    if (node.tag?.startsWith('!') && source === '' && !this.#tags.includes(node.tag))
      throw errorAt(node, 'text that starts with ! must be quoted');
    if (typeof value === 'number' || typeof value === 'boolean') return new SourceScalar(value, source);
    return value === null ? null : source;
  }

  #map(node: YAMLMap.Parsed): Record<string, unknown> {
    const entries = new Map<string, unknown>();
    const own = new Set<string>();
    for (const pair of node.items) {
      const read = this.#node(pair.key);
      const key = isScalar(pair.key) ? pair.key.source : read instanceof SourceScalar ? read.text : read;
      if (typeof key !== 'string') throw errorAt(pair.key, 'expected text as a key; quote values that start with {{');
      if (own.has(key)) throw errorAt(pair.key, `Map keys must be unique: ${describeValue(key)} is given twice`);
      own.add(key);
      const value = this.#node(pair.value);
      if (key !== '<<' || !isScalar(pair.key) || pair.key.type !== 'PLAIN') {
        entries.set(key, value);
        continue;
      }
      for (const base of [value].flat()) {
        if (!isRecord(base) || base instanceof SourceScalar || base instanceof TaggedValue)
          throw errorAt(pair.key, 'expected a map or a list of maps after <<');
        for (const [name, item] of Object.entries(base)) if (!entries.has(name)) entries.set(name, item);
      }
    }
    return Object.fromEntries(entries);
  }
}

const errorAt = (node: ParsedNode | null, message: string): YamlInputError =>
  new YamlInputError(node?.range?.[0] ?? 0, message);
