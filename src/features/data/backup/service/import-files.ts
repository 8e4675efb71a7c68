import { withStallTimeout } from '#adapters/worker/stall-timeout.ts';
import { DEFAULT_COPIES } from '#core/backup/recovery-estimate.ts';
import { type BackupRecord, type ChunkId, LAYER_PARTS, newestBackup, type TakenBackup } from '#model/backups.ts';
import { partOf } from '#model/data-paths.ts';
import { expectWholeDatabases } from '#model/databases.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { volumesOf } from '#model/image-volumes.ts';
import type { TaskRecord } from '#model/records.ts';
import { holdsSharedVolumes } from '#model/shared-volumes.ts';
import type { PathPlan } from '#model/snapshot-paths.ts';
import { isOffsiteOnly, keepsLayer } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { isThere } from '#services/api/task-data.ts';
import type { SlotData } from '#services/api/views-data.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { DatabasePlan } from '#storage/paths/databases.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import type { Content } from '#storage/transfer/chunk-exchange.ts';

// The one way to change paths in a slot's data. Its cost follows the change. storage/paths/README.md has the steps.

/** The longest time without progress on the new index, during which the tasks are stopped. */
const STAGE_STALL_MS = 10 * 60_000;

export interface WriterContext extends ApiContext {
  readonly blobs: AgentBlobs;
}

type Slot = Pick<SlotData, 'id' | 'task'>;

export interface PathChange {
  /** A snapshot on this machine that has only the path and the folders above it. */
  readonly root: ChunkId;
  /** Printable, and begins with its part. */
  readonly path: string;
  /** Whether a folder loses the entries that the snapshot lacks. */
  readonly deletes?: boolean | undefined;
  /** The files of databases that are restored whole. */
  readonly exact?: readonly string[] | undefined;
  /** With this, the change is refused if it takes only a part of a database. It says how to take all of it. */
  readonly ifPartial?: string | undefined;
}

/** `isAddition`: every present file is unchanged. */
export type Grafted = TakenBackup & { readonly plan: PathPlan; readonly isAddition: boolean };

export const newestIn = ({ driver }: ApiContext, { id }: Slot): BackupRecord | undefined =>
  newestBackup(driver.peer.state().dataSets.get(id));

/** The parts of the newest backup and those that the task declares, without saved process memory. One of them must hold `path`. */
export async function partsIn(ctx: WriterContext, slot: Slot, signal: AbortSignal, path?: string): Promise<string[]> {
  const [{ paths }, { task }] = [ctx.blobs, slot];
  const stored = await paths.call('parts', [paths.of(newestIn(ctx, slot))], { path: '' }, signal);
  const declared = task && [
    ...(task.spec.runtime === 'process' && !holdsSharedVolumes(task.spec) ? ['work'] : []),
    ...volumesOf(task).map(({ name }) => `volume/${name}`),
    ...(keepsLayer(task.spec) ? LAYER_PARTS : []),
  ];
  const parts = [...new Set([...stored, ...(declared ?? [])])].filter((name) => name !== 'memory');
  if (path === undefined || parts.includes(partOf(path))) return parts;
  throw new TaskOrgError('invalid_input', `${path} is in no part of the data`, { hint: `parts: ${parts.join(', ')}` });
}

/** What the path of `source` would change in the newest backup. Throws if it cannot be put there. */
export async function planOnNewest(
  ctx: WriterContext,
  slot: Slot,
  source: SnapshotSource,
  query: Omit<PathChange, 'root'>,
  signal: AbortSignal,
): Promise<DatabasePlan> {
  const { paths } = ctx.blobs;
  if (!(await partsIn(ctx, slot, signal)).includes(partOf(query.path)))
    throw new TaskOrgError('refused', `nothing was changed: the task no longer has ${partOf(query.path)}`, {
      hint: 'download the files instead',
    });
  return await paths.call('plan', [paths.of(newestIn(ctx, slot)), source], query, signal);
}

