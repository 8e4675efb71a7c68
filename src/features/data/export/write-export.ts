import type { ApiClient } from '#client/api-client.ts';
import { rotationMark } from '#core/state/key-rotations.ts';
import { lastFullRotation } from '#model/data-keys.ts';
import { type ChunkId, chunkId } from '#model/backups.ts';
import { writtenHostPaths } from '#model/host-access.ts';
import { wallMs } from '#model/ids.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { writtenShares } from '#model/shares.ts';
import { shortLines } from '#model/short-list.ts';
import { SEED_PATTERN, type TaskSpec } from '#model/task-spec.ts';
import { backUpNow, exportPath, withInstants } from './back-up-first.ts';
import { type ChunkCopier, openCopier } from './copy-chunks.ts';
import { exportJobInputs, exportSeeds, exportSlots, type Gap, olderData, type Work } from './export-data.ts';
import { exportImages, withImagesOf } from './export-images.ts';
import { type ExportedTask, type Manifest, MAX_LACKS } from './manifest.ts';
import { hasMark, retiredKey } from './recovery-key.ts';
import type { Repository } from './repository/types.ts';
import type { ExportView, Scope } from './view.ts';
import { stacksIn } from './restore-selection.ts';

// Writes an export, in this order: new backups of running tasks, chunks, chunk lists and the manifest. It deletes nothing, so an
// interruption at any point leaves earlier exports intact, and the next one resumes.

interface StoredRoot {
  readonly root: ChunkId;
  readonly holders: readonly string[];
}

/** Without `task` and `stack`, everything is exported. With one, the rest is carried over from the last export. */
export interface ExportOptions extends Scope {
  readonly images: boolean;
  /** The data directory of the client's peer, if it is on this machine. Chunks are then read without the peer's API. */
  readonly dataDir?: string | undefined;
  readonly signal?: AbortSignal;
  /** `totalBytes` is an estimate that changes. */
  readonly progress: { step(text: string): void; moved(bytes: number, totalBytes: number): void };
  /** Gets the snapshots to be copied before any is read. If one expires, it is called again with all that remain. */
  onRoots?(roots: readonly StoredRoot[]): Promise<void>;
  /** Throw to end the export without a manifest. */
  beforeCommit?(): Promise<void>;
}

export interface Exported {
  readonly at: number;
  readonly tasks: number;
  readonly images: number;
  readonly sizeBytes: number;
  /** Bytes that were not in the repository yet. */
  readonly copiedBytes: number;
  /** What is outdated or missing in this export, and why. */
  readonly problems: readonly string[];
  /** Data that exports never include, and why. */
  readonly leftOut: readonly string[];
  /** The data of every exported task that is not in `gaps` is at least this new. */
  readonly dataAt: number;
  /** At most one per task. */
  readonly gaps: readonly Gap[];
  /** A part of a streamed snapshot may have arrived. No manifest names it, so pruning would make the next export send it again. */
  readonly isUnfinished: boolean;
}

type TaskView = ExportView['tasks'][number];

