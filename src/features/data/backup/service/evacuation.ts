import type { OwedSlot } from '#core/backup/hand-over.ts';
import { extendHandOver, MAX_EXTENSION_MS } from '../core-hand-over.ts';
import { type BackupContext, commandMeta } from './context.ts';

// The master waits three minutes for the hand-over of a faulty machine. That limit is for one that is stuck, not for a large one.

const EXTEND_EVERY_MS = 20_000;

export const isEvacuated = ({ slot: { state } }: OwedSlot): boolean =>
  state.kind === 'closed' && state.evacuate === true;

/** Returns the function to call whenever the hand-over has made progress. It gives back the time spent until then. */
export function extendOnProgress(
  ctx: Pick<BackupContext, 'peer' | 'clock' | 'propose'>,
  { task, slot: { slot, generation } }: OwedSlot,
): () => void {
  const { clock } = ctx;
  let extendedAt = clock.mono();
  return () => {
    const byMs = Math.min(MAX_EXTENSION_MS, Math.round(clock.mono() - extendedAt));
    if (byMs < EXTEND_EVERY_MS) return;
    extendedAt = clock.mono();
    const body = { taskId: task.id, slot, generation, byMs };
    // A lost extension costs only its own share of the limit.
    ctx.propose(extendHandOver.create(commandMeta(ctx), body)).catch(() => {});
  };
}
