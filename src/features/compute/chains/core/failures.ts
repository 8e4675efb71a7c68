import type { SessionRecord, StartFailure } from '../model.ts';
import { failedHandlerIn } from '#model/released/causes.ts';

/** The handler that did not start. A session that was stored before records version 10 names it only in its message. */
export function startFailureOf({ startFailure, message }: SessionRecord): StartFailure | undefined {
  const { handler, variant } = startFailure ?? failedHandlerIn(message);
  return handler === undefined || variant === undefined ? undefined : { handler, variant };
}
