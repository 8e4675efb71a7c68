import { hash } from 'node:crypto';
import { readdir, readFile } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { DigestSet } from '../../storage/chunks/digest-set.ts';
import { isChunkName, layoutOf, pathOf } from '../../storage/chunks/layout.ts';
import type { ApiClient } from '../../client/api-client.ts';
import { encodeChunk } from '../../driver/chunk-frames.ts';
import type { ChunkId } from '../../model/backups.ts';
import { encodeCbor } from '../../model/cbor.ts';
import { chunkDigest } from '../../model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import { frame } from '../../model/framing.ts';
import { type ExportView, FRAMES_TYPE, type ImageHead, type SnapshotHead } from './routes.ts';
import type { ImageView } from '../images/routes.ts';
import type { TaskView } from '../../services/api/schemas.ts';
import { chunksIn, dirError, readHeader, readList, readManifests } from './export-dir.ts';
import type { ExportedTask, Manifest } from './manifest.ts';
import { recoveryKeyId } from './recovery-key.ts';
import type { ProgressReporter } from '../../terminal/progress.ts';
import type { FeatureRestore, FeatureRestores } from '../restore.ts';

// Order: all is checked that can be; then settings, images, and task by task: taken in without a copy, stopped, given its copies,
// their data, and only then started. Each step finds out whether it was done before, so that the same command goes on.

/** Nothing that another task could do better: the cluster cannot be worked with now. */
const OF_THE_CLUSTER = new Set(['unreachable', 'timeout', 'busy', 'no_master', 'no_quorum', 'not_master', 'aborted']);
/** Ids that were given to one task and removed again, lately. */
const MAX_REMOVED = 1000;

export interface RestoreOptions {
  readonly dir: string;
  /** The newest export that is not younger, epoch ms; undefined: the newest. */
  readonly at: number | undefined;
  /** Empty: all tasks, and the settings. */
  readonly only: readonly string[];
  readonly key: Uint8Array;
}

export interface Restored {
  readonly at: number;
  readonly tasks: readonly {
    readonly name: string;
    /** `there`: an earlier restore has brought it already; it was left alone. */
    readonly state: 'running' | 'stopped' | 'there' | 'failed';
    readonly sizeBytes: number;
    readonly error: string;
  }[];
  readonly problems: readonly string[];
}

/** Throws not_found, refused and wrong_version before anything is changed; what goes wrong with one task is told in the answer. */
export async function restoreExport(
  client: ApiClient,
  options: RestoreOptions,
  teller: ProgressReporter,
  featureRestores: FeatureRestores,
): Promise<Restored> {
  const { dir, only } = options;
  try {
    const { at, manifest } = await chooseManifest(options);
    const unknown = only.find((name) => !manifest.tasks.some((task) => task.name === name));
    if (unknown !== undefined)
      throw new TaskOrgError('not_found', `the export has no task ${unknown}`, {
        hint: `it has ${manifest.tasks.map(({ name }) => name).join(', ') || 'none'}`,
      });
    const tasks = manifest.tasks.filter(({ name }) => only.length === 0 || only.includes(name));
    await checkChunks(dir, tasks);
    const features = await featureRestores(client, manifest, only.length === 0 ? undefined : tasks);
    const actionFor = (task: ExportedTask) => features.map((feature) => feature.actionFor?.(task)).find(Boolean);
    const wanted = tasks.filter((task) => actionFor(task) !== 'skip');
    await checkNames(client, manifest.clusterId, wanted);
    const work: Work = { client, dir, manifest, features, teller, sent: 0 };
    if (only.length === 0) await restoreSettings(work);
    const problems: string[] = [];
    for (const feature of features) problems.push(...((await feature.importRecords?.()) ?? []));
    problems.push(...(await restoreImages(work, tasks)));
    const done: Restored['tasks'][number][] = [];
    for (const task of wanted) done.push(await restoreTask(work, task, actionFor(task) === 'data'));
    const lacksData = done.some(
      ({ state }, i) => state === 'failed' && actionFor(wanted[i] as ExportedTask) === 'data',
    );
    for (const [name, start] of features.flatMap((feature) => feature.starts?.() ?? [])) {
      teller.step(name);
      if (lacksData) problems.push(`${name} was not started, because data of an architecture is missing`);
      else await start().catch((error: unknown) => problems.push(`${name}: ${problemOf(error)}`));
    }
    return { at, tasks: done, problems };
  } catch (error) {
    throw dirError(dir, error);
  }
}

