import type { Command } from '#model/commands.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { whySpecUnsupported } from '#model/released/commands.ts';
import type { MasterConfig } from './config.ts';
import type { MasterContext } from './types.ts';

/** Turns gossiped task submissions into `task.submit` or `task.refuse` commands, at most one in flight per id. */
export interface SubmissionQueue {
  mark(): void;
  /** Call after a failed proposal, so that the submissions in flight are proposed again. */
  retry(): void;
  evaluate(ctx: MasterContext, now: number): Command[];
  unfinished(): boolean;
  nextWake(): number | undefined;
  clear(): void;
}

export function createSubmissionQueue(config: MasterConfig, self: NodeId): SubmissionQueue {
  const inFlight = new Map<TaskId, number>();
  let dirty = true;
  let seen = 0;
  let more = false;

  return {
    mark: () => {
      dirty = true;
    },
    retry: () => {
      inFlight.clear();
      dirty = true;
    },
    evaluate(ctx, now) {
      const oldest = inFlight.values().next();
      if (!dirty && ctx.pending.size === seen && (oldest.done === true || oldest.value > now)) return [];
      dirty = false;
      more = false;
      seen = ctx.pending.size;
      for (const [id, until] of inFlight) if (until <= now || !ctx.pending.has(id)) inFlight.delete(id);
      const commands: Command[] = [];
      for (const submission of ctx.pending.values()) {
        const { id } = submission;
        if (inFlight.has(id) || ctx.state.tasks.has(id) || ctx.state.verdicts.has(id)) continue;
        if (commands.length >= config.submissionsAtOnce) {
          more = true;
          dirty = true;
          break;
        }
        inFlight.set(id, now + config.proposalTimeoutMs);
        const meta = { by: self, at: ctx.wall };
        const { expiresAt } = submission;
        // A submission may have a field that older members cannot read. Refuse it, or its sender waits until it
        // expires.
        const reason =
          expiresAt > ctx.wall
            ? whySpecUnsupported(ctx.state, submission.spec)
            : 'it expired before a master could take it';
        commands.push(
          reason === undefined
            ? { type: 'task.submit', ...meta, submission }
            : { type: 'task.refuse', ...meta, id, reason, expiresAt },
        );
      }
      return commands;
    },
    unfinished: () => more,
    nextWake: () => inFlight.values().next().value,
    clear: () => {
      inFlight.clear();
      dirty = true;
      seen = 0;
      more = false;
    },
  };
}
