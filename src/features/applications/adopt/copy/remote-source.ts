import { hash } from 'node:crypto';
import { type Static, type TSchema, Type } from 'typebox';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { hasErrno } from '#model/errors.ts';
import { Bytes, Closed, checker, Null, Str, Whole } from '#model/record-schemas.ts';
import { NAME_BYTES, PATH_BYTES, SystemError } from '#storage/snapshots/system-calls.ts';
import { CHUNK_BYTES } from './content.ts';
import { resolveExisting, withEntry } from './entries.ts';
import { isCopiedXattr } from './metadata.ts';
import { CHANGED_ERRNOS, copyFailure } from './pass.ts';
import { LocalSource, type LocalTree, type Source } from './source.ts';

// Both ends of a source on another machine. The pass asks one question at a time, and each names its entry by the names below the top.

/** With these limits, no message exceeds the frame size of link.ts. */
const PAGE = { names: 2048, entries: 512, bytes: 256 * 1024 };

/** One component of a path, as a byte string. */
const Name = Type.String({ pattern: `^(?!\\.\\.?$)[\\x01-\\x2e\\x30-\\xff]{1,${NAME_BYTES}}$` });
const Path = Type.Array(Name, { maxItems: PATH_BYTES });
const Names = Type.Array(Name, { maxItems: PAGE.names });
const Int = Type.Number();
const Description = Null(
  Closed({
    stat: Closed({
      kind: Type.Enum(['file', 'directory', 'link', 'fifo', 'whiteout', 'special']),
      ...{ mode: Whole(), uid: Whole(), gid: Whole(), size: Whole(), blocks: Whole(), links: Whole() },
      ...{ device: Int, inode: Int, mtime: Int, mtimeNs: Whole(), ctime: Int, ctimeNs: Whole() },
    }),
    isSettled: Type.Boolean(),
    xattrs: Type.Array(Closed({ name: Str(NAME_BYTES), value: Bytes })),
    linkTarget: Null(Str(PATH_BYTES)),
  }),
);
type Description = Static<typeof Description>;

const file = { path: Path, inode: Int };
const Question = Type.Union([
  Closed({ ask: Type.Literal('begin'), isFlushed: Type.Boolean() }),
  Closed({ ask: Type.Literal('list'), path: Path, from: Whole() }),
  Closed({ ask: Type.Literal('describe'), path: Path, names: Names }),
  Closed({ ask: Type.Literal('writer'), ...file }),
  Closed({ ask: Type.Literal('data'), ...file, at: Whole() }),
  /** `known` is the hash of the bytes that the target has there. */
  Closed({ ask: Type.Literal('read'), ...file, at: Whole(), length: Whole(0, CHUNK_BYTES), known: Str(64) }),
]);
type Question = Static<typeof Question>;
const checkQuestion = checker(Question);

/** The value is absent if the entry has been replaced. */
const answerOf = <Value extends TSchema>(value: Value) => checker(Closed({ value: Type.Optional(value) }));
const ANSWERS = {
  begin: answerOf(Description),
  list: answerOf(Names),
  describe: answerOf(Type.Array(Description, { minItems: 1 })),
  writer: answerOf(Type.Boolean()),
  data: answerOf(Null(Closed({ start: Whole(), end: Whole() }))),
  /** Null stands for the known bytes. */
  read: answerOf(Null(Bytes)),
};

const hashOf = (bytes: Uint8Array): string => (bytes.length === 0 ? '' : hash('sha256', bytes, 'base64'));