/** Throws the errors of the repository, the peer and the hooks. Data that the cluster cannot supply is reported in the result. */
export async function writeExport(
  client: ApiClient,
  repository: Repository,
  options: ExportOptions & { readonly key: Uint8Array },
): Promise<Exported> {
  const { key, dataDir, signal, progress } = options;
  const path = exportPath(options);
  const before = await client.get<ExportView>(path, signal);
  // The machines back up while the repository's indexes are read.
  const backingUp = backUpNow(client, before, options);
  backingUp.catch(() => {}); // Thrown below.
  const newest = (await repository.snapshots(1)).sound[0]?.open(key);
  let [storedBytes, totalBytes] = [0, 0];
  // Only what the repository has confirmed counts as moved. Its bytes include the chunk lists.
  const report = (): void => progress.moved(storedBytes, Math.max(storedBytes, totalBytes));
  const writer = await repository.writer(key, (bytes) => {
    storedBytes = bytes;
    report();
  });
  let copier: ChunkCopier | undefined;
  try {
    const { failedBackups, instants } = await backingUp;
    const now = withInstants(await client.get<ExportView>(path, signal), instants);
    const dataKeys = now.dataKeys.map((text) => new Uint8Array(Buffer.from(text, 'base64url')));
    // The manifest holds the data keys, so a recovery key from before a rotation must not seal it.
    if (!hasMark(key, rotationMark(now.clusterId, lastFullRotation(dataKeys))))
      throw retiredKey(repository.label, 'run the export again; for an off-site target, task-org cluster rotate-keys');
    // Data cannot be carried over without its keys: those of another cluster, or of a rotation that a forced recovery has lost.
    const hasKeys = newest?.dataKeys.every((one) => now.dataKeys.includes(Buffer.from(one).toString('base64url')));
    const last = hasKeys && newest?.clusterId === now.clusterId ? newest : undefined;
    let laterBytes = 0;
    const onChunk = (remaining: number): void => {
      totalBytes = writer.addedBytes + remaining + laterBytes;
      report();
    };
    copier = openCopier(client, writer, { receiver: repository.label, dataKeys, dataDir, signal, onChunk });
    const waiting = await rootsToCopy(now, last, copier);
    for (const { newBytes } of waiting.values()) laterBytes += newBytes;
    const announce = async (...more: StoredRoot[]) =>
      await options.onRoots?.([...more, ...[...waiting].map(([root, { holders }]) => ({ root, holders }))]);
    await announce();
    const work: Work = {
      ...{ client, signal, copier, last, failedBackups, problems: [], gaps: [], unfinished: [] },
      step: (text, root) => {
        progress.step(text);
        if (root === undefined) return;
        laterBytes -= waiting.get(root)?.newBytes ?? 0;
        waiting.delete(root);
      },
      addRoot: (root, holders) => announce({ root, holders }),
    };
    const { manifest, absent } = await contentsOf(work, now, dataKeys, options);
    const unprotected = now.tasks.flatMap(unprotectedOf);
    const leftOut = [
      ...leftOutOf(now, unprotected, options),
      ...absent.map((name) => `image ${name} (no machine has it)`),
    ];
    const missing = [...work.problems, ...leftOut.map((one) => `without the data of ${one}`)];
    const lacks = missing.length > MAX_LACKS ? shortLines(missing, MAX_LACKS - 1) : missing;
    await options.beforeCommit?.();
    const { snapshot, incomplete } = await writer.commit(
      { ...manifest, ...(lacks.length > 0 && { lacks }) },
      wallMs(now.at),
      work.problems.length > 0,
    );
    // An export of one task or stack does not look at what it carries over.
    if (incomplete.length > 0 && work.problems.length === 0)
      work.problems.push(`${incomplete.length} data sets from earlier exports are damaged; export all tasks again`);
    const { at, tasks, images, sizeBytes } = snapshot.about;
    const { problems } = work;
    const gaps = worstOf([...work.gaps, ...unprotected]);
    const [copiedBytes, isUnfinished] = [writer.addedBytes, work.unfinished.length > 0];
    return { at, tasks, images, sizeBytes, copiedBytes, problems, leftOut, dataAt: before.at, gaps, isUnfinished };
  } finally {
    copier?.close();
    await writer.close();
  }
}

/** The snapshots that the repository lacks. `newBytes` is how much each has grown since the last export. */
async function rootsToCopy(now: ExportView, last: Manifest | undefined, copier: ChunkCopier) {
  const backups = [...now.tasks, ...(now.keptData ?? [])].flatMap(({ name, data }) =>
    data.flatMap(({ slot, backup, liveOn }) =>
      backup && liveOn === undefined
        ? { ...backup, newBytes: backup.sizeBytes - (olderData(last, name, slot)?.sizeBytes ?? 0) }
        : [],
    ),
  );
  const files = [...[now, ...now.tasks].flatMap(({ seeds = [] }) => seeds), ...(now.jobInputs ?? [])];
  const roots = new Map<ChunkId, { readonly holders: readonly string[]; readonly newBytes: number }>();
  for (const { root, holders, newBytes } of [...backups, ...files.map((one) => ({ ...one, newBytes: 0 }))])
    if (root !== null && !(await copier.has(chunkId(root))))
      roots.set(chunkId(root), { holders, newBytes: Math.max(0, newBytes) });
  return roots;
}

