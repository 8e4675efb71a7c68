import type { Alert, NewWebhook, Webhook } from '#features/monitoring/alerts/model.ts';
import { checkReceiver, normalizeReceiver } from '#features/monitoring/alerts/receiver.ts';
import { sealTarget } from '#features/monitoring/alerts/sealed-target.ts';
import type { ApiContext } from '#services/api/context.ts';

export const time = { nowMs: 0 };

/** A peer without a majority, so that it records nothing. */
const peer = {
  state: () => ({ peers: new Map([['n1', { name: 'node1' }]]), tables: new Map() }),
  consensus: () => ({ membership: { voters: [] } }),
  leader: () => null,
};
export const api = {
  self: 'n1',
  clusterId: 'c1',
  dataKeys: [new Uint8Array(32)],
  driver: { peer },
  clock: { wall: () => time.nowMs, mono: () => time.nowMs },
  log: { warn: () => {} },
} as unknown as ApiContext;

/** The record that the API would store. */
export function added(fields: Omit<NewWebhook, 'name'>): Webhook {
  const hook = normalizeReceiver({ name: 'ops', ...fields });
  const view = checkReceiver(hook);
  return { name: hook.name, ...view, sinceIndex: 0, sealed: sealTarget(api, hook) };
}

export const failing = (message: string, subject = 'db'): Alert => ({
  key: `task.failing/${subject}`,
  type: 'task.failing',
  subject,
  message,
});
