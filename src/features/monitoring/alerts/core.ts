import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ApplyHook, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { Closed } from '#model/record-schemas.ts';
import { Name } from '#features/cluster/api-access/model.ts';
import { ALERT_TYPES, Alert, FIRST_ALERT_TYPES, WEBHOOK_LIMITS, Webhook } from './model.ts';

export const webhooks = defineRecord({ prefix: 'webhook', schema: Webhook });
/** By webhook: alerts that were delivered and are not resolved, so that a new master does not repeat them. */
export const openAlerts = defineRecord({
  prefix: 'open-alerts',
  schema: Closed({ alerts: Type.Array(Alert) }),
});

export const addWebhook = defineCommand({
  name: 'webhook.add',
  schema: Webhook,
  apply: (change, hook) => {
    const before = webhooks.get(change.state, hook.name);
    if (before?.sealed === hook.sealed && before.events.join() === hook.events.join() && before.format === hook.format)
      return OK;
    if (before) return refused('already_exists', 'it exists; remove it first');
    if (webhooks.all(change.state).size >= WEBHOOK_LIMITS.webhooks)
      return refused('limit', `the limit of ${WEBHOOK_LIMITS.webhooks} webhooks is reached; remove one`);
    webhooks.put(change, hook.name, hook);
    addEvent(change, 'webhook.added', hook.name, `alerts on ${hook.events.join(', ')}`);
    return OK;
  },
});

export const removeWebhook = defineCommand({
  name: 'webhook.remove',
  schema: Closed({ name: Name }),
  apply: (change, { name }) => {
    if (webhooks.get(change.state, name)) addEvent(change, 'webhook.removed', name, `webhook ${name} removed`);
    webhooks.delete(change, name);
    openAlerts.delete(change, name);
    return OK;
  },
});

/** How many types of alert existed at this point of the log, so that a replay keeps the same alerts. */
function countTypes(state: ClusterState): number {
  if (logHasReached(state, 14)) return ALERT_TYPES.length;
  if (logHasReached(state, 13)) return ALERT_TYPES.indexOf('backup.rewritten');
  if (logHasReached(state, 12)) return ALERT_TYPES.indexOf('git.held');
  if (logHasReached(state, 11)) return ALERT_TYPES.indexOf('capacity.short');
  if (logHasReached(state, 10)) return ALERT_TYPES.indexOf('reboot.stopped');
  return logHasReached(state, 9) ? ALERT_TYPES.indexOf('certificate.expiring') : FIRST_ALERT_TYPES.length;
}

export const recordDelivery = defineCommand({
  name: 'webhook.delivered',
  schema: Closed({ name: Name, alert: Alert, status: Type.Enum(['firing', 'resolved']) }),
  apply: (change, { name, alert, status }) => {
    if (!webhooks.get(change.state, name)) return OK;
    const alerts = (openAlerts.get(change.state, name)?.alerts ?? []).filter(({ key }) => key !== alert.key);
    if (status === 'firing') alerts.push(alert);
    openAlerts.put(change, name, { alerts: alerts.slice(-countTypes(change.state) * WEBHOOK_LIMITS.openAlerts) });
    return OK;
  },
});

/** First records version whose exports hold the webhooks. */
const EXPORTED_SINCE = 15;

const exportHook: ApplyHook = {
  since: EXPORTED_SINCE,
  run: () => {},
  exportedRecords: (state) =>
    [...webhooks.all(state)].map(([name, value]) => ({ key: `${webhooks.prefix}/${name}`, value })),
};

export const alertsCore: FeatureCore = {
  afterApply: exportHook,
  records: [webhooks, openAlerts],
  commands: [addWebhook, removeWebhook, recordDelivery],
};
