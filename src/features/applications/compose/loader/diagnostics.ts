import { relative } from 'node:path';
import { type FieldIssue, TaskOrgError } from '#model/errors.ts';
import { MAX_ISSUES } from '#model/schema-check.ts';
import { shortList } from '#model/short-list.ts';
import { ValueError, type Variables } from './interpolate.ts';
import { InvalidKeys } from './invalid-keys.ts';

/** `FILE:LINE: KEY`, computed only when a message needs it. */
export type Location = (() => string) & {
  readonly place?: () => Pick<FieldIssue, 'file' | 'line' | 'column'>;
  /** The key's path in its document, such as `services.web.ports[0]`. */
  readonly key?: string;
};

/** All files of a project with their variables filled in, in characters. */
const MAX_PROJECT_SIZE = 32 * 1024 * 1024;
const MAX_WARNINGS = 1000;
const UNSET_SHOWN = 5;

const isWithinKey = (key: string, outer: string): boolean =>
  key.startsWith(outer) && /^($|[.[])/.test(key.slice(outer.length));

/** Whether a value at the key `used` can cause an error at `key`. A whole service or section has too many values to blame one. */
const canCause = (used: string, key: string): boolean =>
  isWithinKey(key, used) || (isWithinKey(used, key) && key.split('.').length > 2);

/** Collects a project's errors and warnings, and remembers where each key was written. */
export class Diagnostics {
  readonly warnings = new Set<string>();
  /** By name, where each was first used. */
  readonly unsetVariables = new Map<string, string>();
  /** The names that were looked up, whether or not they are set. */
  readonly usedVariables = new Set<string>();
  readonly invalidKeys = new InvalidKeys();
  #errors: FieldIssue[] = [];
  readonly #unsetUses: { readonly key: string; readonly name: string }[] = [];
  readonly #keys = new WeakMap<object, Map<string, Location>>();
  readonly #directory: string;
  readonly #maxSize: number;
  #size = 0;

  constructor(directory: string, maxSize = MAX_PROJECT_SIZE) {
    this.#maxSize = maxSize;
    this.#directory = directory;
  }

  fileName(path: string): string {
    const short = relative(this.#directory, path);
    return short.startsWith('..') ? path : short;
  }

  /** `line` is computed only when a message needs it. */
  at(path: string, line: () => number, { key = '', column }: { key?: string; column?: number } = {}): Location {
    const place = () => ({ file: relative(this.#directory, path), line: line(), ...(column && { column }) });
    return Object.assign(() => `${this.fileName(path)}:${line()}${key && `: ${key}`}`, { place, key });
  }

  variable(variables: Variables, name: string): string | undefined {
    this.usedVariables.add(name);
    return variables.get(name);
  }

  remember(parent: object, key: string, where: Location): void {
    this.#keys.set(parent, (this.#keys.get(parent) ?? new Map<string, Location>()).set(key, where));
  }

  /** For a merged object. Later sources win. */
  inherit(merged: object, ...sources: readonly object[]): void {
    this.#keys.set(merged, new Map(sources.flatMap((source) => [...(this.#keys.get(source) ?? [])])));
  }

  /** Where `parent[key]` was written, or else `parent` itself. */
  locate(parent: object, key = ''): Location {
    const keys = this.#keys.get(parent);
    return keys?.get(key) ?? keys?.get('') ?? (() => key);
  }

  error(where: Location, message: string): void {
    const { key = '' } = where;
    const unset = [...new Set(this.#unsetUses.flatMap((use) => (canCause(use.key, key) ? use.name : [])))];
    const [subject, step] =
      unset.length > 1 ? ['variables', 'are not set; set them'] : ['variable', 'is not set; set it'];
    const cause = unset.length > 0 ? `. The ${subject} ${shortList(unset, UNSET_SHOWN)} ${step} in .env` : '';
    this.#errors.push({ path: where(), message: message + cause, ...where.place?.() });
    if (this.#errors.length >= MAX_ISSUES) this.throwErrors();
  }

  warn(where: Location, message: string): void {
    if (this.warnings.size < MAX_WARNINGS) this.warnings.add(`${where()}: ${message}`);
  }

  unsetVariable(where: Location, name: string): void {
    if (where.key && this.#unsetUses.length < MAX_WARNINGS) this.#unsetUses.push({ key: where.key, name });
    if (this.unsetVariables.has(name) || this.unsetVariables.size >= MAX_WARNINGS) return;
    this.warn(where, `the variable ${name} is not set; using an empty value (write $$ for a literal $)`);
    this.unsetVariables.set(name, where());
  }

  /** Records a ValueError and returns undefined, so that one run reports every mistake. */
  attempt<T>(where: Location, work: () => T): T | undefined {
    try {
      return work();
    } catch (error) {
      if (!(error instanceof ValueError)) throw error;
      this.error(where, error.message);
      return undefined;
    }
  }

  /** Returns the result of `work`, and the errors that it recorded. */
  withErrors<T>(work: () => T): { result: T; issues: FieldIssue[] } {
    const before = this.#errors.length;
    const result = work();
    return { result, issues: this.#errors.slice(before) };
  }

  /** Forgets the errors of values that merging has replaced. */
  dropResolvedErrors(model: object): void {
    const resolved = this.invalidKeys.resolvedIn(model);
    this.#errors = this.#errors.filter((issue) => !resolved.has(issue));
  }

  spend(size: number): void {
    this.#size += size;
    if (this.#size > this.#maxSize)
      throw new TaskOrgError(
        'invalid_input',
        `the Compose project is larger than ${this.#maxSize / 1024 ** 2} MiB when expanded`,
      );
  }

  throwErrors(): void {
    if (this.#errors.length > 0)
      throw new TaskOrgError('invalid_input', 'the Compose project has errors; nothing was changed', {
        details: this.#errors,
      });
  }
}

/** Undefined if the files are missing or have mistakes, for commands that have to work without them. */
export function unlessInvalid<T>(read: () => T): T | undefined {
  try {
    return read();
  } catch (error) {
    if (error instanceof TaskOrgError) return undefined;
    throw error;
  }
}
