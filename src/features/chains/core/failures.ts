import type { SessionRecord, StartFailure } from '../model.ts';
import type { Outcome } from './entry.ts';

// Which handler a failure is attributed to.

/** Before records version 10 only the message said so. The pattern describes those releases, and never changes. */
function parseLegacyFailure(message: string): { handler: string | undefined; variant: string | undefined } {
  const [, handler, variant] = /^handler (\S+) (?:on |\((\S+)\) did not start)/.exec(message) ?? [];
  return { handler, variant };
}

export function startFailureOf({ startFailure, message }: SessionRecord): StartFailure | undefined {
  const { handler, variant } = startFailure ?? parseLegacyFailure(message);
  return handler === undefined || variant === undefined ? undefined : { handler, variant };
}

/** Undefined if no handler is at fault, as after a timeout at the entry. */
export const failedHandlerOf = ({ handler, error }: Pick<Outcome, 'handler' | 'error'>): string | undefined =>
  handler ?? parseLegacyFailure(error).handler;
