import { NO_DEADLINE } from '#model/boot-protocol.ts';
import { type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import type { ClusterState } from '../state/types.ts';
import { isAssignedTo, unlimitedLeasesOf } from '../state/unlimited-leases.ts';
import type { HolderEffect, LeaseHolder } from './holder.ts';
import { holderLeaseMs, leaseText, shortLeaseMsOf, slotText } from './keys.ts';
import { asHolder, shortened, termsOf } from './terms.ts';
import type { LeaseConfig, LeaseKey, SlotKey } from './types.ts';

// A lease does not expire while no rival replica can start: on a cluster's only machine, and while a record keeps the other
// machines from running the slot. README.md ("One machine" and "Unlimited leases") has the safety arguments.

export interface UnlimitedHolder extends LeaseHolder {
  /** Call after every change of peers or slots, before the master decides anything from it. */
  recordsChanged(state: ClusterState, now: MonoMs): HolderEffect[];
  /** The deadline that replaced NO_DEADLINE for this slot. The granter cannot know it from any renewal. */
  heldUntil(slot: SlotKey): MonoMs | undefined;
  /** Sets the leases whose records are applied. The next acknowledgement makes these unlimited, and others ordinary. */
  allowUnlimited(keys: readonly LeaseKey[]): void;
  /** Whether any generation of the slot has no deadline. */
  isUnlimited(slot: SlotKey): boolean;
}

interface Options {
  readonly self: NodeId;
  readonly config: LeaseConfig;
  readonly isOnlyVoter: () => boolean;
}

const isAlone = (state: ClusterState | undefined, self: NodeId, key: LeaseKey): boolean =>
  state?.peers.size === 1 && state.cluster?.unsettled === undefined && isAssignedTo(state, key, self);

/** `inner` goes on renewing every lease; its deadlines are hidden for as long as a lease is unlimited. */
export function withUnlimitedLeases(inner: LeaseHolder, options: Options): UnlimitedHolder {
  const { self, config } = options;
  const unlimited = new Map<string, LeaseKey>();
  const limitedUntil = new Map<string, MonoMs>();
  let allowed: ReadonlySet<string> = new Set();
  let state: ClusterState | undefined;

  const visible = (effects: HolderEffect[]): HolderEffect[] =>
    unlimited.size === 0 ? effects : effects.filter((e) => e.type !== 'lease' || !unlimited.has(leaseText(e.key)));

  function extend(key: LeaseKey, reason: 'granted' | 'adopted'): HolderEffect {
    unlimited.set(leaseText(key), key);
    return { type: 'lease', key, deadline: NO_DEADLINE, reason };
  }

  /** Turns an unlimited lease into an ordinary one, as if renewed now. */
  function limit(key: LeaseKey, now: MonoMs): HolderEffect[] {
    if (!unlimited.has(leaseText(key))) return [];
    const shortLeaseMs = state && shortLeaseMsOf(state, key);
    const terms = shortened(asHolder(config, termsOf(state?.cluster)), shortLeaseMs);
    const deadline = monoMs(Math.floor(now) + holderLeaseMs(terms));
    const others = visible(inner.adopt(key, deadline, now, shortLeaseMs));
    const allowance = shortLeaseMs !== undefined && { stopAllowanceMs: terms.stopAllowanceMs };
    unlimited.delete(leaseText(key));
    limitedUntil.set(slotText(key), deadline);
    return [{ type: 'lease', key, deadline, ...allowance, reason: 'renewed' }, ...others];
  }

  const recordedSlots = (): Set<string> =>
    new Set(state && unlimitedLeasesOf(state, self).map(([, lease]) => slotText(lease)));

  /** A replica that is no longer renewed gets no ordinary deadline, so its lease ends at once. */
  function endUnclaimed(claimed: readonly LeaseKey[]): HolderEffect[] {
    if (unlimited.size === 0) return [];
    const wanted = new Set(claimed.map(leaseText));
    const recorded = recordedSlots();
    const ended = [...unlimited].filter(([text, key]) => !wanted.has(text) && recorded.has(slotText(key)));
    for (const [text] of ended) unlimited.delete(text);
    return ended.map(([, key]) => ({ type: 'lease', key, deadline: undefined, reason: 'expired' }));
  }

  function acknowledged(effect: HolderEffect, from: NodeId): HolderEffect[] {
    if (effect.type !== 'lease' || effect.reason === 'expired') return visible([effect]);
    const text = leaseText(effect.key);
    const hasNoRival =
      allowed.has(text) || (from === self && isAlone(state, self, effect.key) && options.isOnlyVoter());
    if (hasNoRival) return unlimited.has(text) ? [] : [extend(effect.key, 'granted')];
    unlimited.delete(text);
    return [effect];
  }

  return {
    ...inner,
    desired: (keys, now) => [...visible(inner.desired(keys, now)), ...endUnclaimed(keys)],
    master: (node, now) => visible(inner.master(node, now)),
    tick: (now) => visible(inner.tick(now)),
    extend: (keys, deadline, now) => visible(inner.extend(keys, deadline, now)),
    released: (key, now) => [...limit(key, now), ...visible(inner.released(key, now))],
    adopt: (key, deadline, now, shortLeaseMs) =>
      deadline >= NO_DEADLINE ? [extend(key, 'adopted')] : visible(inner.adopt(key, deadline, now, shortLeaseMs)),
    onAck: (from, message, now) => inner.onAck(from, message, now).flatMap((effect) => acknowledged(effect, from)),
    recordsChanged(latest, now) {
      state = latest;
      for (const [slot, until] of limitedUntil) if (until < now) limitedUntil.delete(slot);
      if (unlimited.size === 0) return [];
      const recorded = recordedSlots();
      const stays = (key: LeaseKey): boolean => isAlone(state, self, key) || recorded.has(slotText(key));
      return [...unlimited.values()].flatMap((key) => (stays(key) ? [] : limit(key, now)));
    },
    heldUntil: (slot) => limitedUntil.get(slotText(slot)),
    allowUnlimited(keys) {
      allowed = new Set(keys.map(leaseText));
    },
    isUnlimited: (slot) => [...unlimited.values()].some((key) => slotText(key) === slotText(slot)),
  };
}
