import type { ApiClient } from '#client/api-client.ts';
import { chunkId, partsOfDataSet } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ReplacedData } from '#services/api/schemas-data.ts';
import { confirm } from '#terminal/confirm.ts';
import { bytes, note, print, printWarnings } from '#terminal/output.ts';
import { type ProgressReporter, showProgress } from '#terminal/progress.ts';
import { awaitData, costsOf, noteUnread, type RestoreOptions } from '#terminal/replaced-data.ts';
import { verifyPresent } from '#terminal/verify-option.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';
import { checkPresent, createTransfer, restoreExport, type Source } from '#features/data/export/client.ts';
import type { FeatureRestores } from '#features/restore-hooks.ts';
import { UNDO_POINT_TEXT } from '#model/undo-points.ts';
import { dataTime, livingTasks, noteSnapshot, savedTasks, treeOf } from './definitions.ts';
import { expectSameImages, type Plan, planRestore, selectStack, selectTasks, setsOf } from './plan.ts';
import type { SwitchRequest } from './schemas.ts';

// Restores whole tasks from a snapshot. Everything is downloaded and checked while they run. Then the data of all of them is switched
// at once, and only then are the missing tasks created, which start from that data.

export interface TasksRequest extends RestoreOptions {
  readonly names: readonly string[];
  readonly stack?: string;
  /** Refuses to give a service the data that another image wrote. */
  readonly needsSameImages?: boolean;
  readonly skipImage?: readonly string[];
  readonly stagingDir?: string;
}

export async function restoreTasks(
  client: ApiClient,
  source: Source,
  request: TasksRequest,
  features: FeatureRestores,
): Promise<void> {
  const plan = await showPlan(client, source, request);
  if (request.dryRun) return;
  await confirm('Go on?', request.yes);
  const { stack, report } = request;
  let switched: ReplacedData = { items: [] };
  try {
    await carryOut(client, source, request, features, plan, (done) => (switched = done));
  } finally {
    report(switched, stack !== undefined && switched.items.length > 0 ? await stackSets(client, stack) : undefined);
  }
  await awaitData(client, plan.sets);
}

async function carryOut(
  client: ApiClient,
  source: Source,
  request: TasksRequest,
  features: FeatureRestores,
  plan: Plan,
  onSwitched: (replaced: ReplacedData) => void,
): Promise<void> {
  const { stack, skipImage: skipImages, stagingDir } = request;
  const progress = showProgress(false);
  const beforeChanges = async (): Promise<void> => {
    if (plan.sets.length > 0) onSwitched(await switchData(client, source, plan, stack, progress));
  };
  try {
    if (plan.missing.length === 0) return await beforeChanges();
    const tasks = source.manifest.tasks.map((task) => ({ ...task, data: [] }));
    const definitions = { ...source, manifest: { ...source.manifest, tasks } };
    const options = { only: plan.missing, skipImages, stagingDir, beforeChanges };
    const done = await restoreExport(client, definitions, options, progress, features);
    progress.end();
    printWarnings(done.guard.warnings);
    for (const { name, state } of done.tasks)
      if (state !== 'failed') print(`${name} created${state === 'running' ? '' : '; stopped, as it was'}`);
    const failed = done.tasks.flatMap(({ name, error }) => (error === '' ? [] : `${name}: ${error}`));
    const details = [...failed, ...done.problems].map((message) => ({ path: 'restore', message }));
    if (details.length > 0)
      throw new TaskOrgError('refused', 'the data was restored, but not everything that the created tasks need', {
        details,
        hint: 'fix it; task-org ps -a shows which tasks exist, and the same command creates the others',
      });
  } finally {
    progress.end();
  }
}

const contentsOf = (sets: Plan['sets']) =>
  sets.map(({ set, root }) => ({ kind: 'data', name: set, list: root, label: set }) as const);

const postSwitch = (client: ApiClient, body: SwitchRequest): Promise<ReplacedData> =>
  client.json('POST', '/v1/import/switch', body);

async function showPlan(client: ApiClient, source: Source, request: TasksRequest): Promise<Plan> {
  const { names, stack, verify } = request;
  noteSnapshot(source);
  const saved = savedTasks(source);
  const selected = stack === undefined ? selectTasks(saved, names) : selectStack(saved, stack);
  const living = await livingTasks(client, source);
  if (request.needsSameImages) expectSameImages(selected, living);
  const wanted = setsOf(selected);
  await checkPresent(source, contentsOf(wanted), note);
  const parts = new Map<string, readonly string[]>();
  for (const data of wanted)
    parts.set(
      data.root,
      (await treeOf(source, data).root()).parts.map(({ name }) => name),
    );
  const plan = planRestore(selected, living, ({ root }) => parts.get(root) ?? [], stack);
  const sets = plan.sets.map(({ set, root, at }) => ({ set, root, at }));
  if (sets.length > 0) await postSwitch(client, { sets, dryRun: true, ...(stack !== undefined && { stack }) });
  for (const { set, at, files, sizeBytes } of plan.sets)
    note(`${set} continues from its data of ${dataTime({ at }, source)}: ${files} files, ${bytes(sizeBytes)}.`);
  if (plan.missing.length > 0) note(`${plan.missing.join(', ')}: not in the cluster; created as in the snapshot.`);
  printWarnings(plan.warnings);
  if (sets.length > 0) {
    note(`Later writes are not in it; the current data is kept as ${UNDO_POINT_TEXT}.`);
    note(
      `After the download, the running tasks${stack ? ` of ${stack}` : ''} are stopped for this, and started again.`,
    );
    const present = sets.filter(({ set }) => !plan.missing.includes(partsOfDataSet(set).taskName));
    if (verify) await verifyPresent(client, present);
    else noteUnread(await costsOf(client, present));
  }
  return plan;
}

async function switchData(
  client: ApiClient,
  source: Source,
  plan: Plan,
  stack: string | undefined,
  progress: ProgressReporter,
): Promise<ReplacedData> {
  const transfer = createTransfer(client, source, undefined, progress);
  await transfer.prepare(contentsOf(plan.sets));
  const sets = await Promise.all(
    plan.sets.map(async ({ set, root, at }) => ({ set, root: chunkId(await transfer.stagedRoot(root)), at })),
  );
  progress.step('copying the data to other machines, and switching to it');
  return await postSwitch(client, { sets, ...(stack !== undefined && { stack }) });
}

/** Undefined if the peer cannot say; the way back is then given for each data set. */
async function stackSets(client: ApiClient, name: string) {
  const history = await client.get<StackHistory>(`/v1/stacks/${encodeURIComponent(name)}/backups`).catch(() => {});
  return history ? { name, sets: history.items.map(({ id }) => id) } : undefined;
}
