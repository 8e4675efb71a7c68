import { hasCode, NO_MASTER_CODES, toTaskOrgError } from '#model/errors.ts';

const DETAILS_SHOWN = 3;

/** An error in one line. Mistakes in files take the place of the general message. */
export function describeError(error: unknown): string {
  const { message, details, hint } = toTaskOrgError(error);
  const mistakes = details.slice(0, DETAILS_SHOWN).map((one) => `${one.path}: ${one.message}`);
  return [...(mistakes.length > 0 ? mistakes : [message]), ...(hint ? [hint] : [])].join('; ');
}

/** Whether the error says nothing about the commit, so that the same files may succeed later. */
export function mayPass(error: unknown): boolean {
  const { retryable, kind } = toTaskOrgError(error);
  const codes = ['unreachable', 'timeout', 'busy', 'aborted', 'disk_full'] as const;
  return retryable || kind === 'disk_error' || hasCode(error, ...NO_MASTER_CODES, ...codes);
}
