import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ApiContext } from '#services/api/context.ts';
import { expectNoConflict } from '#services/api/operations.ts';
import { expectRoomToAdd } from '#services/api/restore-plan.ts';
import type { SlotData } from '#services/api/views-data.ts';
import { backUpSlot } from '#features/data/backup/service.ts';
import type { RestorePlan, RestoreRequest } from '../schemas.ts';
import type { Found, LiveRestores } from './live-restore.ts';
import { type Selected, sumOf } from './selection.ts';
import { firstOfEachKind } from '#model/snapshot-paths.ts';

// Decides whether a restore can do without a restart.

export interface LivePlan {
  /** False if only a new backup can tell whether the restore also replaces or deletes anything. */
  readonly isCertain: boolean;
  /** Whether some of the entries exist, and are kept because they look equal to the snapshot's. */
  readonly keepsEntries: boolean;
  /** For a dry run it only returns the plan. */
  carryOut(): Promise<RestorePlan>;
}

const needsRestart = (): TaskOrgError =>
  new TaskOrgError('refused', 'nothing was changed: this cannot be restored without a restart now', {
    hint: 'ask for a new plan; the task may have stopped, or the path may belong to a database',
  });

/** A restore with a restart also works while the task's machine or its volume does not answer. */
function unlessAway(error: unknown): undefined {
  if (!hasCode(error, 'unreachable', 'timeout', 'busy')) throw error;
}

const merged = (all: readonly Found[]): Found => ({
  added: sumOf(all, ({ added }) => added),
  bytes: sumOf(all, ({ bytes }) => bytes),
  items: firstOfEachKind(all.flatMap(({ items }) => items)),
  kept: all.flatMap(({ kept }) => kept),
  exists: all.some(({ exists }) => exists),
  isUnsure: all.some(({ isUnsure }) => isUnsure),
});

/** Undefined if the tasks must restart. With `restart: never` it throws refused instead. */
export async function planLive(
  ctx: ApiContext & { readonly live: LiveRestores },
  slot: SlotData,
  selected: readonly Selected[],
  { restart = 'always', dryRun, delete: deletes }: RestoreRequest,
  signal: AbortSignal,
): Promise<LivePlan | undefined> {
  const { id: set, task } = slot;
  if (restart === 'always' || task === undefined) return undefined;
  if (restart === 'never' && deletes)
    throw new TaskOrgError('invalid_input', 'delete: needs a restart, so leave out restart: never');
  /** Stops at the first path that needs a restart. `answers` has those of the paths before it, also after a failure. */
  async function ask(isDry: boolean, answers: Found[] = []): Promise<Found | undefined> {
    for (const { path, source } of selected) {
      const found = await ctx.live.ask(slot, { path, backup: source.view.id, dryRun: isDry }, signal);
      if (found === undefined) return undefined;
      answers.push(found);
    }
    return merged(answers);
  }
  async function add(): Promise<Found | undefined> {
    await expectNoConflict(ctx, `restore of files in ${set}`, {
      kind: 'restore',
      tasks: task ? [task.id] : [],
      driver: ctx.self,
    });
    // The paths are added one after another, so whatever can be refused must be refused before the first.
    if (selected.length > 1) {
      const all = planned ?? (await ask(true));
      if (all === undefined) return undefined;
      if (all.added > 0) await expectRoomToAdd(ctx, set, all.bytes, all.added);
    }
    const answers: Found[] = [];
    const outcome = await ask(false, answers).catch(toTaskOrgError);
    const hasAdded = answers.some(({ added }) => added > 0);
    // Until a backup has the files, a failover of an ordinary volume would lose them again. The next periodic one is the fallback.
    if (hasAdded && !task?.spec.replication) backUpSlot(ctx, slot, {}).catch(() => {});
    if (outcome !== undefined && !(outcome instanceof TaskOrgError)) return outcome;
    const cause = outcome ?? needsRestart();
    if (!hasAdded) throw cause;
    const progress = `only ${answers.length} of the ${selected.length} paths were added${task?.spec.replication ? '' : ', which a failover may undo'}`;
    throw new TaskOrgError(cause.code, `${progress}. For ${selected[answers.length]?.path}, ${cause.message}`, {
      hint: 'repeat the restore, which adds what is still missing',
      cause,
    });
  }
  const planned = restart === 'if-needed' || dryRun ? await ask(true).catch(unlessAway) : undefined;
  if (restart === 'if-needed' && planned === undefined) return undefined;
  const isPlain = ({ added, kept, isUnsure, exists }: Found): boolean =>
    added > 0 && kept.length === 0 && !isUnsure && !(deletes && exists);
  return {
    isCertain: restart === 'never' || (planned !== undefined && isPlain(planned)),
    keepsEntries: restart !== 'never' && planned?.exists === true,
    carryOut: async () => {
      const found = dryRun ? planned : await add();
      if (found === undefined) throw needsRestart();
      const { added, bytes, items, kept } = found;
      if (dryRun && added > 0) await expectRoomToAdd(ctx, set, bytes, added, true);
      return {
        set,
        counts: { added, changed: 0, removed: 0 },
        items,
        kept,
        isLive: true,
        restarts: [],
        nested: [],
        warnings: [],
      };
    },
  };
}