/**
 * Merges the changes, whose paths must not overlap, into the slot's newest backup, and sends the result to that backup's holders.
 * It records nothing. So call it while the tasks run, which sends the content, and again after their final backup.
 */
export async function graftOntoNewest(
  ctx: WriterContext,
  slot: Slot,
  changes: readonly PathChange[],
  signal?: AbortSignal,
): Promise<Grafted> {
  if (signal === undefined)
    return await withStallTimeout(STAGE_STALL_MS, [], (s) => graftOntoNewest(ctx, slot, changes, s));
  const { paths } = ctx.blobs;
  const present = newestIn(ctx, slot);
  const plan: PathPlan = { counts: { added: 0, changed: 0, removed: 0 }, items: [], writeBytes: 0, warnings: [] };
  const contents: Content[] = [];
  let result: Pick<BackupRecord, 'root' | 'files' | 'sizeBytes' | 'holders'> | undefined = present;
  for (const { root, ifPartial, ...query } of changes) {
    const both = [paths.of(result), paths.of({ root, holders: [] })];
    const { counts, items, writeBytes, warnings, databases } = await paths.call('plan', both, query, signal);
    if (ifPartial !== undefined) expectWholeDatabases(databases, ifPartial);
    for (const change of ['added', 'changed', 'removed'] as const) plan.counts[change] += counts[change];
    plan.writeBytes += writeBytes;
    plan.items.push(...items);
    plan.warnings.push(...warnings);
    const { chunks, ...grafted } = await paths.call('graft', both, query, signal);
    contents.push(root, chunks);
    result = { ...grafted, holders: present?.holders ?? [] };
  }
  if (result === undefined) throw new TaskOrgError('not_found', `${slot.id} has no backup`);
  const { root, files, sizeBytes } = result;
  const holders = await (present
    ? sendToHolders(ctx, present, contents, signal)
    : storeCopies(ctx, slot, root, signal));
  const isAddition = plan.counts.changed + plan.counts.removed === 0;
  return { root, files, sizeBytes, holders, newBytes: 0, ...originAfter(ctx, present), plan, isAddition };
}

/** For a snapshot that is complete on this machine. */
export function storeCopies(ctx: WriterContext, slot: Slot, root: ChunkId, signal: AbortSignal): Promise<NodeId[]> {
  const copies = isOffsiteOnly(slot.task?.spec) ? 0 : (slot.task?.spec.backup?.copies ?? DEFAULT_COPIES);
  return ctx.blobs.keepCopies(root, { key: slot.id, copies, previous: newestIn(ctx, slot)?.holders }, signal);
}

export const originAfter = (ctx: ApiContext, before: BackupRecord | undefined) => ({
  ...{ at: ctx.clock.wall(), source: ctx.self, sequence: 1 },
  ...{ generation: before?.generation ?? { epoch: 0, g: 0 }, parent: before?.root ?? null },
});

/** The new backup consists of the present one's chunks and these, so it is complete on each of its holders that accepts them. */
async function sendToHolders(
  ctx: WriterContext,
  { holders }: BackupRecord,
  contents: readonly Content[],
  signal: AbortSignal,
): Promise<NodeId[]> {
  let reason = 'none is up';
  const send = async (holder: NodeId): Promise<NodeId[]> => {
    try {
      for (const content of holder === ctx.self ? [] : contents) await ctx.blobs.push(content, holder, signal);
      return [holder];
    } catch (error) {
      reason = toTaskOrgError(error).message;
      return [];
    }
  };
  const reached = (await Promise.all(holders.filter(isThere(ctx.driver.peer)).map(send))).flat();
  if (reached.length > 0) return reached;
  throw new TaskOrgError(
    'refused',
    `nothing was changed: no machine with the present backup took the files: ${reason}`,
  );
}

/** Throws refused for a task without backups. */
export function expectBackups({ spec: { name, backup } }: TaskRecord): void {
  if (backup !== undefined) return;
  throw new TaskOrgError('refused', `the data of ${name} is not backed up, so nothing can be imported into it`, {
    hint: `task-org backup policy ${name} --every 10s`,
  });
}
