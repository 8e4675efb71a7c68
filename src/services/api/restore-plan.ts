import { lastStartUp, restoreDowntimeMs } from '#core/backup/recovery-estimate.ts';
import { diskShortage, roomAtNextMount, roomInNewVolume, type Shortage, shortageIn } from '#core/backup/restore-fit.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import type { TaskSlot } from '#core/state/types.ts';
import { backupOf, type ChunkId, type DataSetId, newestBackup } from '#model/backups.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { offsiteOnlyError } from '#model/offsite-only.ts';
import type { FreeSpace, RestoreCost, RestoreNeeds, RestoreQuestion, RestoreTarget } from '#model/restore-needs.ts';
import type { PathPlan } from '#model/snapshot-paths.ts';
import { isOffsiteOnly, keepsLayer } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ApiContext } from './context.ts';
import { isRunning, presentData, unreadBytesOf } from './present-data.ts';
import { isThere } from './task-data.ts';
import { named, nodeName } from './views.ts';

// Works out how a restore will be carried out and whether it fits, while its task still runs.

const SPACE_TIMEOUT_MS = 5_000;
/** After this, a plan goes by the last snapshot of the present data. */
const PLAN_WAIT_MS = 15_000;
/** How many machines are asked for their free space if the data could go to any. */
const MAX_ASKED = 16;

interface Way {
  /** The live machines that have the present data. The first is expected to start the task. */
  readonly machines: readonly NodeId[];
  readonly spaces: ReadonlyMap<NodeId, FreeSpace>;
  /** Why the restore cannot be made in place; otherwise empty. */
  readonly reason: string;
}

/** Leaves out a machine that does not answer. */
async function spacesOn(ctx: ApiContext, set: DataSetId, nodes: readonly NodeId[]): Promise<Map<NodeId, FreeSpace>> {
  const signal = AbortSignal.timeout(SPACE_TIMEOUT_MS);
  const asked = nodes.map(async (node) => [node, await ctx.data.freeSpace(set, node, signal)] as const);
  return new Map((await Promise.allSettled(asked)).flatMap((one) => (one.status === 'fulfilled' ? [one.value] : [])));
}

async function wayOf(ctx: ApiContext, set: DataSetId, owner: TaskSlot, backupError: string): Promise<Way> {
  const { task } = owner;
  const { volume, machines } = presentData(ctx, set, owner);
  const spaces = await spacesOn(ctx, set, machines);
  const mounted = spaces.get(machines[0] as NodeId)?.volume;
  const obstacles: [boolean, string][] = [
    [volume?.damage !== undefined, 'its replicated volume is damaged'],
    [machines.length === 0, 'no machine with its present data is up'],
    [backupError !== '', `its present data cannot be backed up: ${backupError}`],
    [keepsLayer(task.spec), "its backups include the container's layer"],
    [!!mounted && !roomAtNextMount(mounted, task.spec.replication?.sizeBytes), 'its size was lowered'],
  ];
  return { machines, spaces, reason: obstacles.find(([applies]) => applies)?.[1] ?? '' };
}

function measure(ctx: ApiContext, { set, root, holders = [] }: RestoreTarget, way: Way, mode: RestoreQuestion['mode']) {
  const question: RestoreQuestion = { set, root, holders: [...holders], mode: way.reason === '' ? mode : 'whole' };
  return ctx.data.measureRestore(question, way.machines[0] ?? ctx.self, AbortSignal.timeout(LIMITS.dataWorkMs));
}

/** Has a running replica's changes read and sent to the holders. Returns why that failed, if its last backup would fail too. */
async function storeChanges(
  ctx: ApiContext,
  set: DataSetId,
  { slot: { state } }: TaskSlot,
  waitMs: number,
): Promise<string> {
  const { peer } = ctx.driver;
  if (state.kind !== 'assigned' || !isThere(peer)(state.node)) return '';
  const signal = AbortSignal.timeout(waitMs);
  try {
    await unlessAborted(ctx.data.backUpAhead(set, state.node, signal), signal);
    return '';
  } catch (cause) {
    // A replica that is starting, or too busy for a pause, still gets its last backup.
    return signal.aborted || hasCode(cause, 'not_found', 'busy') ? '' : named(peer, toTaskOrgError(cause).message);
  }
}

