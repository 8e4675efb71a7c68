import { print } from './output.ts';

/** For states that do not read well after "is". */
const PHRASES: Readonly<Record<string, string>> = {
  backoff: 'is waiting to restart',
  pending: 'is waiting for a machine',
  failed: 'has failed',
  finished: 'has finished',
  succeeded: 'has succeeded',
  cancelled: 'was cancelled',
  'timed-out': 'has timed out',
};
/** Such a clause of the first sentence is not repeated. A shorter one is quicker to read again than to look up. */
const LONG_CLAUSE = /[^:;]{48,}/g;

/** Prints the lines of `why`. A terminal gets a sentence first and nothing twice; a pipe gets every line as it is. */
export class Explanation {
  readonly isBrief: boolean;
  #cause = '';
  /** The details of the previous entry, and of this one. */
  #previous: string[] = [];
  #current: string[] = [];

  constructor(isBrief = process.stdout.isTTY === true) {
    this.isBrief = isBrief;
  }

  /** `now` is `STATE` or `STATE: CAUSE`. */
  headline(name: string, now: string, machines = ''): void {
    const [state = '', cause = ''] = now.split(/: (.*)/s);
    const sentence = `${name} ${PHRASES[state] ?? `is ${state}`}${machines && ` on ${machines}`}${cause && `: ${cause}`}.`;
    print(this.isBrief ? sentence : `${name}: ${now}`);
    this.#current = [cause];
    this.#cause = cause;
  }

  entry(line: string): void {
    [this.#previous, this.#current] = [this.#current, []];
    print(line);
  }

  detail(prefix: string, text: string): void {
    const isRepeated = [...this.#previous, ...this.#current].includes(text);
    const shorten = (clause: string): string =>
      this.#cause.includes(clause.trim()) ? `${clause.startsWith(' ') ? ' ' : ''}(as above)` : clause;
    if (!this.isBrief) print(prefix + text);
    else if (!isRepeated) print(prefix + text.replace(LONG_CLAUSE, shorten));
    this.#current.push(text);
  }
}
