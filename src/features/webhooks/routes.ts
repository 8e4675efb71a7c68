import { Type } from 'typebox';
import { TaskOrgError } from '../../model/errors.ts';
import { type ApiContext, proposeCommand } from '../../services/api/context.ts';
import { route, type Routes } from '../../services/api/openapi.ts';
import { itemsOf } from '../../services/api/schemas.ts';
import { Name } from '../access/model.ts';
import { addWebhook, removeWebhook, webhooks } from './core.ts';
import { eventsOf, FIRST_ALERT_TYPES, NewWebhook, type Webhook, WebhookView } from './model.ts';
import { sealTarget, sendAlert } from './send.ts';

const params = Type.Object({ name: Name });

export function webhookRoutes(app: Routes, api: ApiContext): void {
  const { driver } = api;
  const find = async (name: string): Promise<Webhook> => {
    if (!webhooks.get(driver.peer.state(), name)) await driver.readCurrent();
    const hook = webhooks.get(driver.peer.state(), name);
    if (!hook) throw new TaskOrgError('not_found', `there is no webhook ${name}`, { hint: 'task-org webhook ls' });
    return hook;
  };

  app.get('/webhooks', route('admin', 'Webhooks', itemsOf(WebhookView)), () => ({
    items: [...webhooks.all(driver.peer.state()).values()]
      .map((hook) => ({ ...hook, events: eventsOf(hook) }))
      .sort((a, b) => a.name.localeCompare(b.name)),
  }));
  app.post('/webhooks', route('admin', 'Send alerts to a URL', WebhookView, { body: NewWebhook }), async ({ body }) => {
    const { name, format, events = [...FIRST_ALERT_TYPES] } = body;
    const url = URL.parse(body.url);
    if (url?.protocol !== 'http:' && url?.protocol !== 'https:')
      throw new TaskOrgError('invalid_input', 'url: expected an http:// or https:// URL');
    if (format === 'ntfy' && !/\/[\w-]{1,64}$/.test(url.pathname))
      throw new TaskOrgError('invalid_input', 'url: expected the URL of a topic, such as https://ntfy.sh/TOPIC');
    const hook = {
      name,
      events,
      ...(format && { format }),
      origin: url.origin,
      sealed: sealTarget(api, body),
      sinceIndex: driver.peer.state().applied,
    };
    await proposeCommand(api, `webhook ${name}`, addWebhook, hook);
    return hook;
  });
  app.delete(
    '/webhooks/:name',
    route('admin', 'Remove a webhook', WebhookView, { params }),
    async ({ params: { name } }) => {
      const hook = await find(name);
      await proposeCommand(api, `webhook ${name}`, removeWebhook, { name });
      return hook;
    },
  );
  app.post(
    '/webhooks/:name/test',
    route('admin', 'Send a test alert from this peer', WebhookView, { params }),
    async ({ params: { name } }) => {
      const hook = await find(name);
      await sendAlert(
        api,
        hook,
        { key: 'test', type: 'test', subject: name, message: 'test alert from task-org' },
        'firing',
      );
      return hook;
    },
  );
}
