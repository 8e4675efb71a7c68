import { recordInstant } from '#core/backup/instants.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { dependentsOf } from '#core/state/groups.ts';
import {
  beginReplacement,
  endReplacement,
  type ReplacementKind,
  replacements,
  stopForReplacement,
} from '#core/state/replacements.ts';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { MAX_INSTANT_SETS } from '#model/instants.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import type { RestoreTarget } from '#model/restore-needs.ts';
import { whySharedVolumesAreBusy } from '#model/shared-volumes.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf, retrying, settleAll } from './context.ts';
import { saveLastWrites } from './last-writes.ts';
import { compareIfCheap } from './present-data.ts';
import { prepareRestore } from './restore-plan.ts';
import type { ReplacedData } from './schemas-data.ts';
import { untilGone } from './stop-task.ts';
import { watchPrimaries } from './watch-primaries.ts';
import { expectNoConflict } from './operations.ts';

// The one way to replace the data of tasks. core/state/README.md has the safety argument.

export interface DataReplacement {
  /** For errors, events and `why`, such as `restore of db.0`. */
  readonly what: string;
  readonly kind: ReplacementKind;
  /** Work that is done while the tasks still run, and while conflicting operations are kept out. It may add to `targets`. */
  ahead?(targets: RestoreTarget[]): Promise<void>;
  /** The tasks to stop, one group after another. Those that were running are started again, whatever the outcome. */
  readonly stop: readonly (readonly TaskRecord[])[];
  /** Tasks in `stop` that are not to be started again. */
  readonly keepStopped?: readonly TaskRecord[];
  /** The data that is read or replaced. */
  readonly sets: readonly DataSetId[];
  /** The new data, as far as it is known while the tasks run. It is fetched beforehand, and refused if it does not fit. */
  readonly targets?: readonly RestoreTarget[];
  /** The targets replace whole volumes although `readsData` is set, so the present files are compared as for any whole restore. */
  readonly isWhole?: boolean;
  /** The data is a whole stack's. Its state at the stop is recorded as a common instant, and so is the new data if that shows one. */
  readonly stack?: { readonly isOneInstant: boolean };
  /** The tasks serve no clients, so the work before the stop counts as downtime. */
  readonly isDown?: boolean;
  /** Whether the new data is built from the present data. Writes that cannot be saved are then an error, and else a warning. */
  readonly readsData: boolean;
  /**
   * Stores the new data, and records nothing. Called once nothing writes and the records are current. Returns the commands to
   * propose in order, of which only the last may change data.
   * `warnings` name the data whose last writes may be in no backup.
   */
  stage(id: string, warnings: readonly string[]): Promise<readonly Command[]> | readonly Command[];
}

const RESUME_RETRY_MS = 1000;
const SLOW_STOP_HINT = 'no data was changed, and what was running starts again once it has stopped; see task-org ps -a';
const OR_ELSE = {
  ifUnsaved: 'start the task and delete what it does not need',
  ifLost: 'remove it with task-org node rm if it is gone for good',
};
/** The replacements that this process works on. */
const inProgress = new Set<string>();

/** Throws refused for a task whose command would run a second time after a stop. */
export function expectStoppable(tasks: readonly TaskRecord[]): void {
  for (const task of tasks) {
    const obstacle =
      task.spec.oneOff !== undefined && isActive(task)
        ? `${task.spec.name} is running; wait for it, or remove it with task-org rm`
        : whySharedVolumesAreBusy(task);
    if (obstacle !== undefined) throw new TaskOrgError('refused', `nothing was changed: ${obstacle}`);
  }
}

/**
 * Stops the tasks, saves their last writes, stages the new data, commits it in one log entry, and starts the tasks again. If it
 * throws, or this peer dies, they run on with their data as it was, or with all of the new data.
 */
