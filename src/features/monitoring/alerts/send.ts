import { createHmac } from 'node:crypto';
import type { IncomingMessage } from 'node:http';
import { type Static, Type } from 'typebox';
import { lookupBy } from '#adapters/host/connect-attempts.ts';
import { knownAddresses } from '#adapters/host/known-addresses.ts';
import { readTextStream } from '#adapters/host/text-file.ts';
import { retryAfterMs } from '#model/backoff.ts';
import { describeNetworkError } from '#model/network-errors.ts';
import { checker } from '#model/record-schemas.ts';
import type { ApiContext } from '#services/api/context.ts';
import { nodeName } from '#services/api/views.ts';
import { DeliveryError, quoteReceiver } from './delivery-error.ts';
import { guessFormat, type Notification, type Payload, payloadOf } from './formats.ts';
import type { Target, Webhook } from './model.ts';
import { openTarget } from './sealed-target.ts';

const TIMEOUT_MS = 10_000;
const MAX_RETRY_AFTER_MS = 3_600_000;

/** Describes the fields that we read from an error of Telegram's Bot API. */
const TelegramError = Type.Object({
  description: Type.String(),
  parameters: Type.Optional(
    Type.Object({ retry_after: Type.Optional(Type.Number()), migrate_to_chat_id: Type.Optional(Type.Number()) }),
  ),
});
const checkTelegramError = checker(TelegramError);

/** Telegram explains a refusal in the body. */
async function telegramError(response: IncomingMessage): Promise<Partial<Static<typeof TelegramError>>> {
  const answer = await readTextStream(response, 'the answer')
    .then(JSON.parse)
    .catch(() => undefined);
  return checkTelegramError(answer).ok ? answer : {};
}

/** Sends a POST, or a GET if there is no payload. Throws DeliveryError unless the answer is 2xx; redirects are not followed. */
async function call(api: ApiContext, hook: Webhook, target: Target, payload?: Payload): Promise<void> {
  const { url, secret, password, ca } = target;
  const { body = '', query = {} } = payload ?? {};
  const headers = {
    ...(payload?.headers ?? { 'user-agent': 'task-org' }),
    ...(secret && { 'x-task-org-signature': `sha256=${createHmac('sha256', secret).update(body).digest('hex')}` }),
  };
  const address = new URL(url);
  if (hook.format === 'telegram')
    address.pathname = `${address.pathname.replace(/\/$/, '')}/bot${password}/sendMessage`;
  for (const [name, value] of Object.entries(query)) address.searchParams.set(name, value);
  const { request } = await (hook.origin.startsWith('https:') ? import('node:https') : import('node:http'));
  const options = {
    method: payload ? 'POST' : 'GET',
    headers,
    agent: false,
    lookup: lookupBy((host) => knownAddresses.resolve(host)),
    ca,
    signal: AbortSignal.timeout(TIMEOUT_MS),
  };
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request(address, options, resolve)
      .on('error', (error: NodeJS.ErrnoException) =>
        reject(
          new DeliveryError(
            hook,
            error.name === 'AbortError'
              ? 'timed out'
              : (describeNetworkError({ code: error.code }) ?? error.code ?? error.message),
          ),
        ),
      )
      .end(body);
  });
  const { statusCode = 0 } = response;
  const isAccepted = statusCode >= 200 && statusCode < 300;
  const { description, parameters } = hook.format === 'telegram' && !isAccepted ? await telegramError(response) : {};
  response.destroy();
  if (isAccepted) return;
  const guess = payload && guessFormat(url);
  const movedTo = parameters?.migrate_to_chat_id;
  const flag = movedTo ? `--to=${movedTo}` : guess && guess !== hook.format && `--format ${guess}`;
  const detail = description ? ` (${quoteReceiver(description, password)})` : '';
  const hint = flag ? `; add the webhook again with ${flag}` : '';
  const askedMs = retryAfterMs(parameters?.retry_after ?? response.headers['retry-after'], api.clock.wall());
  const waitMs = Math.min(askedMs, MAX_RETRY_AFTER_MS);
  throw new DeliveryError(hook, `the receiver answered ${statusCode}${detail}${hint}`, waitMs);
}

/**
 * Makes one attempt, and throws DeliveryError if it fails. Only an e-mail takes several alerts, and a ping takes none.
 * If only some recipients got the message, it returns the problem instead, so that the message is not repeated.
 */
export async function deliver(
  api: ApiContext,
  hook: Webhook,
  alerts: readonly Pick<Notification, 'alert' | 'status'>[],
): Promise<string | undefined> {
  const target = openTarget(api, hook);
  const { clusterId, driver, clock } = api;
  const common = { clusterId, sender: nodeName(driver.peer, api.self), at: clock.wall(), chatId: hook.to?.[0] };
  if (hook.format === 'email') {
    const { composeMail, sendMail } = await import('./mail.ts');
    const machines = [...driver.peer.state().peers.values()].map(({ name }) => name).sort();
    return await sendMail(hook, target, composeMail(alerts, common, machines));
  }
  if (hook.format === 'ping') await call(api, hook, target);
  else for (const one of alerts) await call(api, hook, target, payloadOf(hook.format, { ...one, ...common }));
  return undefined;
}
