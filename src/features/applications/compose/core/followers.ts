import { folderSetMoves } from '#core/master/folder-moves.ts';
import { reunitingMoves } from '#core/master/followers.ts';
import type { LeaderController } from '#core/peer/controllers.ts';
import { tasksWith } from '#core/state/groups.ts';
import { slotText } from '#core/lease/keys.ts';
import { monoMs, type NodeId } from '#model/ids.ts';

/** A move is retried after this time, because a task stays on its machine if its final backup fails. */
const RETRY_MS = 5000;

export const followersController: LeaderController = {
  name: 'followers',
  isActive: (state) => tasksWith(state, 'runsWith').size + tasksWith(state, 'folder').size > 0,
  create: () => {
    const retryAt = new Map<string, number>();
    return (ctx, now) => {
      for (const [slot, at] of retryAt) if (at <= now) retryAt.delete(slot);
      const upForMs = (node: NodeId): number => (ctx.isAlive(node) ? now - (ctx.members.get(node)?.since ?? 0) : 0);
      const moves = [...reunitingMoves(ctx.state, ctx.isAlive), ...folderSetMoves({ ...ctx, upForMs })].filter(
        (move) => !retryAt.has(slotText(move)),
      );
      for (const move of moves) retryAt.set(slotText(move), now + RETRY_MS);
      const commands = moves.map((move) => ({ ...move, by: ctx.self, at: ctx.wall }));
      // The hand-over of a closed slot becomes overdue without any event.
      const wakes = [...retryAt.values(), ...(ctx.state.closedSlots.size > 0 ? [now + RETRY_MS] : [])];
      return { commands, ...(wakes.length > 0 && { wakeAt: monoMs(Math.min(...wakes)) }) };
    };
  },
};
