import { CLOCK_REPORTED_MS, watchClocks } from '#core/expiry.ts';
import type { LeaderController } from '#core/peer/controllers.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { dropTrash, TRASH_LIMITS, trashEntries } from '#core/state/trash.ts';
import { monoMs } from '#model/ids.ts';
import { recallBackup, restoreFromTrash } from './core/restore.ts';

/** The longest wait between two looks at the clock. */
const LOOK_EVERY_MS = 3_600_000;

export const trashExpiry: LeaderController = {
  name: 'trash-expiry',
  isActive: (state) => trashEntries.all(state).size > 0,
  create: () => {
    const readCredibleAgeMs = watchClocks('any');
    // An entry that is dated in the future, or that has just arrived with an old date, ages from when this master first saw it.
    let seenAt: Map<string, number> | undefined;
    let dueAt = Number.NEGATIVE_INFINITY;
    return (ctx, now) => {
      const credibleMs = readCredibleAgeMs(ctx, now);
      const entries = trashEntries.all(ctx.state);
      if (now < dueAt && entries.size === seenAt?.size) return { wakeAt: monoMs(dueAt) };
      const before = seenAt;
      const firstSeen = (id: string, at: number): number =>
        before?.get(id) ?? (before === undefined ? now - Math.max(0, ctx.wall - at) : now);
      seenAt = new Map([...entries].map(([id, { at }]) => [id, firstSeen(id, at)]));
      const left = [...seenAt].map(([id, at]) => ({ id, ms: TRASH_LIMITS.keepMs - Math.min(now - at, credibleMs) }));
      const ids = left.flatMap(({ id, ms }) => (ms <= 0 ? id : [])).slice(0, TRASH_LIMITS.droppedAtOnce);
      if (ids.length > 0)
        return { commands: [dropTrash.create({ by: ctx.self, at: ctx.wall }, { ids, cause: 'expired' })] };
      const longestMs = Number.isFinite(credibleMs) ? CLOCK_REPORTED_MS : LOOK_EVERY_MS;
      dueAt = now + Math.min(longestMs, ...left.map(({ ms }) => ms));
      return { wakeAt: monoMs(dueAt) };
    };
  },
};

export const trashCore: FeatureCore = { commands: [restoreFromTrash, recallBackup], controllers: [trashExpiry] };