export async function replaceData(ctx: ApiContext, replacement: DataReplacement): Promise<ReplacedData> {
  const { what, stop, keepStopped = [], sets, readsData } = replacement;
  const targets = [...(replacement.targets ?? [])];
  const { peer } = ctx.driver;
  const propose = (command: Command): Promise<void> => retrying(ctx, () => commitAndApply(ctx, what, command));
  const newestOf = (set: DataSetId): string | undefined => newestBackup(peer.state().dataSets.get(set))?.root;
  const tasks = stop.flat();
  const { kind } = replacement;
  if (kind !== 'update') await expectNoConflict(ctx, what, { kind, tasks: idsOf(tasks), driver: ctx.self });
  expectStoppable(tasks);
  // Its undo must have the last writes.
  const expectPrimaries = watchPrimaries(ctx, kind === 'restore' ? sets : []);
  const id = Buffer.from(ctx.random.bytes(16)).toString('hex');
  try {
    inProgress.add(id);
    const body = { id, kind, what: what.slice(0, 256), tasks: idsOf(tasks), keepStopped: idsOf(keepStopped) };
    const keeps = targets.length > 0 && { keeps: targets.map(({ root }) => root) };
    await propose(beginReplacement.create(metaOf(ctx), { ...body, ...keeps }));
    await replacement.ahead?.(targets);
    const { isWhole = !readsData, isDown } = replacement;
    const compared = isWhole && !isDown ? targets : [];
    const unread = (await settleAll(compared.map(({ set }) => compareIfCheap(ctx, set)))).flat();
    for (const set of sets)
      await prepareRestore(
        ctx,
        set,
        targets.find((one) => one.set === set),
        isDown,
      );
    for (const wave of stop) {
      await propose(stopForReplacement.create(metaOf(ctx), { id, tasks: idsOf(wave) }));
      await settleAll(wave.map((task) => untilGone(ctx, task, SLOW_STOP_HINT)));
    }
    // The members of a group stop with its owner, and the users of a folder task with that.
    const owners = sets.flatMap((set) => ownerOf(peer.state(), set)?.task ?? []);
    await settleAll(
      owners
        .flatMap(({ spec }) => dependentsOf(peer.state(), spec.name))
        .map((one) => untilGone(ctx, one, SLOW_STOP_HINT)),
    );
    const warnings = (await settleAll(sets.map((set) => saveLastWrites(ctx, set, readsData ? OR_ELSE : {})))).flat();
    await retrying(ctx, async () => expectOk(await ctx.driver.readCurrent(), what));
    expectPrimaries();
    const commands = await replacement.stage(id, warnings);
    const before = sets.map(newestOf);
    if (replacement.stack && warnings.length === 0) await markInstant(ctx, sets);
    for (const command of commands) {
      const isCommit = command === commands.at(-1);
      await propose(isCommit ? { ...command, commits: [...(command.commits ?? []), id] } : command).catch(
        async (error: unknown) => {
          // An attempt whose answer was lost may have been applied, before a master gave this peer up and ended the replacement.
          await ctx.driver.readCurrent();
          if (!peer.state().events.some(({ type, subject }) => type === 'data.replaced' && subject === id)) throw error;
        },
      );
    }
    if (replacement.stack?.isOneInstant) await markInstant(ctx, sets);
    const items = sets.flatMap((set, i) => {
      const [former, backup] = [before[i], newestOf(set)];
      return backup === undefined ? [] : { set, backup, ...(former !== undefined && former !== backup && { former }) };
    });
    warnings.push(...unread);
    if (kind === 'restore') warnings.push(...sets.flatMap((set) => ctx.views.dataWarnings(set)));
    return { items, ...(warnings.length > 0 && { warnings }) };
  } finally {
    // If this fails too, `resumeAbandoned` or the next master starts the tasks.
    await propose(endReplacement.create(metaOf(ctx), { id })).catch((error: unknown) =>
      ctx.log.warn({ what, error: toTaskOrgError(error).message }, 'the tasks start once a master answers'),
    );
    inProgress.delete(id);
  }
}

/** Records the newest backups of stopped tasks as a common instant. Without it a later plan only warns, so a failure is ignored. */
async function markInstant(ctx: ApiContext, sets: readonly DataSetId[]): Promise<void> {
  const state = ctx.driver.peer.state();
  const backups = sets.flatMap((set) => {
    const root = newestBackup(state.dataSets.get(set))?.root;
    return root === undefined ? [] : { set, root };
  });
  if (backups.length < 2 || backups.length > MAX_INSTANT_SETS) return;
  const meta = metaOf(ctx);
  await ctx.driver.propose(recordInstant.create(meta, { at: meta.at, backups }));
}

const idsOf = (tasks: readonly TaskRecord[]): TaskRecord['id'][] => [...new Set(tasks.map(({ id }) => id))];

/** Ends this peer's replacements that nothing works on, as after a restart that the master did not notice. */
export function resumeAbandoned(ctx: ApiContext, closing: AbortSignal): void {
  const { peer, propose } = ctx.driver;
  let timer: NodeJS.Timeout | undefined;
  const check = (): void => {
    const own = closing.aborted ? [] : [...replacements.all(peer.state())].filter(([, { node }]) => node === ctx.self);
    for (const [id] of own) if (!inProgress.has(id)) void propose(endReplacement.create(metaOf(ctx), { id }));
    timer = own.length === 0 ? undefined : setTimeout(check, RESUME_RETRY_MS).unref();
  };
  ctx.notices.subscribe(({ type }) => type === 'records-changed' && timer === undefined && check());
  check();
}
