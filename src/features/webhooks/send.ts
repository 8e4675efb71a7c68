import { createHmac } from 'node:crypto';
import { TaskOrgError } from '../../model/errors.ts';
import type { ApiContext } from '../../services/api/context.ts';
import { nodeName } from '../../services/api/views.ts';
import { decrypt, encrypt } from '../secrets/service.ts';
import type { Alert, AlertStatus, NewWebhook, Webhook } from './model.ts';

const TIMEOUT_MS = 10_000;

/** The URL of a chat webhook is itself a credential. */
export const sealTarget = ({ dataKeys }: ApiContext, { name, url, secret }: NewWebhook): string =>
  Buffer.from(encrypt(dataKeys, `webhook/${name}`, Buffer.from(JSON.stringify({ url, secret })))).toString('base64');

/** One attempt. Throws unreachable unless the answer is 2xx; redirects are not followed. */
export async function sendAlert(
  api: ApiContext,
  hook: Webhook,
  alert: Record<keyof Alert, string>,
  status: AlertStatus,
): Promise<void> {
  const target = decrypt(api.dataKeys, `webhook/${hook.name}`, Buffer.from(hook.sealed, 'base64'));
  const { url, secret } = JSON.parse(target.toString()) as NewWebhook;
  // Chat services show `text`, and read angle brackets in it as links and mentions.
  const text = `[${status}] ${alert.message}`.replaceAll('&', '&amp;').replaceAll('<', '&lt;').replaceAll('>', '&gt;');
  const sender = nodeName(api.driver.peer, api.self);
  const body = JSON.stringify({ ...alert, status, text, clusterId: api.clusterId, sender, at: api.clock.wall() });
  const headers = {
    'content-type': 'application/json',
    ...(secret && { 'x-task-org-signature': `sha256=${createHmac('sha256', secret).update(body).digest('hex')}` }),
  };
  const { request } = await (hook.origin.startsWith('https:') ? import('node:https') : import('node:http'));
  await new Promise<void>((resolve, reject) => {
    const fail = (reason: string) => reject(new TaskOrgError('unreachable', `webhook ${hook.name}: ${reason}`));
    request(url, { method: 'POST', headers, agent: false, signal: AbortSignal.timeout(TIMEOUT_MS) }, (response) => {
      const { statusCode = 0 } = response.destroy();
      if (statusCode >= 200 && statusCode < 300) resolve();
      else fail(`the receiver answered ${statusCode}`);
    })
      .on('error', (error: NodeJS.ErrnoException) =>
        fail(error.name === 'AbortError' ? 'timed out' : (error.code ?? error.message)),
      )
      .end(body);
  });
}