/** What a restore of that backup, or of a known difference, would cost now. */
export async function restoreCost(
  ctx: ApiContext,
  set: DataSetId,
  change: ChunkId | Pick<RestoreNeeds, 'entries' | 'writeBytes'>,
): Promise<RestoreCost> {
  const state = ctx.driver.peer.state();
  const [owner, known] = [ownerOf(state, set), state.dataSets.get(set)];
  const { files = 0, sizeBytes = 0 } =
    (typeof change === 'string' ? backupOf(known, change) : newestBackup(known)) ?? {};
  if (owner === undefined)
    return { inPlace: false, reason: 'its task was removed', writeBytes: sizeBytes, downtimeMs: null };
  const storesChanges = typeof change === 'string' && !isOffsiteOnly(owner.task.spec);
  const backupError = storesChanges ? await storeChanges(ctx, set, owner, PLAN_WAIT_MS) : '';
  const way = await wayOf(ctx, set, owner, backupError);
  const { reason } = way;
  let needs = { entries: files, writeBytes: sizeBytes };
  if (reason === '')
    needs = typeof change === 'string' ? await measure(ctx, { set, root: change }, way, 'difference') : change;
  const { task, slot } = owner;
  const about = { files, isReplicated: !!task.spec.replication, startUp: lastStartUp(state, task, slot.slot) };
  const downtimeMs = isRunning(owner) ? restoreDowntimeMs(needs, about) : null;
  const unreadBytes = reason === '' && typeof change === 'string' ? unreadBytesOf(ctx, set, owner) : 0;
  const cost = { inPlace: reason === '', reason, writeBytes: needs.writeBytes, downtimeMs };
  return unreadBytes > 0 ? { ...cost, unreadBytes } : cost;
}

/** For a plan that changes one path of the newest backup. */
export function costOfPath(ctx: ApiContext, set: DataSetId, { counts, writeBytes }: PathPlan): Promise<RestoreCost> {
  const entries = counts.added + counts.changed + counts.removed;
  return restoreCost(ctx, set, { entries, writeBytes });
}

/** A plan counts on what can give way. A restore has it give way, and goes by the space that is then free. */
async function shortageOnDisks(
  ctx: ApiContext,
  set: DataSetId,
  spaces: ReadonlyMap<NodeId, FreeSpace>,
  needs: RestoreNeeds,
  { isInPlace, isPlan = false }: { readonly isInPlace: boolean; readonly isPlan?: boolean },
): Promise<Shortage | undefined> {
  const disks = new Map([...spaces].map(([node, { disk }]) => [node, disk]));
  const planned = new Map(
    [...spaces].map(([node, { disk, reclaimableBytes = 0 }]) => [
      node,
      { ...disk, bytes: disk.bytes + reclaimableBytes },
    ]),
  );
  if (isPlan) return diskShortage(planned, needs, isInPlace);
  // The machine that lacks most comes first if all need room, so that nothing gives way on the others in vain.
  const nodes = [...planned].sort(([, a], [, b]) => (a.bytes - b.bytes) * (isInPlace ? 1 : -1));
  for (const [node] of nodes) {
    if (diskShortage(disks, needs, isInPlace) === undefined) break;
    if (needs.growthBytes <= (disks.get(node)?.bytes ?? 0)) continue;
    const signal = AbortSignal.timeout(LIMITS.dataStallMs);
    const after = await ctx.data.makeRoom({ set, bytes: needs.growthBytes }, node, signal).catch(() => undefined);
    if (after !== undefined) disks.set(node, after.disk);
    if (isInPlace && needs.growthBytes > (after?.disk.bytes ?? 0)) break;
  }
  return diskShortage(disks, needs, isInPlace);
}

async function shortageOf(ctx: ApiContext, target: RestoreTarget, owner: TaskSlot, way: Way) {
  const { peer } = ctx.driver;
  const isInPlace = way.reason === '';
  const limit = owner.task.spec.replication?.sizeBytes;
  const needs = await measure(ctx, target, way, 'fetch');
  const others = [...peer.state().peers.keys()].filter(isThere(peer)).slice(0, MAX_ASKED);
  // Asked again, because the chunks of the difference take space too.
  const spaces = await spacesOn(ctx, target.set, isInPlace ? way.machines : others);
  const mounted = isInPlace ? spaces.get(way.machines[0] as NodeId)?.volume : undefined;
  const room = mounted && roomAtNextMount(mounted, limit);
  const inVolume = room
    ? shortageIn(room, needs)
    : limit && shortageIn(roomInNewVolume(limit), isInPlace ? await measure(ctx, target, way, 'whole') : needs);
  // A task that is down has nothing to lose, and a machine that is added later can take it.
  if (inVolume || (!isInPlace && !isRunning(owner))) return inVolume || undefined;
  return await shortageOnDisks(ctx, target.set, spaces, needs, { isInPlace });
}

