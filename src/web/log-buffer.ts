// Turns the output of several replicas into lines in the order of their times.

const MAX_LINE_CHARACTERS = 16_384;
const CHARACTERS_PER_LINE = 500;
const STAMP = /^\d{4}-\d\d-\d\dT[\d:.]+Z /;
/** Control strings such as a window title, other escape sequences, and single control characters but tab. */
// biome-ignore lint/suspicious/noControlCharactersInRegex: matches terminal escape sequences
const CONTROLS = /\x1b[\]PX^_][^\x07\x1b]*|\x1b\[[0-?]*[ -/]*[@-~]?|\x1b[ -/]*[0-~]|[\x00-\x08\x0b-\x1f\x7f-\x9f]/g;
// biome-ignore lint/suspicious/noControlCharactersInRegex: matches a terminal escape sequence
const COLOR = /^\x1b\[[\d;]*m$/;

/** Output in any portions, or a mark: a line from task-org about a restart, a move or missing output. */
export interface LogPiece {
  readonly source: string;
  readonly stream: 'stdout' | 'stderr' | 'mark';
  readonly text: string;
}

export interface LogLine {
  readonly id: number;
  readonly source: string;
  readonly isMark: boolean;
  /** Epoch ms, if it has a timestamp. */
  readonly at: number | undefined;
  /** What it is sorted by. Unlike `at`, it never decreases within a source. */
  order: number;
  text: string;
}

export const plainText = (text: string): string => text.replace(CONTROLS, '');
export const withColorsOnly = (text: string): string => text.replace(CONTROLS, (one) => (COLOR.test(one) ? one : ''));

/** Keeps the latest `maxLines`, or fewer if they are long. */
export class LogBuffer {
  /** Whether earlier lines may exist. */
  isCut = false;
  readonly #maxLines: number;
  readonly #sources = new Map<string, { order: number; marks: LogLine[]; stdout?: LogLine; stderr?: LogLine }>();
  #lines: LogLine[] = [];
  #nextId = 0;
  #addedCharacters = 0;

  constructor(maxLines: number) {
    this.#maxLines = maxLines;
  }

  /** A mark has no time. It counts as written `now`, until the next line of its source shows that it is older. */
  add({ source, stream, text }: LogPiece, now: number): void {
    const state = this.#sources.get(source) ?? { order: 0, marks: [] };
    this.#sources.set(source, state);
    const push = (line: Pick<LogLine, 'at' | 'order' | 'text'>): LogLine => {
      const added = { ...line, id: this.#nextId++, source, isMark: stream === 'mark' };
      this.#lines.push(added);
      return added;
    };
    if (stream === 'mark')
      state.marks = [
        ...state.marks.slice(-this.#maxLines),
        push({ at: undefined, order: Math.max(now, state.order, this.#lines.at(-1)?.order ?? 0), text }),
      ];
    else
      for (const part of text.match(/[^\n]*\n|[^\n]+/g) ?? []) {
        let line = state[stream];
        const stamp = line ? '' : (STAMP.exec(part)?.[0] ?? '');
        if (!line) {
          const at = Date.parse(stamp.trim()) || undefined;
          state.order = Math.max(state.order, at ?? 0);
          for (const mark of state.marks.splice(0)) mark.order = Math.min(mark.order, state.order);
          line = push({ at, order: state.order, text: '' });
        }
        // A progress bar draws its line again after a carriage return.
        const whole = line.text + part.slice(stamp.length).replace(/\n$/, '');
        const last = whole.slice(whole.lastIndexOf('\r', whole.trimEnd().length - 1) + 1);
        line.text = last.length > MAX_LINE_CHARACTERS ? `${last.slice(0, MAX_LINE_CHARACTERS)} [line cut]` : last;
        if (part.endsWith('\n')) delete state[stream];
        else state[stream] = line;
      }
    this.#addedCharacters += text.length;
    if (this.#lines.length > 2 * this.#maxLines || this.#addedCharacters > this.#maxLines * CHARACTERS_PER_LINE)
      this.#trim();
  }

  /** A copy, oldest first. */
  lines(): LogLine[] {
    this.#trim();
    return this.#lines.map((line) => ({ ...line }));
  }

  #trim(): void {
    const sorted = this.#lines.sort((a, b) => a.order - b.order || a.id - b.id);
    let left = this.#maxLines * CHARACTERS_PER_LINE;
    const tooLong = sorted.findLastIndex(({ text }) => (left -= text.length) < 0);
    this.#lines = sorted.slice(Math.max(tooLong + 1, sorted.length - this.#maxLines));
    this.isCut ||= this.#lines.length < sorted.length;
    this.#addedCharacters = 0;
  }
}

/** For a file: with times in UTC, and without colours. */
export const formatLine = ({ at, source, isMark, text }: LogLine): string =>
  `${at ? `${new Date(at).toISOString()} ` : ''}${source && `${source} | `}${isMark ? `--- ${text} ---` : plainText(text)}\n`;
