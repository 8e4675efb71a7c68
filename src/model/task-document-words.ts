import type { FieldIssue } from './errors.ts';
import { shellWords } from './shell-words.ts';

/** A command line as its words; a list as it stands. */
export function readWords(value: string | string[] | undefined, path: string, issues: FieldIssue[]): string[] {
  if (value === undefined) return [];
  if (typeof value !== 'string') return value.filter((v) => v !== null);
  const split = shellWords(value);
  if (split.ok) return split.words;
  issues.push({ path, message: `expected a command line or a list of texts: ${split.error}` });
  return [];
}

/** `value`: the `backup` of a task document. */
export const asksForBackup = (value: unknown): boolean => value !== undefined && value !== 'off' && value !== false;