interface Work {
  readonly client: ApiClient;
  readonly dir: string;
  readonly manifest: Manifest;
  readonly features: readonly FeatureRestore[];
  readonly teller: ProgressReporter;
  sent: number;
}

async function chooseManifest({ dir, at, key }: RestoreOptions) {
  // Damaged, it takes nothing from the exports: they say themselves whether the key is theirs.
  const header = await readHeader(dir).catch((error: unknown) => {
    if (toTaskOrgError(error).code === 'invalid_input') return undefined;
    throw error;
  });
  const { sound, broken } = await readManifests(dir);
  const newest = sound[0];
  if (newest === undefined && broken[0] === undefined)
    throw new TaskOrgError('not_found', `${dir} holds no export`, {
      hint: 'task-org backup export --all --to DIR makes one',
    });
  if (header !== undefined && header.keyId !== recoveryKeyId(key))
    throw new TaskOrgError('refused', `this is not the recovery key of ${dir}`, {
      hint: 'it was shown at the first export; if its cluster still exists: task-org backup export ... --key-file FILE',
    });
  // Never an older state than asked for without a word.
  const later = broken.find(({ path }) => newest === undefined || basename(path) > basename(newest.path));
  if (at === undefined && later !== undefined) throw later.error;
  const chosen = at === undefined ? newest : sound.find(({ about }) => about.at <= at);
  if (chosen === undefined)
    throw new TaskOrgError('not_found', `${dir} holds no export that old`, { hint: `task-org backup exports ${dir}` });
  return { at: chosen.about.at, manifest: chosen.open(key) };
}

/** All that the tasks need is there, at least by name. */
async function checkChunks(dir: string, tasks: readonly ExportedTask[]): Promise<void> {
  const there = new DigestSet();
  const shelves = await readdir(chunksIn(dir)).catch(() => []);
  for (const shelf of shelves.filter((name) => name.length === 2))
    for (const id of await readdir(join(chunksIn(dir), shelf))) if (isChunkName(id)) there.add(chunkDigest(id));
  const lacking: string[] = [];
  for (const { name, data, seeds = [] } of tasks)
    for (const { name: set, root } of [
      ...data.map(({ slot, root }) => ({ name: `${name}.${slot}`, root })),
      ...seeds,
    ]) {
      const chunks = await readList(dir, root);
      const missing = chunks?.filter((id) => !there.has(chunkDigest(id))).length;
      if (missing !== 0) lacking.push(`${set} (${missing ?? 'all'} chunks)`);
    }
  if (lacking.length > 0)
    throw new TaskOrgError('refused', `nothing was changed: ${dir} lacks data of ${lacking.join(', ')}`, {
      hint: 'take an earlier export (--at), another copy of the directory, or the other tasks alone (--only TASK...)',
    });
}

/** The same task of the same cluster has the same id wherever it is restored: an interrupted restore finds what is its own. */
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
      { hint: 'remove them first (task-org rm), or restore others alone: --only TASK...' },
    );
}

/** One that the cluster has already stays as it is. */
async function restoreSettings({ client, manifest, features }: Work): Promise<void> {
  const { items } = await client.get<{ items: { key: string }[] }>('/v1/settings');
  const there = new Set(items.map(({ key }) => key));
  for (const [key, value] of Object.entries(manifest.settings))
    if (!there.has(key)) await client.json('PUT', `/v1/settings/${encodeURIComponent(key)}`, { value });
  for (const record of manifest.records ?? [])
    if (!features.some((feature) => feature.ownsRecord(record.key)))
      await client.json('POST', '/v1/import/records', record);
}

/** Those that no machine has. A task whose image does not come waits for it. */
async function restoreImages(work: Work, tasks: readonly ExportedTask[]): Promise<readonly string[]> {
  const wanted = new Set(tasks.map(({ image }) => image));
  const images = work.manifest.images.filter(({ name }) => wanted.has(name));
  if (images.length === 0) return [];
  const { items } = await work.client.get<{ items: ImageView[] }>('/v1/images');
  const problems: string[] = [];
  for (const { name, id: _, whole, ...packed } of images) {
    if (items.some(({ image, nodes }) => image === name && nodes.length > 0)) continue;
    work.teller.step(`image ${name}`);
    const head: ImageHead = { dataKeys: work.manifest.dataKeys, reference: name, ...packed };
    try {
      await send(work, '/v1/images', head, whole);
    } catch (error) {
      problems.push(`image ${name}: ${problemOf(error)}`);
    }
  }
  return problems;
}