async function contentsOf(work: Work, now: ExportView, dataKeys: Uint8Array[], options: ExportOptions) {
  const carried = (options.task ?? options.stack) === undefined ? undefined : work.last;
  const fresh: ExportedTask[] = [];
  for (const task of now.tasks) fresh.push(await exportTask(work, task));
  const kept: NonNullable<Manifest['keptData']> = [];
  for (const one of now.keptData ?? []) kept.push({ name: one.name, data: await exportSlots(work, one) });
  const names = new Set([...fresh, ...kept].map(({ name }) => name));
  const isReplaced = ({ name, document }: ExportedTask): boolean =>
    names.has(name) || (options.stack !== undefined && document.stack === options.stack);
  const tasks = [...(carried?.tasks.filter((one) => !isReplaced(one)) ?? []), ...fresh];
  const keptData = [...(carried?.keptData?.filter(({ name }) => !names.has(name)) ?? []), ...kept];
  const seeds = await exportSeeds(work, 'a chain or architecture', now.seeds);
  const jobInputs = await exportJobInputs(work, now.jobInputs);
  const isWanted = (image: string): boolean =>
    (options.task ?? options.stack) === undefined || carried?.images.some(({ name }) => name === image) === true;
  const managedImages = tasks.some(({ document }) => document.domains) ? (now.managedImages ?? []) : [];
  const { images, absent, references } = options.images
    ? await exportImages(work, tasks, [...(now.images?.filter(isWanted) ?? []), ...managedImages])
    : { images: [], absent: [], references: undefined };
  const manifest: Manifest = {
    clusterId: now.clusterId,
    dataKeys,
    ...(now.members && { members: now.members }),
    ...(now.records?.length ? { records: now.records } : {}),
    settings: Object.fromEntries(now.settings.map(({ key, value }) => [key, value])),
    ...(now.domain !== undefined && { domain: now.domain }),
    ...(now.replicatesByDefault !== undefined && { replicatesByDefault: now.replicatesByDefault }),
    tasks: tasks.map((task) => ({ ...task, image: references?.get(task.name) ?? task.image })),
    ...(keptData.length > 0 && { keptData }),
    ...(seeds.length > 0 && { seeds }),
    ...(jobInputs.length > 0 && { jobInputs }),
    images: options.images ? await withImagesOf(work, downStacksOf(now, tasks), images) : [],
  };
  return { manifest, absent };
}

function downStacksOf({ records = [] }: ExportView, tasks: readonly ExportedTask[]): Set<string> {
  const up = new Set(tasks.map(({ document }) => document.stack));
  return new Set(stacksIn(records).filter((stack) => !up.has(stack)));
}

async function exportTask(work: Work, task: TaskView): Promise<ExportedTask> {
  const { name, document, desired } = task;
  const data = await exportSlots(work, task);
  const seeds = await exportSeeds(work, name, task.seeds);
  const { image } = document as { readonly image?: string };
  return {
    name,
    document: document as ExportedTask['document'],
    image: image === undefined || image.includes('@') ? '' : normalizeImage(image),
    ...(task.pins && { pins: task.pins }),
    desired: desired as ExportedTask['desired'],
    data,
    ...(seeds.length > 0 && { seeds }),
  };
}

/** The data of a task that no backup covers. */
function unprotectedOf({ name, document, unprotectedPaths, unsavedHostPaths }: TaskView): Gap[] {
  const spec = document as Pick<TaskSpec, 'volumes' | 'group' | 'binds' | 'shares'>;
  const reasons = [
    ...(unprotectedPaths.length > 0 ? ['backup: off'] : []),
    // A peer of 0.8.0 backs up no host path, and lists none.
    ...(unsavedHostPaths ?? writtenHostPaths(spec)).map((path) => `host path ${path}`),
    ...writtenShares(spec).map((name) => `share ${name}`),
  ];
  return reasons.map((reason) => ({ task: name, dataAt: null, reason }));
}

function leftOutOf({ tasks, removed }: ExportView, unprotected: readonly Gap[], { task, stack }: Scope): string[] {
  const leftOut = unprotected.map((gap) => `${gap.task} (${gap.reason})`);
  for (const { name, document } of tasks) {
    const { group } = document as Pick<TaskSpec, 'group'>;
    if (group !== undefined && !tasks.some((one) => one.name === group))
      leftOut.push(`${name} (export its owner ${group})`);
  }
  if ((task ?? stack) !== undefined) return leftOut;
  const orphans = removed.filter((set) => !new RegExp(SEED_PATTERN).test(set.replace(/\.0$/, '')));
  return [...leftOut, ...orphans.map((set) => `${set} (its task was removed)`)];
}

/** For each task, the gap with the oldest data or with none. */
function worstOf(gaps: readonly Gap[]): Gap[] {
  const worstLast = gaps.toSorted((a, b) => (b.dataAt ?? -1) - (a.dataAt ?? -1));
  return [...new Map(worstLast.map((gap) => [gap.task, gap])).values()];
}
