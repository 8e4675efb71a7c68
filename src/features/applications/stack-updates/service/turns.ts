import { setTimeout as delay } from 'node:timers/promises';
import type { ApiContext } from '#services/api/context.ts';
import { activeUpdates } from '../model.ts';

// One commit can change every stack. If all of them restarted at once, each would be down until most of the others had started.

const STACKS_AT_ONCE = 4;
/** A stack that is down for longer, as for a migration, no longer holds up the others. */
const TURN_MS = 60_000;
const POLL_MS = 200;

/** By master and stack: when its turn began. A new master starts with none. */
const turnsOf = new WeakMap<ApiContext, Map<string, number>>();

/** Resolves once the stack may be restarted. Its turn ends when its update has started the services, or has ended. */
export async function takeTurn(api: ApiContext, stack: string, signal: AbortSignal): Promise<void> {
  const turns = turnsOf.get(api) ?? new Map<string, number>();
  turnsOf.set(api, turns);
  for (; ; await delay(POLL_MS, undefined, { signal })) {
    for (const [other, since] of turns) {
      const state = activeUpdates.get(api.driver.peer.state(), other)?.state ?? 'monitoring';
      if (other === stack || state === 'monitoring' || api.clock.mono() - since >= TURN_MS) turns.delete(other);
    }
    if (turns.size < STACKS_AT_ONCE) return void turns.set(stack, api.clock.mono());
  }
}
