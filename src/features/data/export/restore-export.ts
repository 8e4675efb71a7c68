import { hash } from 'node:crypto';
import type { ApiClient } from '#client/api-client.ts';
import { type ChunkId, chunkId } from '#model/backups.ts';
import { NO_MASTER_CODES, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { normalizeImage } from '#model/image-reference.ts';
import type { VolumeView } from '#services/api/schemas-data.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { printWarnings } from '#terminal/output.ts';
import type { ProgressReporter } from '#terminal/progress.ts';
import type { ImageView } from '#features/applications/images/client.ts';
import type { Uploaded } from '#features/compute/job-files/schemas.ts';
import { scheduleRestore } from '#features/compute/jobs/restore.ts';
import type { FeatureRestore, FeatureRestores } from '#features/restore-hooks.ts';
import { contentsOf } from './contents.ts';
import type { ExportedTask, Manifest } from './manifest.ts';
import { type Guard, planGuard, type RestoreMode } from './restore-guard.ts';
import { isEverything, type Selection, select, stacksIn } from './restore-selection.ts';
import { createTransfer, type Transfer } from './restore-transfer.ts';
import type { ExportView } from './view.ts';
import type { Source } from './source.ts';

// Restores an export. Every check runs first, which includes reading all data, then settings and images are imported. Each task
// is submitted with zero replicas, stopped, scaled up, given its data, and only then started. Every step detects whether it has
// been done already, so repeating the command resumes an interrupted restore.

/** Errors of the cluster as a whole. They end the restore, because the next task would fail too. */
const CLUSTER_ERRORS = new Set([...NO_MASTER_CODES, 'unreachable', 'timeout', 'busy', 'aborted']);
/** The most ids to try for a task that was restored and removed repeatedly. */
const MAX_REMOVED = 1000;

export interface RestoreOptions extends Selection {
  /** Images to leave out, so that machines pull them from their registry. */
  readonly skipImages?: readonly string[] | undefined;
  /** Where downloads wait until everything has been checked. */
  readonly stagingDir?: string | undefined;
  readonly mode?: RestoreMode;
  /** Runs once everything has been checked. If it throws, this restore changes nothing. */
  readonly beforeChanges?: () => Promise<void>;
}

export interface Restored {
  readonly at: number;
  readonly tasks: readonly {
    readonly name: string;
    /** `there`: an earlier run restored it, and it was left unchanged. */
    readonly state: 'running' | 'stopped' | 'there' | 'failed';
    readonly sizeBytes: number;
    readonly error: string;
  }[];
  readonly problems: readonly string[];
  readonly guard: Guard;
}

/** Throws not_found, name_in_use, refused or disk_full before changing anything. A single task's failure is in the result. */
export async function restoreExport(
  client: ApiClient,
  source: Source,
  options: RestoreOptions,
  progress: ProgressReporter,
  featureRestores: FeatureRestores,
): Promise<Restored> {
  const chosen = select(source.manifest, options);
  const isFull = isEverything(options);
  const features = [
    ...(await featureRestores(
      client,
      { ...source.manifest, ...(source.kind === 'url' && { sourceUrl: source.label }) },
      isFull ? undefined : chosen.tasks,
      stacksIn(chosen.records ?? []),
    )),
  ];
  const images = source.manifest.images.filter(
    (image) => chosen.images.includes(image) || features.some((feature) => feature.images?.includes(image.name)),
  );
  const selected = withoutImages({ ...chosen, images }, options.skipImages ?? []);
  if (isFull) features.push(scheduleRestore(client, selected, (name) => sendJobInputs(work, name)));
  const actionFor = (task: ExportedTask) => features.map((feature) => feature.actionFor?.(task)).find(Boolean);
  const wanted = selected.tasks.filter((task) => actionFor(task) !== 'skip');
  await checkNames(client, selected.clusterId, wanted);
  const manifest = await remainingOf(client, { ...selected, tasks: wanted });
  const transfer = createTransfer(client, source, options.stagingDir, progress);
  // Machines that are gone answer by a timeout, which passes during the download.
  const planning = planGuard(client, selected, features, { mode: options.mode, isFull });
  planning.catch(() => {}); // Thrown below.
  await transfer.prepare(contentsOf(manifest));
  const guard = await planning;
  if (guard.change) await client.json('POST', '/v1/import/withheld', guard.change);
  await options.beforeChanges?.();

  const work: Work = { client, manifest, transfer, features, progress, lacking: new Set() };
  await restoreSettings(work);
  const problems: string[] = [];
  for (const feature of features) problems.push(...((await feature.importRecords?.()) ?? []));
  await restoreSeeds(work);
  problems.push(...(await restoreKeptData(work)), ...(await restoreImages(work)));
  const done: Restored['tasks'][number][] = [];
  for (const task of wanted) {
    const staysStopped = guard.stopped?.includes(task.name);
    done.push(
      await restoreTask(work, staysStopped ? { ...task, desired: 'stopped' } : task, actionFor(task) === 'data'),
    );
  }
  const lacksData =
    work.lacking.size > 0 ||
    done.some(({ state }, i) => state === 'failed' && actionFor(wanted[i] as ExportedTask) === 'data');
  const starting = guard.isOn ? [] : features;
  for (const [name, start] of starting.flatMap((feature) => feature.starts?.() ?? [])) {
    progress.step(name);
    if (lacksData) problems.push(`${name} was not started, because data of an architecture is missing`);
    else await start().catch((error: unknown) => problems.push(`${name}: ${problemOf(error)}`));
  }
  await transfer.removeDownloads();
  return { at: source.at, tasks: done, problems, guard };
}

interface Work {
  readonly client: ApiClient;
  /** What remains to be restored. */
  readonly manifest: Manifest;
  readonly transfer: Transfer;
  readonly features: readonly FeatureRestore[];
  readonly progress: ProgressReporter;
  /** Names whose kept data could not be restored. */
  readonly lacking: Set<string>;
}

function withoutImages(manifest: Manifest, names: readonly string[]): Manifest {
  const known = manifest.images.map(({ name }) => name);
  const unknown = names.find((name) => !known.includes(normalizeImage(name)));
  if (unknown !== undefined)
    throw new TaskOrgError('not_found', `--skip-image ${unknown}: no such image is to be restored`, {
      hint: `the images are ${known.join(', ') || 'none'}`,
    });
  const skipped = names.map(normalizeImage);
  return { ...manifest, images: manifest.images.filter(({ name }) => !skipped.includes(name)) };
}

/** Leaves out the data, files and images that the cluster has, so that a resumed restore does not download them again. */
async function remainingOf(client: ApiClient, manifest: Manifest): Promise<Manifest> {
  const itemsOf = async <T>(path: string, wanted: readonly unknown[]): Promise<readonly T[]> =>
    wanted.length === 0 ? [] : (await client.get<{ items: T[] }>(path)).items;
  const { seeds = [], keptData = [], images } = manifest;
  const cluster = await client.get<ExportView>('/v1/export');
  const present = new Map(cluster.tasks.map((task) => [task.name, task]));
  const volumes = await itemsOf<VolumeView>('/v1/volumes', keptData);
  const sets = new Set(volumes.map(({ id }) => id));
  const loaded = await itemsOf<ImageView>('/v1/images', images);
  return {
    ...manifest,
    tasks: manifest.tasks.map((task) => ({ ...task, ...missingOf(task, present.get(task.name)) })),
    seeds: seeds.filter(({ name }) => !cluster.seeds?.some((one) => one.name === name && one.root !== null)),
    keptData: keptData
      .filter(({ name }) => !present.has(name))
      .map(({ name, data }) => ({ name, data: data.filter(({ slot }) => !sets.has(`${name}.${slot}`)) })),
    images: images.filter(({ name }) => !loaded.some(({ image, nodes }) => image === name && nodes.length > 0)),
  };
}

type PresentTask = ExportView['tasks'][number];

/** Whether an earlier run got as far as scaling it up. */
const isComplete = (task: PresentTask | undefined): boolean =>
  task !== undefined && (task.document as { replicas?: unknown }).replicas !== 0;
const isStarted = (task: PresentTask | undefined): boolean => isComplete(task) && task?.desired === 'running';

/** Whether an interrupted restore of this export left the task without replicas. */
export const isUnfinishedRestore = ({ clusterId }: Manifest, task: PresentTask): boolean =>
  task.id.startsWith(idPrefix(clusterId, task.name)) && !isComplete(task);

function missingOf({ data, seeds = [] }: ExportedTask, present: PresentTask | undefined) {
  if (isStarted(present)) return { data: [], seeds: [] };
  return {
    data: data.filter(({ slot }) => !present?.data.some((one) => one.slot === slot && one.isOwn)),
    seeds: seeds.filter(({ name }) => !present?.seeds?.some((one) => one.name === name && one.root !== null)),
  };
}

/** Derived from the cluster and the task name, so that a resumed restore recognizes the tasks that it created. */
const idPrefix = (clusterId: string, name: string): string =>
  `restored-${hash('sha256', `${clusterId}/${name}`).slice(0, 24)}-`;

async function checkNames(client: ApiClient, clusterId: string, tasks: readonly ExportedTask[]): Promise<void> {
  const { items } = await client.get<{ items: TaskView[] }>('/v1/tasks');
  const ids = new Map(items.map(({ name, id }) => [name, id]));
  const taken = tasks.filter(({ name }) => ids.get(name)?.startsWith(idPrefix(clusterId, name)) === false);
  if (taken.length > 0)
    throw new TaskOrgError(
      'name_in_use',
      `nothing was changed: the cluster has tasks of its own called ${taken.map(({ name }) => name).join(', ')}`,
      {
        hint: "remove them first (task-org rm), or restore others alone (--only TASK...); task-org restore TASK --from TARGET brings back a task's data and keeps the present data as an undo point",
      },
    );
}

/** Settings and records that the cluster already has are left unchanged. */
async function restoreSettings({ client, manifest, features }: Work): Promise<void> {
  const { items } = await client.get<{ items: { key: string }[] }>('/v1/settings');
  const there = new Set(items.map(({ key }) => key));
  for (const [key, value] of Object.entries(manifest.settings))
    if (!there.has(key)) await client.json('PUT', `/v1/settings/${encodeURIComponent(key)}`, { value });
  for (const record of manifest.records ?? [])
    if (!features.some((feature) => feature.ownsRecord(record.key)))
      await client.json('POST', '/v1/import/records', record);
}

async function sendJobInputs(work: Work, schedule: string): Promise<ChunkId> {
  const root = work.manifest.jobInputs?.find(({ name }) => name === schedule)?.root;
  if (root === undefined)
    throw new TaskOrgError('not_found', 'it was not imported, because the export lacks its inputs; submit it again');
  return chunkId((await work.transfer.sendFiles<Uploaded>('/v1/import/job-inputs', root)).upload);
}

async function restoreSeeds({ manifest: { seeds = [] }, transfer, progress }: Work): Promise<void> {
  if (seeds.length > 0) progress.step('files of chains and architectures');
  for (const { name, root } of seeds) await transfer.sendFiles(`/v1/import/seeds/${name}`, root);
}

/** Oldest first, because a volume that several data sets have is taken from the newest. */
async function restoreKeptData({ manifest: { keptData = [] }, transfer, progress, lacking }: Work): Promise<string[]> {
  const sets = keptData.flatMap(({ name, data }) => data.map((one) => ({ name, ...one })));
  const problems: string[] = [];
  for (const { name, slot, root } of sets.sort((a, b) => a.at - b.at)) {
    progress.step(`data of ${name}.${slot}`);
    await transfer.commit(`/v1/import/data-sets/${name}.${slot}`, root).catch((error: unknown) => {
      lacking.add(name);
      problems.push(`data of ${name}.${slot}: ${problemOf(error)}`);
    });
  }
  return problems;
}

/** If an upload fails, the task is still restored and waits for its image. */
async function restoreImages({ manifest, transfer, progress }: Work): Promise<readonly string[]> {
  const problems: string[] = [];
  for (const { name, id: _, stacks: _stacks, whole, ...packed } of manifest.images) {
    progress.step(`image ${name}`);
    await transfer
      .sendImage({ dataKeys: manifest.dataKeys, reference: name, ...packed }, whole)
      .catch((error: unknown) => problems.push(`image ${name}: ${problemOf(error)}`));
  }
  return problems;
}

/** Returns the message of an error that affects one task. Rethrows an error of the whole cluster. */
function problemOf(error: unknown): string {
  const { code, message, hint } = toTaskOrgError(error);
  if (CLUSTER_ERRORS.has(code))
    throw new TaskOrgError(code, message, {
      cause: error,
      retryable: true,
      hint: 'then the same command again: it resumes',
    });
  return hint === undefined ? message : `${message} (${hint})`;
}

/** With `dataOnly`, the task is removed afterwards, and the next task of its name continues from its volumes. */
async function restoreTask(work: Work, task: ExportedTask, dataOnly: boolean): Promise<Restored['tasks'][number]> {
  const { name, desired, data } = task;
  const sizeBytes = data.reduce((sum, one) => sum + one.sizeBytes, 0);
  work.progress.step(name);
  try {
    if (work.lacking.has(name))
      throw new TaskOrgError('refused', 'it was not created, because some of its data is missing');
    const overrides = work.features.map((feature) => feature.overridesFor?.(task));
    const ready = { ...task, document: Object.assign({}, task.document, ...overrides) };
    const wasThere = await recreateTask(work, dataOnly ? { ...ready, desired: 'stopped' } : ready);
    if (dataOnly) await work.client.json('DELETE', `/v1/tasks/${name}`);
    return { name, state: wasThere && !dataOnly ? 'there' : desired, sizeBytes, error: '' };
  } catch (error) {
    return { name, state: 'failed', sizeBytes, error: problemOf(error) };
  }
}

/** Returns true if an earlier run had already restored the task. */
async function recreateTask({ client, manifest, transfer }: Work, task: ExportedTask): Promise<boolean> {
  const { name, document, desired } = task;
  const id = await freeId(client, idPrefix(manifest.clusterId, name));
  const path = `/v1/tasks/${id}`;
  // Zero replicas, so that nothing runs before its data is imported. The master would add replicas to a global task.
  await client.json('POST', `/v1/tasks?id=${id}`, { ...document, mode: undefined, replicas: 0 });
  const [before] = (await client.get<ExportView>(`/v1/export?task=${id}`)).tasks;
  if (isStarted(before)) return true;
  await client.json('POST', `${path}/stop`);
  if (!isComplete(before)) await client.json('PUT', path, document);
  const pinning =
    task.pins && client.json<{ warnings?: string[] }>('PUT', `/v1/import/image-pins/${id}`, { pins: task.pins });
  printWarnings((await pinning)?.warnings ?? []);
  const { data, seeds } = missingOf(task, before);
  for (const { slot, root } of data) await transfer.commit(`${path}/snapshot?slot=${slot}`, root);
  for (const seed of seeds) await transfer.sendFiles(`/v1/import/seeds/${seed.name}`, seed.root);
  if (desired === 'running') await client.json('POST', `${path}/start`);
  return isComplete(before) && desired === 'stopped' && data.length === 0;
}

/** The cluster remembers the ids of removed tasks for two days and refuses to reuse them. */
async function freeId(client: ApiClient, prefix: string): Promise<string> {
  for (let n = 1; n <= MAX_REMOVED; n++) {
    const { verdict } = await client.get<{ verdict: string }>(`/v1/submissions/${prefix}${n}`);
    if (verdict !== 'removed' && verdict !== 'refused') return `${prefix}${n}`;
  }
  throw new TaskOrgError('refused', `it was restored and removed ${MAX_REMOVED} times within two days`);
}
