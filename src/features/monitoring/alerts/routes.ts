import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, proposeCommand } from '#services/api/context.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { Name } from '#features/cluster/api-access/model.ts';
import { addWebhook, removeWebhook, webhooks } from './core.ts';
import { eventsOf, NewWebhook, type Webhook, WebhookView } from './model.ts';
import { checkReceiver, normalizeReceiver } from './receiver.ts';
import { sealTarget } from './sealed-target.ts';
import { deliver } from './send.ts';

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
  app.post('/webhooks', route('admin', 'Send alerts to a URL', WebhookView, { body: NewWebhook }), async (request) => {
    const body = normalizeReceiver(request.body);
    const { name } = body;
    const hook = {
      name,
      ...checkReceiver(body),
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
      const alert = { key: 'test', type: 'test', subject: name, message: 'test alert from task-org' };
      const problem = await deliver(api, hook, [{ alert, status: 'firing' }]);
      if (problem) throw new TaskOrgError('refused', problem);
      return hook;
    },
  );
}