/** Begins a pass, and returns the top of the tree. `exchange` blocks until the other machine has answered. */
export function remoteSource(exchange: (question: Uint8Array) => Uint8Array, isFlushed: boolean): Source {
  function ask<T>(question: Question, check: Parameters<typeof readMessage<{ value?: T }>>[1]): T {
    const { value } = readMessage(exchange(encodeCbor(question)), check, 'the description of a file');
    if (value === undefined) throw new SystemError('ESTALE', '');
    return value;
  }
  const sourceAt = (path: string[], found: Description): Source => {
    const inode = found?.stat.inode ?? 0;
    return {
      stat: found?.stat,
      isSettled: () => found?.isSettled === true,
      hasWriter: () => ask({ ask: 'writer', path, inode }, ANSWERS.writer),
      xattrs: () => found?.xattrs.filter(({ name }) => isCopiedXattr(name)) ?? [],
      linkTarget: () => found?.linkTarget ?? undefined,
      withDirectory: (use) => {
        const names: string[] = [];
        for (let page: string[] | undefined; page === undefined || page.length === PAGE.names; names.push(...page))
          page = ask({ ask: 'list', path, from: names.length }, ANSWERS.list);
        let [described, first] = [new Map<string | undefined, Description>(), 0];
        // A pass visits the children in the order of their names, so each page describes those that come next.
        const child = (name: string): Source => {
          if (!described.has(name)) {
            first = names.indexOf(name, first);
            const next = names.slice(first, first + PAGE.entries);
            const page = ask({ ask: 'describe', path, names: next }, ANSWERS.describe);
            described = new Map(page.map((one, i) => [next[i], one]));
          }
          return sourceAt([...path, name], described.get(name) ?? null);
        };
        return use({ names: () => names, child });
      },
      withContent: (use) =>
        use({
          dataAfter: (at) => ask({ ask: 'data', path, inode, at }, ANSWERS.data) ?? undefined,
          read: (into, at, known) => {
            const question = { ask: 'read', path, inode, at, length: into.length, known: hashOf(known) } as const;
            const bytes = ask(question, ANSWERS.read) ?? known;
            into.set(bytes);
            return bytes.length;
          },
        }),
    };
  };
  return sourceAt([], ask({ ask: 'begin', isFlushed }, ANSWERS.begin));
}

function describe(source: Source): Description {
  const { stat } = source;
  if (stat === undefined) return null;
  const linkTarget = (stat.kind === 'link' && source.linkTarget()) || null;
  return { stat, isSettled: source.isSettled(), xattrs: [...source.xattrs()], linkTarget };
}

/** Answers the questions about one tree. It only reads, and follows no symbolic link below the top. */
export class SourceServer {
  readonly #path: string;
  readonly #buffer = Buffer.allocUnsafeSlow(CHUNK_BYTES);
  #tree: LocalTree;
  /** The directory that is being listed. */
  #names: string[] = [];
  /** The bytes of files that this pass has read. */
  readBytes = 0;

  constructor(path: string, marginMs: number) {
    this.#path = path;
    this.#tree = { isFlushed: false, marginMs, flushes: new Map() };
  }

  answer(bytes: Uint8Array): Uint8Array {
    const question = readMessage(bytes, checkQuestion, 'a question about a file');
    if (question.ask === 'begin') {
      this.#tree = { ...this.#tree, isFlushed: question.isFlushed, flushes: new Map() };
      this.readBytes = 0;
    }
    const path = 'path' in question ? question.path : [];
    const descend = (source: Source, depth: number): unknown =>
      depth === path.length
        ? this.#answer(source, question)
        : source.withDirectory(({ child }) => descend(child(path[depth] as string), depth + 1));
    const top = resolveExisting(this.#path);
    try {
      const value = withEntry(top, (entry) => descend(new LocalSource(entry, this.#tree), 0));
      return encodeCbor(value === undefined ? {} : { value });
    } catch (cause) {
      if (hasErrno(cause, ...CHANGED_ERRNOS)) return encodeCbor({});
      throw copyFailure(JSON.stringify([top, ...path].join('/')), cause);
    }
  }

  #answer(source: Source, question: Question): unknown {
    if ('inode' in question && question.inode !== source.stat?.inode) return undefined;
    switch (question.ask) {
      case 'begin':
        return describe(source);
      case 'list':
        return source.withDirectory(({ names }) => {
          if (question.from === 0) this.#names = [...new Set(names())];
          return this.#names.slice(question.from, question.from + PAGE.names);
        });
      case 'describe':
        return source.withDirectory(({ child }) => {
          const page: Description[] = [];
          for (let bytes = 0; page.length < question.names.length && bytes < PAGE.bytes;) {
            const one = describe(child(question.names[page.length] as string));
            page.push(one);
            if (one?.linkTarget || one?.xattrs.length) bytes += encodeCbor(one).length;
          }
          return page;
        });
      case 'writer':
        return source.hasWriter();
      case 'data':
        return source.withContent(({ dataAfter }) => dataAfter(question.at) ?? null);
      case 'read':
        return source.withContent(({ read }) => {
          const into = this.#buffer.subarray(0, question.length);
          const bytes = into.subarray(0, read(into, question.at, into.subarray(0, 0)));
          this.readBytes += bytes.length;
          return question.known !== '' && question.known === hashOf(bytes) ? null : bytes;
        });
    }
  }
}
