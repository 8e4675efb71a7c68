import { backoffMs } from '../../model/backoff.ts';
import { toTaskOrgError } from '../../model/errors.ts';
import type { ApiContext } from '../../services/api/context.ts';
import { quorumOf } from '../../services/api/quorum.ts';
import { openAlerts, recordDelivery } from './core.ts';
import { AlertTracker, type Delivery } from './core-tracker.ts';
import { type Alert, EVENT_ALERT_TYPES, type Webhook } from './model.ts';
import { DeliveryError, sendAlert } from './send.ts';

const DELIVERIES_PER_ROUND = 10;
/** Rounds are 2 s apart, and Slack allows one message a second. */
const CHAT_DELIVERIES_PER_ROUND = 2;
const MAX_BACKOFF_MS = 300_000;

const isAboutMachine = ({ alert }: Delivery): boolean => alert.type.startsWith('machine.');

/** Delivers one webhook's alerts at least once: it sends first, and records that afterwards. */
export class Outbox {
  readonly hook: Webhook;
  readonly #api: ApiContext;
  /** Sent, but not yet in this peer's records. */
  readonly #unrecorded = new Map<string, Delivery>();
  #tracker = new AlertTracker();
  #isBusy = false;
  #failures = 0;
  #retryAt = 0;
  /** Of the last attempt; empty if it succeeded. */
  error = '';

  constructor(api: ApiContext, hook: Webhook) {
    this.#api = api;
    this.hook = hook;
  }

  /** `conditions` is undefined while another peer sends the alerts. Never rejects. */
  async update(conditions: readonly Alert[] | undefined): Promise<void> {
    const { driver, clock, log, self } = this.#api;
    const { name } = this.hook;
    const open = new Map(openAlerts.get(driver.peer.state(), name)?.alerts.map((alert) => [alert.key, alert]));
    for (const [key, { alert, status }] of this.#unrecorded) {
      if (open.has(key) === (status === 'firing')) this.#unrecorded.delete(key);
      else if (status === 'firing') open.set(key, alert);
      else open.delete(key);
    }
    if (!conditions) this.#tracker = new AlertTracker();
    const due = conditions ? this.#tracker.step(conditions, open, clock.mono()) : [];
    if (due.length === 0) this.error = '';
    if (this.#isBusy) return;
    this.#isBusy = true;
    const limit = this.hook.format ? CHAT_DELIVERIES_PER_ROUND : DELIVERIES_PER_ROUND;
    // A lost machine does not wait behind hundreds of failing tasks.
    due.sort((a, b) => Number(isAboutMachine(b)) - Number(isAboutMachine(a)));
    try {
      if (clock.mono() >= this.#retryAt) for (const delivery of due.slice(0, limit)) await this.#send(delivery);
      for (const delivery of this.#unrecorded.values())
        if (quorumOf(driver.peer).ok)
          await driver.propose(recordDelivery.create({ by: self, at: clock.wall() }, { name, ...delivery }));
    } catch (error) {
      this.error = toTaskOrgError(error).message;
      const askedMs = error instanceof DeliveryError ? error.retryAfterMs : 0;
      this.#retryAt = clock.mono() + Math.max(askedMs, backoffMs(1000, MAX_BACKOFF_MS, this.#failures++));
      log.warn({ error: this.error }, 'alert not delivered');
    } finally {
      this.#isBusy = false;
    }
  }

  async #send({ alert, status }: Delivery): Promise<void> {
    if (status === 'firing' || !EVENT_ALERT_TYPES.includes(alert.type))
      await sendAlert(this.#api, this.hook, alert, status);
    this.#unrecorded.set(alert.key, { alert, status });
    this.#failures = 0;
    this.error = '';
  }
}
