import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import { type ExportedState, type FeatureRestore, isRecordOf, recordsOf } from '#features/restore-hooks.ts';
import { webhooks } from './core.ts';
import type { NewWebhook, Webhook } from './model.ts';
import { openTarget } from './sealed-target.ts';

/** Alerts are sent again once the tasks are back, but not in a rehearsal, whose alerts and pings would pass for the original's. */
export function alertsRestore(client: ApiClient, exported: ExportedState): FeatureRestore {
  async function add(hook: Webhook): Promise<void> {
    const { name, events, format, to } = hook;
    const body: NewWebhook = {
      name,
      ...openTarget(exported, hook),
      ...(events.length > 0 && { events }),
      ...(format !== undefined && { format }),
      ...(to !== undefined && { to }),
    };
    await client
      .json('POST', '/v1/webhooks', body)
      .catch((error: unknown) => hasCode(error, 'already_exists') || Promise.reject(error));
  }
  return {
    ownsRecord: (key) => isRecordOf([webhooks], key),
    starts: () => [...recordsOf(exported, webhooks).values()].map((one) => [`the webhook ${one.name}`, () => add(one)]),
  };
}
