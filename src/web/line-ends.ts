import type { ChangeSet, Text } from '@codemirror/state';

const LINE_END = /\r\n?|\n/g;

/** CodeMirror keeps lines without their ends. This remembers each end, so that an edit changes no other bytes. */
export class LineEnds {
  #ends: string[];
  #forNewLines: string | undefined;

  constructor(text: string) {
    this.#ends = text.match(LINE_END) ?? [];
    this.learnFrom(text);
  }

  /** New lines end like the first line that was loaded or pasted. Returns `text`. */
  learnFrom(text: string): string {
    this.#forNewLines ??= text.match(LINE_END)?.[0];
    return text;
  }

  /** Returns the whole text after the changes. */
  apply(changes: ChangeSet, before: Text): string {
    const after = changes.apply(before);
    changes.iterChanges((from, to, newFrom, _newTo, inserted) => {
      const first = after.lineAt(newFrom).number - 1;
      const removed = before.lineAt(to).number - before.lineAt(from).number;
      const added = Array<string>(inserted.lines - 1).fill(this.#forNewLines ?? '\n');
      this.#ends = this.#ends.slice(0, first).concat(added, this.#ends.slice(first + removed));
    });
    return Array.from(after.iterLines(), (line, i) => line + (this.#ends[i] ?? '')).join('');
  }
}