function doesNotFit(
  ctx: ApiContext,
  set: DataSetId,
  { task }: TaskSlot,
  shortage: Shortage,
  reason: string,
): TaskOrgError {
  const { node, of, needed, free } = shortage;
  const { name, replication } = task.spec;
  const amount = (count: number): string => (of === 'bytes' ? formatBytes(count) : `${count} inodes`);
  const size = replication?.sizeBytes === undefined ? '' : `, whose size is ${formatBytes(replication.sizeBytes)},`;
  const where = node === undefined ? `its replicated volume${size}` : `the disk of ${nodeName(ctx.driver.peer, node)}`;
  const why = reason && ` (all of the data is written, because ${reason})`;
  const remedy =
    node === undefined
      ? `raise the limit with task-org volume convert ${name} --replication-size SIZE`
      : 'free space there';
  return new TaskOrgError(
    'refused',
    `nothing was changed: the new data of ${set} needs ${amount(needed)}${why}, and ${where} has room for ${amount(free)}`,
    { hint: `${remedy}, or delete files that ${name} does not need` },
  );
}

/**
 * Stores a running slot's changes, so that its last backup has little left to do while it is down. With a target, it then fetches the
 * difference to the slot's machine. Throws refused if the target does not fit or cannot be read. If the slot `isDown` for its
 * clients already, its changes are left to the last backup, because a second one would only add to the downtime.
 */
export async function prepareRestore(
  ctx: ApiContext,
  set: DataSetId,
  target: RestoreTarget | undefined,
  isDown = false,
): Promise<void> {
  const { peer } = ctx.driver;
  const owner = ownerOf(peer.state(), set);
  if (owner?.task.spec.backup === undefined) return;
  const backupError = isDown ? '' : await storeChanges(ctx, set, owner, LIMITS.dataWorkMs);
  if (backupError !== '' && isOffsiteOnly(owner.task.spec))
    throw offsiteOnlyError(owner.task.spec.name, `this needs a whole backup first, which failed: ${backupError}`);
  if (target === undefined) return;
  const way = await wayOf(ctx, set, owner, backupError);
  const shortage = await shortageOf(ctx, target, owner, way).catch((cause: unknown) => {
    const { code, message, hint } = toTaskOrgError(cause);
    // Any other failure of the check says nothing about the restore, which may be the only way to get the task back.
    if (!isRunning(owner) || (code !== 'not_found' && code !== 'disk_full'))
      return void ctx.log.warn({ set, error: message }, 'a restore goes ahead without a check of its space');
    throw new TaskOrgError(
      'refused',
      `nothing was changed: the new data of ${set} cannot be fetched: ${named(peer, message)}`,
      {
        cause,
        ...(hint && { hint }),
      },
    );
  });
  if (shortage !== undefined) throw doesNotFit(ctx, set, owner, shortage, way.reason);
}

/** The share of a replicated volume that stays free, for an application that goes on writing during the restore. */
const SPARE_SHARE = 0.02;

/** Throws refused unless entries can be added to the data of a running slot, in its volume and on every disk that has it. */
export async function expectRoomToAdd(
  ctx: ApiContext,
  set: DataSetId,
  bytes: number,
  entries: number,
  isPlan = false,
): Promise<void> {
  const owner = ownerOf(ctx.driver.peer.state(), set);
  if (owner === undefined) return;
  const { machines, spaces } = await wayOf(ctx, set, owner, '');
  const needs = { entries, writeBytes: bytes, growthBytes: bytes, addedInodes: entries };
  const volume = spaces.get(machines[0] as NodeId)?.volume;
  const room = volume && { ...volume, bytes: Math.max(0, volume.bytes - SPARE_SHARE * volume.sizeBytes) };
  const shortage =
    (room && shortageIn(room, needs)) ?? (await shortageOnDisks(ctx, set, spaces, needs, { isInPlace: true, isPlan }));
  if (shortage !== undefined) throw doesNotFit(ctx, set, owner, shortage, '');
}
