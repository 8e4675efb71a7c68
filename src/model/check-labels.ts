import { isWithin } from './host-access.ts';
import { parseJson } from './json.ts';
import { cleanPath } from './task-container.ts';

// The labels with which an owner extends `task-org try --check`.

export const CHECK_LABEL = 'task-org.check';
export const IGNORE_LABEL = 'task-org.check.ignore';

type Labels = Readonly<Record<string, string>>;

/** As in a Dockerfile, a JSON array of strings runs without a shell, and any other text in one. */
export function checkCommandOf(labels: Labels): string[] | undefined {
  const text = labels[CHECK_LABEL]?.trim();
  if (!text) return undefined;
  const words = parseJson(text);
  const isExec = Array.isArray(words) && words.length > 0 && words.every((word) => typeof word === 'string');
  return isExec ? words : ['/bin/sh', '-c', text];
}

/** Whether the owner has said that this path of the container needs no backup. */
export const isIgnoredByCheck = (labels: Labels, path: string): boolean =>
  (labels[IGNORE_LABEL] ?? '')
    .split(',')
    .map((one) => one.trim())
    .some((one) => one.startsWith('/') && isWithin(cleanPath(path), cleanPath(one)));