/** Its words. Throws what is none of this task's alone. */
function problemOf(error: unknown): string {
  const { code, message, hint } = toTaskOrgError(error);
  if (OF_THE_CLUSTER.has(code))
    throw new TaskOrgError(code, message, {
      cause: error,
      retryable: true,
      hint: 'then the same command again: it resumes',
    });
  return hint === undefined ? message : `${message} (${hint})`;
}

/** `dataOnly`: the task is removed again, and the next one of its name continues from its volumes. */
async function restoreTask(work: Work, task: ExportedTask, dataOnly: boolean): Promise<Restored['tasks'][number]> {
  const { name, desired, data } = task;
  const sizeBytes = data.reduce((sum, one) => sum + one.sizeBytes, 0);
  work.teller.step(name);
  try {
    const overrides = work.features.map((feature) => feature.overridesFor?.(task));
    const ready = { ...task, document: Object.assign({}, task.document, ...overrides) };
    const wasThere = await bringBack(work, dataOnly ? { ...ready, desired: 'stopped' } : ready);
    if (dataOnly) await work.client.json('DELETE', `/v1/tasks/${name}`);
    return { name, state: wasThere && !dataOnly ? 'there' : desired, sizeBytes, error: '' };
  } catch (error) {
    return { name, state: 'failed', sizeBytes, error: problemOf(error) };
  }
}

/** True when an earlier restore had done it. */
async function bringBack(work: Work, { name, document, desired, data, seeds = [] }: ExportedTask): Promise<boolean> {
  const { client, manifest } = work;
  const id = await freeId(client, idPrefix(manifest.clusterId, name));
  const path = `/v1/tasks/${id}`;
  // Without copies: nothing runs before its data is there.
  await client.json('POST', `/v1/tasks?id=${id}`, { ...document, replicas: 0 });
  const [before] = (await client.get<ExportView>(`/v1/export?task=${id}`)).tasks;
  const isComplete = (before?.document as { replicas?: unknown } | undefined)?.replicas !== 0;
  const isThere = (slot: number): boolean => before?.data.some((d) => d.slot === slot && d.isOwn) === true;
  if (isComplete && before?.desired === 'running') return true;
  await client.json('POST', `${path}/stop`);
  if (!isComplete) await client.json('PUT', path, document);
  for (const { slot, root } of data) {
    if (isThere(slot)) continue;
    const head: SnapshotHead = { dataKeys: manifest.dataKeys, root };
    await send(work, `${path}/snapshot?slot=${slot}`, head, root);
  }
  for (const { name: seed, root } of seeds)
    if (!before?.seeds?.some((one) => one.name === seed && one.root !== null))
      await send(work, `/v1/import/seeds/${seed}`, { dataKeys: manifest.dataKeys, root }, root);
  if (desired === 'running') await client.json('POST', `${path}/start`);
  return isComplete && desired === 'stopped' && data.every(({ slot }) => isThere(slot));
}

/** The cluster remembers ids of removed tasks for two days, and takes none of them again. */
async function freeId(client: ApiClient, prefix: string): Promise<string> {
  for (let n = 1; n <= MAX_REMOVED; n++) {
    const { verdict } = await client.get<{ verdict: string }>(`/v1/submissions/${prefix}${n}`);
    if (verdict !== 'removed' && verdict !== 'refused') return `${prefix}${n}`;
  }
  throw new TaskOrgError('refused', `it was restored and removed ${MAX_REMOVED} times within two days`);
}

/** A frame that says what it is, then its chunks in their order. */
async function send(work: Work, path: string, head: SnapshotHead | ImageHead, list: ChunkId): Promise<void> {
  const { client, dir, teller } = work;
  const layout = layoutOf(chunksIn(dir));
  async function* frames(): AsyncGenerator<Uint8Array> {
    const chunks = await readList(dir, list);
    if (chunks === undefined) throw new TaskOrgError('refused', `${dir} has not all of it`);
    yield frame(encodeCbor(head));
    for (const id of chunks) {
      const stored = await readFile(pathOf(layout, id));
      if (!hash('sha256', stored, 'buffer').equals(chunkDigest(id)))
        throw new TaskOrgError('refused', `chunk ${id} in ${dir} is damaged`, {
          hint: 'task-org rm it, and restore it alone from an earlier export: --only TASK --at TIME',
        });
      yield encodeChunk({ id, stored });
      work.sent += stored.length;
      teller.moved(work.sent);
    }
  }
  const answer = await client.stream('PUT', path, { 'content-type': FRAMES_TYPE }, frames());
  for await (const _ of answer);
}
