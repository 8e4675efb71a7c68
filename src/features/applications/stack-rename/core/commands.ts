import { taskRemove, taskSubmit } from '#core/state/apply-tasks.ts';
import { addEvent, deleteDataSet, putDataSet, putTask } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { RENAME_VERSION, renamedStacks, renamedTask } from '#core/state/renamed-stacks.ts';
import { replacements } from '#core/state/replacements.ts';
import { discardVolumesOf, hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import { digestOf } from '#core/state/stable.ts';
import { eventsOf } from '#core/state/stack-events.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ApplyHook, Change, ClusterState } from '#core/state/types.ts';
import { dataSetOf, snapshotsOf } from '#model/backups.ts';
import { wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, ReplacementId, Whole } from '#model/record-schemas.ts';
import { hasEnded, type SlotRecord, type TaskRecord } from '#model/records.ts';
import { submissionId } from '#model/submission-id.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { checkFeatures, fileParts, partKeys, removeStack, revisionsOf } from '#features/applications/compose/core.ts';
import { STACK_LIMITS, StackName, stackTasks } from '#features/applications/compose/model.ts';
import { removeStackSecrets } from '#features/applications/secrets/core.ts';
import { hasSecret } from '#features/applications/secrets/model.ts';
import { MAX_STAGED_PARTS, type Replacement, Replacements, renameParts } from '../model.ts';
import { existsAsStack, setsOfStack, taskNamesOf, whyNotRenamed } from './obstacles.ts';
import { moveRecords, type Renaming, replaceIds, setIn } from './records.ts';

// A stack gets its new name in one log entry. README.md has the safety argument.

const since = RENAME_VERSION;
const PartNumber = Whole(0, MAX_STAGED_PARTS);

function dropExpiredParts(change: Change): void {
  for (const [key, { at }] of [...renameParts.all(change.state)].sort(([a], [b]) => (a < b ? -1 : 1)))
    if (Math.abs(change.at - at) > STACK_LIMITS.stagedMs) renameParts.delete(change, key);
}

export const stageRename = defineCommand({
  name: 'stack.stage-rename',
  schema: Closed({ id: ReplacementId, part: PartNumber, items: Replacements }),
  apply: (change, { id, part, items }) => {
    const waiting = [...renameParts.all(change.state).values()].filter(
      ({ at }) => Math.abs(change.at - at) <= STACK_LIMITS.stagedMs,
    );
    if (waiting.length >= MAX_STAGED_PARTS)
      return refused('limit', 'too many renames are under way; try again in ten minutes');
    dropExpiredParts(change);
    renameParts.put(change, `${id}.${part}`, { at: change.at, items });
    return OK;
  },
});

function renamingOf(state: ClusterState, from: string, to: string, items: readonly Replacement[]): Renaming {
  const names = (kind: Replacement['kind']): Map<string, string> =>
    new Map(items.flatMap((one) => (one.kind === kind && typeof one.to === 'string' ? [[one.from, one.to]] : [])));
  return {
    from,
    to,
    tasks: new Map(taskNamesOf(state, from).map((name) => [name, renamedTask(from, to, name)])),
    roots: names('root'),
    volumes: names('volume'),
    seeds: names('seed'),
    secrets: names('secret'),
    specs: new Map(items.flatMap((one) => (one.kind === 'spec' ? [[one.from, one.to]] : []))),
    files: new Map(items.flatMap((one) => (one.kind === 'files' ? [[one.from, one.to]] : []))),
  };
}

/** Other features judge the renamed tasks as if the former ones were gone. */
export const renamedTasksRefusal = (
  state: ClusterState,
  from: string,
  specs: readonly TaskSpec[],
): Refusal | undefined =>
  checkFeatures(state, [
    ...stackTasks(state, from).map((task) => ({ action: 'remove' as const, task, spec: task.spec, changed: [] })),
    ...specs.map((spec) => ({ action: 'create' as const, spec, changed: [] })),
  ]);

/** Whether nothing writes, and everything that the records have now was prepared under the new name. */
function isPrepared(state: ClusterState, { from, roots, specs, files }: Renaming): boolean {
  const isReady = (task: TaskRecord): boolean => {
    const spec = specs.get(digestOf(task.spec));
    if (spec === undefined || (task.desired === 'running' && !hasEnded(task))) return false;
    return referencesOf(spec).every(({ kind, source }) => hasSecret(state, kind, source));
  };
  const hasFiles = (id: string): boolean =>
    files.has(id) && partKeys(files.get(id)).every((key) => fileParts.get(state, key) !== undefined);
  return (
    stackTasks(state, from).every(isReady) &&
    taskNamesOf(state, from).every((name) => !hasUnsavedWrites(state, dataSetOf(name, 0))) &&
    setsOfStack(state, from).every(
      (set) => !hasUnsavedWrites(state, set.id) && snapshotsOf(set).every(({ root }) => roots.has(root)),
    ) &&
    eventsOf(state, from).every((event) => event.specs.every((digest) => specs.has(digest))) &&
    revisionsOf(state, from).every((one) => one.files === undefined || hasFiles(one.files.id))
  );
}

/** A service that has ended, or that its owner has stopped, does not run again. */
function submitLike(change: Change, former: TaskRecord, spec: TaskSpec, runs: boolean): void {
  const { by, at } = change;
  const nonce = `stack.${change.index}`;
  const expiresAt = wallMs(at + 1);
  const submission = { id: submissionId(spec, nonce, expiresAt), spec, nonce, expiresAt, from: by };
  taskSubmit(change, { type: 'task.submit', by, at, submission });
  if (runs) return;
  const task = taskNamed(change.state, spec.name) as TaskRecord;
  const slots = task.slots.map((slot): SlotRecord => {
    const state = former.slots[slot.slot]?.state;
    const isEnded = state?.kind === 'finished' || state?.kind === 'failed';
    return { ...slot, state: isEnded ? state : { kind: 'pending', reason: 'stopped' } };
  });
  putTask(change, task, { ...task, desired: former.desired, slots });
}

/** `id` is that of the data replacement which has stopped the tasks, and which this command commits. */
export const renameStack = defineCommand({
  name: 'stack.rename',
  schema: Closed({ from: StackName, to: StackName, id: ReplacementId, parts: PartNumber }),
  apply: (change, { from, to, id, parts }) => {
    const { state, by, at } = change;
    const obstacle = existsAsStack(state, from) ? whyNotRenamed(state, from, to) : 'it was removed';
    if (obstacle !== undefined) return refused('refused', `nothing was changed: ${obstacle}`);
    const keys = Array.from({ length: parts }, (_, part) => `${id}.${part}`);
    const staged = keys.flatMap((key) => renameParts.get(state, key) ?? []);
    const renaming = renamingOf(
      state,
      from,
      to,
      staged.flatMap(({ items }) => items),
    );
    if (staged.length < parts || !isPrepared(state, renaming))
      return refused(
        'stale',
        'nothing was changed, because the stack or its backups have changed meanwhile; try again',
      );
    const tasks = stackTasks(state, from);
    const specs = tasks.map(({ spec }) => renaming.specs.get(digestOf(spec)) as TaskSpec);
    const refusal = renamedTasksRefusal(state, from, specs);
    if (refusal !== undefined) return refusal;
    if (state.verdicts.size + specs.length > LIMITS.rememberedSubmissions)
      return refused('limit', `${LIMITS.rememberedSubmissions} submissions are remembered already; try again later`);

    const checked: Change = { ...change, isChecked: true };
    const seeds = [...renaming.seeds.keys()].flatMap((seed) => state.dataSets.get(dataSetOf(seed, 0)) ?? []);
    const sets = setsOfStack(state, from);
    moveRecords(change, renaming, specs);
    for (const task of tasks) taskRemove(checked, { type: 'task.remove', by, at, taskId: task.id });
    for (const name of renaming.tasks.keys()) discardVolumesOf(change, name);
    for (const set of [...sets, ...seeds]) {
      deleteDataSet(change, set);
      putDataSet(change, {
        ...(sets.includes(set) ? replaceIds(set, renaming.roots) : set),
        id: setIn(renaming, set.id),
      });
    }
    const start = replacements.get(state, id)?.start ?? [];
    for (const [i, task] of tasks.entries()) submitLike(checked, task, specs[i] as TaskSpec, start.includes(task.id));
    for (const key of keys) renameParts.delete(change, key);
    dropExpiredParts(change);
    addEvent(change, 'stack.renamed', to, `stack ${from} is now called ${to}`);
    return OK;
  },
});

/** Runs after the hook of rollouts, which drops the revisions that would keep the former secrets in use. */
export const renameHook: ApplyHook = {
  since,
  run: (change, command) => {
    const { state } = change;
    const { name: type, body } = command.type === 'feature' ? command : {};
    if (type === renameStack.name) removeStackSecrets(change, (body as { readonly from: string }).from);
    const removal = type === removeStack.name ? (body as { readonly name: string; readonly data: boolean }) : undefined;
    const deleted = removal?.data ? removal.name : undefined;
    // A restore from the trash may bring a stack of the former name back.
    const isUsedAgain = (name: string): boolean => change.puts.get(`stack/${name}`) != null;
    for (const [name, { to }] of [...renamedStacks.all(state)])
      if (name === deleted || to === deleted || isUsedAgain(name)) renamedStacks.delete(change, name);
  },
};
