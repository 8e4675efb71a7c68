import type { ApiClient } from '#client/api-client.ts';
import { type ChunkId, chunkId } from '#model/backups.ts';
import { wallMs } from '#model/ids.ts';
import type { ChunkCopier } from './copy-chunks.ts';
import type { ExportedData, ExportedTask, Manifest } from './manifest.ts';
import type { ExportView, SlotData } from './view.ts';

// Exports volumes, project files and the inputs of schedules. Where the cluster cannot supply one, the last export's is used.

/** How many backups of a slot to try, if each expires while it is being copied. */
const ATTEMPTS = 5;

/** A task, or `schedule/NAME`, whose data is older than the export, or incomplete. */
export interface Gap {
  readonly task: string;
  /** Null if some of what it needs is in no export at all. */
  readonly dataAt: number | null;
  readonly reason: string;
}

export interface Work {
  readonly client: ApiClient;
  readonly signal: AbortSignal | undefined;
  readonly copier: ChunkCopier;
  readonly last: Manifest | undefined;
  /** By data set: why no new backup could be taken. */
  readonly failedBackups: ReadonlyMap<string, string>;
  readonly problems: string[];
  readonly gaps: Gap[];
  /** Data sets whose streamed snapshot may have arrived in part. */
  readonly unfinished: string[];
  /** `root` is the snapshot that is copied next. */
  step(text: string, root?: ChunkId): void;
  /** Announces a root that was not known at the start. */
  addRoot(root: ChunkId, holders: readonly string[]): Promise<void>;
}

export const olderData = (last: Manifest | undefined, task: string, slot: number): ExportedData | undefined =>
  [last?.tasks, last?.keptData]
    .flatMap((all) => all?.find(({ name }) => name === task)?.data ?? [])
    .find((one) => one.slot === slot);

/** `id` is the task's, if the slots belong to one. */
export async function exportSlots(
  work: Work,
  { id, name, data }: { readonly id?: string; readonly name: string; readonly data: readonly SlotData[] },
): Promise<ExportedData[]> {
  const all: ExportedData[] = [];
  for (const one of data) {
    const set = `${name}.${one.slot}`;
    const older = olderData(work.last, name, one.slot);
    let reason = one.isBehind ? 'its replicated volume has newer data' : work.failedBackups.get(set);
    if (one.liveOn !== undefined) {
      work.step(set);
      const taken = await work.copier.live(set, one.liveOn, older?.root);
      if (!('reason' in taken)) {
        all.push({ ...taken, slot: one.slot, at: wallMs(taken.at) });
        continue;
      }
      reason = taken.reason;
    } else if (one.isOffsiteOnly && one.isBehind) reason = 'it does not run, and is backed up only while it does';
    if (one.isOffsiteOnly && reason !== undefined && (one.runs || older === undefined)) work.unfinished.push(set);
    // With `history: offsite`, the last export is newer than any backup that the cluster still has.
    if (reason !== undefined && (older ? older.at > (one.backup?.at ?? 0) : one.isOffsiteOnly && !one.backup)) {
      all.push(...[(await keepOlder(work, name, one.slot, reason)) ?? []].flat());
      continue;
    }
    const exported = await exportSlot(work, id, name, one);
    if (exported !== undefined) all.push(exported);
    if (reason === undefined) continue;
    work.problems.push(`${set}: as of its last backup: ${reason}`);
    work.gaps.push({ task: name, dataAt: exported?.at ?? null, reason });
  }
  return all;
}

async function exportSlot(work: Work, id: string | undefined, name: string, { slot, backup }: SlotData) {
  const set = `${name}.${slot}`;
  let wanted = backup;
  for (let attempt = 1; wanted !== null; attempt++) {
    const { at, files, sizeBytes, holders } = wanted;
    const root = chunkId(wanted.root);
    if (attempt > 1) await work.addRoot(root, holders);
    work.step(set, root);
    const unavailable = await work.copier.snapshot(root, holders);
    if (unavailable === undefined) return { slot, root, at: wallMs(at), files, sizeBytes };
    // A newer backup may have replaced this one, and its chunks may have been collected.
    const now = id === undefined ? undefined : await work.client.get<ExportView>(`/v1/export?task=${id}`, work.signal);
    wanted = now?.tasks[0]?.data.find((one) => one.slot === slot)?.backup ?? null;
    if (wanted !== null && wanted.root !== root && attempt < ATTEMPTS) continue;
    return await keepOlder(work, name, slot, unavailable.reason);
  }
  return undefined;
}

async function keepOlder(work: Work, name: string, slot: number, reason: string): Promise<ExportedData | undefined> {
  const older = olderData(work.last, name, slot);
  const instead = older === undefined ? 'without its data' : `as of ${new Date(older.at).toISOString()}`;
  // Damaged data stays in the manifest, so that a restore refuses the task instead of starting it empty.
  const isDamaged = older !== undefined && !(await work.copier.has(older.root));
  work.problems.push(`${name}.${slot}: ${instead}${isDamaged ? ', and damaged in this export' : ''}: ${reason}`);
  work.gaps.push({ task: name, dataAt: isDamaged ? null : (older?.at ?? null), reason });
  return older;
}

/** A seed is named after its content, so the last export's is as good as the cluster's. */
export async function exportSeeds(work: Work, owner: string, wanted: ExportView['seeds'] = []) {
  const { copier, last } = work;
  const seeds: NonNullable<ExportedTask['seeds']> = [];
  for (const { name, root: text, holders } of wanted) {
    const root = text === null ? undefined : chunkId(text);
    work.step(`project files of ${owner}`, root);
    const unavailable = root ? await copier.snapshot(root, holders) : { reason: `${name} is not in the cluster` };
    const older = last && [last, ...last.tasks].flatMap((one) => one.seeds ?? []).find((seed) => seed.name === name);
    if (unavailable === undefined) seeds.push({ name, root: root as ChunkId });
    else if (older !== undefined && (await copier.has(older.root))) seeds.push(older);
    else {
      work.problems.push(`${owner}: without its project files: ${unavailable.reason}`);
      work.gaps.push({ task: owner, dataAt: null, ...unavailable });
    }
  }
  return seeds;
}

/** A restore stores a schedule's inputs under the new cluster's key, which gives them another root. */
export async function exportJobInputs(work: Work, wanted: ExportView['jobInputs'] = []) {
  const inputs: NonNullable<Manifest['jobInputs']> = [];
  for (const { name, root: text, holders } of wanted) {
    const root = chunkId(text);
    work.step(`inputs of schedule ${name}`, root);
    const unavailable = await work.copier.snapshot(root, holders);
    if (unavailable === undefined) inputs.push({ name, root });
    else {
      work.problems.push(`schedule ${name}: without its inputs: ${unavailable.reason}`);
      work.gaps.push({ task: `schedule/${name}`, dataAt: null, ...unavailable });
    }
  }
  return inputs;
}
