import { TaskOrgError } from '../../model/errors.ts';
import { withoutControls } from './formats.ts';
import type { Webhook } from './model.ts';

/** `retryAfterMs`: how long the receiver asked to be left alone; 0 if it did not. */
export class DeliveryError extends TaskOrgError {
  readonly retryAfterMs: number;

  constructor(hook: Webhook, reason: string, retryAfterMs = 0) {
    super('unreachable', `webhook ${hook.name}: ${reason}`);
    this.retryAfterMs = retryAfterMs;
  }
}

/** A receiver's own words, fit for an error that every viewer sees. */
export const quoteReceiver = (text: string, password: string | undefined): string =>
  withoutControls(password ? text.replaceAll(password, '(hidden)') : text)
    .slice(0, 200)
    .toWellFormed();
