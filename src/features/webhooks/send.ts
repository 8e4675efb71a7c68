import { createHmac } from 'node:crypto';
import { TaskOrgError } from '../../model/errors.ts';
import type { ApiContext } from '../../services/api/context.ts';
import { nodeName } from '../../services/api/views.ts';
import { decrypt, encrypt } from '../secrets/service.ts';
import { guessFormat, payloadOf } from './formats.ts';
import type { Alert, AlertStatus, NewWebhook, Webhook } from './model.ts';

const TIMEOUT_MS = 10_000;
const MAX_RETRY_AFTER_MS = 3_600_000;

/** The URL of a chat webhook is itself a credential. */
export const sealTarget = ({ dataKeys }: ApiContext, { name, url, secret }: NewWebhook): string =>
  Buffer.from(encrypt(dataKeys, `webhook/${name}`, Buffer.from(JSON.stringify({ url, secret })))).toString('base64');

/** `retryAfterMs`: how long the receiver asked to be left alone; 0 if it did not. */
export class DeliveryError extends TaskOrgError {
  readonly retryAfterMs: number;

  constructor(hook: Webhook, reason: string, retryAfterMs = 0) {
    super('unreachable', `webhook ${hook.name}: ${reason}`);
    this.retryAfterMs = retryAfterMs;
  }
}

/** The header holds seconds or a date. */
function retryAfterMs(header: string | undefined, nowMs: number): number {
  const ms = /^[\d.]+$/.test(header ?? '') ? Number(header) * 1000 : Date.parse(header ?? '') - nowMs;
  return ms > 0 ? Math.min(ms, MAX_RETRY_AFTER_MS) : 0;
}

/** One attempt. Throws DeliveryError unless the answer is 2xx; redirects are not followed. */
export async function sendAlert(
  api: ApiContext,
  hook: Webhook,
  alert: Record<keyof Alert, string>,
  status: AlertStatus,
): Promise<void> {
  const target = decrypt(api.dataKeys, `webhook/${hook.name}`, Buffer.from(hook.sealed, 'base64'));
  const { url, secret } = JSON.parse(target.toString()) as NewWebhook;
  const sender = nodeName(api.driver.peer, api.self);
  const payload = payloadOf(hook.format, { alert, status, clusterId: api.clusterId, sender, at: api.clock.wall() });
  const { body, query = {} } = payload;
  const headers = {
    ...payload.headers,
    ...(secret && { 'x-task-org-signature': `sha256=${createHmac('sha256', secret).update(body).digest('hex')}` }),
  };
  const address = new URL(url);
  for (const [name, value] of Object.entries(query)) address.searchParams.set(name, value);
  const { request } = await (hook.origin.startsWith('https:') ? import('node:https') : import('node:http'));
  await new Promise<void>((resolve, reject) => {
    request(address, { method: 'POST', headers, agent: false, signal: AbortSignal.timeout(TIMEOUT_MS) }, (response) => {
      const { statusCode = 0 } = response.destroy();
      if (statusCode >= 200 && statusCode < 300) return resolve();
      const guess = guessFormat(url);
      const hint = guess && guess !== hook.format ? `; add the webhook again with --format ${guess}` : '';
      const waitMs = retryAfterMs(response.headers['retry-after'], api.clock.wall());
      reject(new DeliveryError(hook, `the receiver answered ${statusCode}${hint}`, waitMs));
    })
      .on('error', (error: NodeJS.ErrnoException) =>
        reject(new DeliveryError(hook, error.name === 'AbortError' ? 'timed out' : (error.code ?? error.message))),
      )
      .end(body);
  });
}
