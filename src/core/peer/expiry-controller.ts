import type { Command, CommandMeta } from '#model/commands.ts';
import { monoMs } from '#model/ids.ts';
import { CLOCK_REPORTED_MS, watchClocks } from '../expiry.ts';
import type { ClusterState } from '../state/types.ts';
import type { LeaderController } from './controllers.ts';

/** The longest wait between two looks at the clock. */
const LOOK_EVERY_MS = 3_600_000;

interface Expiry<T> {
  readonly name: string;
  readonly keepMs: number;
  readonly maxAtOnce: number;
  /** What expires `keepMs` after its `at`, by id. */
  itemsOf(state: ClusterState): ReadonlyMap<string, T>;
  drop(meta: CommandMeta, expired: readonly (readonly [string, T])[]): Command;
}

/** Proposes the removal of records by age. A wrong clock can delay that, but not hasten it. */
export function expiryController<T extends { readonly at: number }>(expiry: Expiry<T>): LeaderController {
  const { name, keepMs, maxAtOnce, itemsOf, drop } = expiry;
  return {
    name,
    isActive: (state) => itemsOf(state).size > 0,
    create: () => {
      const readCredibleAgeMs = watchClocks('any');
      // An item that is dated in the future, or that has just arrived with an old date, ages from when this master first saw it.
      let seenAt: Map<string, number> | undefined;
      let dueAt = Number.NEGATIVE_INFINITY;
      return (ctx, now) => {
        const credibleMs = readCredibleAgeMs(ctx, now);
        const items = itemsOf(ctx.state);
        if (now < dueAt && items.size === seenAt?.size) return { wakeAt: monoMs(dueAt) };
        const before = seenAt;
        const firstSeen = (id: string, at: number): number =>
          before?.get(id) ?? (before === undefined ? now - Math.max(0, ctx.wall - at) : now);
        seenAt = new Map([...items].map(([id, { at }]) => [id, firstSeen(id, at)]));
        const leftMs = ([id, { at }]: readonly [string, T]): number =>
          keepMs - Math.min(now - firstSeen(id, at), credibleMs);
        const expired = [...items].filter((item) => leftMs(item) <= 0).slice(0, maxAtOnce);
        if (expired.length > 0) return { commands: [drop({ by: ctx.self, at: ctx.wall }, expired)] };
        const longestMs = Number.isFinite(credibleMs) ? CLOCK_REPORTED_MS : LOOK_EVERY_MS;
        dueAt = now + [...items].reduce((least, item) => Math.min(least, leftMs(item)), longestMs);
        return { wakeAt: monoMs(dueAt) };
      };
    },
  };
}
