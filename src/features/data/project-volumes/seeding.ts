import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { mkdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { sameValue } from '#core/state/stable.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { MountContext } from './context.ts';
import { type Choice, choiceRecords, conflictRecords, newestSeed, reportConflicts } from './core.ts';
import { copiedBinds, hasEdits, presentSeed } from './core/edits.ts';
import { commitDelivery, openVolume, REPLACED, STAGING, type VolumeState, withEditsChecked } from './delivery.ts';
import { isAdoptedSeed } from './document.ts';
import { directoryTree, looksDelivered, readManifest } from './manifest.ts';
import { type MergePlan, planMerge, planReplacement } from './merge.ts';
import { copyMetadata } from './metadata.ts';
import { isSameSeed } from './names.ts';
import { checksumsOf, mergeBase, SEED_PART, withPaths } from './seed-files.ts';
import { newestOf } from './stored-volumes.ts';

// Delivers project files into a replica's volumes, after its restore and before its start. Edits of read-only binds also come later.

/** The clock of file times lags the system's by less than this. */
const FILE_CLOCK_LAG_MS = 20;
/** A start waits no longer for its delivery to be recorded. */
const REPORT_TIMEOUT_MS = 2_000;
/** How long replaced files are kept, and for how many of the deliveries that needed no consent. */
const UNDO = { forMs: 30 * 24 * 3600_000, unchosen: 10 };
/** The next start checks this many of the paths that were edited in place. */
const EDITS_CHECKED = 1000;

interface Target {
  readonly project: string;
  readonly volume: string;
  readonly dir: string;
  readonly seed: string;
  readonly writable: boolean;
  /** The data is from a backup that someone restored, and this seed was merged before. */
  readonly isRestored: boolean;
  readonly isRunning: boolean;
}

/** Returns the volumes whose delivery is withheld. If the replica `isRunning`, only edited read-only binds are delivered. */
export async function seedVolumes(
  ctx: MountContext,
  replica: DesiredReplica,
  runtime: Runtime,
  signal: AbortSignal,
  isRunning = false,
): Promise<string[]> {
  const { taskId, spec } = replica;
  const copied = copiedBinds(spec);
  const volumes = spec.volumes.filter(
    ({ name, seed }) => seed !== undefined && (!isRunning || (copied.has(name) && hasEdits(ctx.peer.state(), seed))),
  );
  const withheld: string[] = [];
  const parts = await runtime.dataParts({ ...replica, spec: { ...spec, volumes } }, signal);
  for (const [volume, mounts] of Map.groupBy(volumes, ({ name }) => name)) {
    const seed = mounts[0]?.seed;
    const dir = parts.find(({ name }) => name === `volume/${volume}`)?.path;
    if (seed === undefined || dir === undefined) continue;
    // A test stack from an off-site snapshot has got the files that the cluster lacks from there.
    if (isInTestStack(spec) && newestOf(ctx, seed) === undefined && existsSync(join(dir, SEED_CONTENT))) continue;
    const known = conflictRecords.get(ctx.peer.state(), `${taskId}.${volume}`);
    const writable = mounts.some(({ readOnly }) => !readOnly);
    const isRestored = replica.base?.chosen === true && known?.seed === seed;
    // A test stack follows the choices and the merge base of the real volume.
    const real = spec.copyOf?.volumes?.[spec.volumes.findIndex(({ name }) => name === volume)] ?? volume;
    const project = spec.copyOf?.stack ?? spec.stack ?? '';
    const present = copied.has(volume) ? presentSeed(ctx.peer.state(), seed) : seed;
    const target = { project, volume: real, dir, seed: present, writable, isRestored, isRunning };
    const { last } = await seedVolume(ctx, target, signal);
    if (last?.withheld) withheld.push(volume);
    if (last === undefined || isInTestStack(spec)) continue;
    const lists = last.withheld ? [last.conflicts, last.deleted, last.overwritten] : [];
    const { count = last.withheld ? 1 : 0, paths = [] } = lists.find((list) => list.count > 0) ?? {};
    const isDetailed = writable || count > 0;
    const report = { taskId, volume, seed, count, paths, ...(isDetailed && { delivery: last }) };
    if (known === undefined ? count === 0 && !isDetailed : sameValue(known, report)) continue;
    if (count > 0) ctx.log.warn(report, 'project files were not delivered');
    const command = reportConflicts.create({ by: ctx.peer.self, at: ctx.clock.wall() }, report);
    await Promise.race([ctx.propose(command), delay(REPORT_TIMEOUT_MS, undefined, { ref: false })]);
  }
  return withheld;
}

async function seedVolume(ctx: MountContext, target: Target, signal: AbortSignal): Promise<VolumeState> {
  const { volume, dir, seed, writable, isRestored, isRunning } = target;
  const mount = directoryTree(join(dir, SEED_CONTENT), signal);
  let state = await openVolume(dir);
  if (!isRunning) state = await withEditsChecked(dir, state);
  // A choice may replace the mounted directory itself, so it waits for the next start.
  const record = isRunning ? undefined : choiceRecords.get(ctx.peer.state(), volume);
  const isNew = record?.id !== state.choiceId && (record?.seed === seed || record?.undoes !== undefined);
  if (isNew && record) state = { ...state, choiceId: record.id };
  const order = isNew && !(record?.isApplied && isRestored) ? record : undefined;
  const undone = state.replaced?.find(({ id }) => id === order?.undoes);
  if (order && undone) {
    const from = join(REPLACED, undone.id);
    const source = directoryTree(join(dir, from, SEED_CONTENT), signal);
    const plan = await planReplacement(mount, source, undone.paths, new Map(state.delivered));
    const replaced = state.replaced?.filter((one) => one !== undone || plan.summary.withheld) ?? [];
    state = await deliver(ctx, target, { ...state, replaced, unwrittenAt: 0 }, plan, {
      id: order.id,
      choice: 'use-cluster',
      from,
    });
  }
  const { id = randomBytes(6).toString('hex'), choice = 'merge' } = (order?.undoes ? undefined : order) ?? {};
  // A withheld delivery is tried again only on request, never because of a restart or a failover.
  if (isSameSeed(state.seed, seed) && id !== order?.id) return isNew ? await commitDelivery(dir, state) : state;
  const snapshot = newestOf(ctx, seed);
  if (snapshot === undefined)
    throw new TaskOrgError('not_found', `the project files ${seed} are not in the cluster`, {
      hint: 'run task-org compose up in the project directory',
    });
  const staging = join(dir, STAGING);
  await rm(staging, { recursive: true, force: true });
  await mkdir(staging);
  const stage = (root: ChunkId) => ctx.blobs.trees.restore(root, [{ name: SEED_PART, path: staging }], signal);
  const stageAll = () => ctx.blobs.get(snapshot, signal).then(() => stage(snapshot.root));
  const checksums = await checksumsOf(ctx, snapshot, signal);
  if (checksums === undefined) await stageAll();
  const [base, { unwrittenAt = 0 }] = [await mergeBase(ctx, target, state, signal), state];
  const plan = await planMerge({
    base,
    next: checksums ?? (await readManifest(directoryTree(join(staging, SEED_CONTENT), signal), seed)),
    quickMount: directoryTree(join(dir, SEED_CONTENT), signal, (path, { size, mtimeMs, ctimeMs }) =>
      ctimeMs < unwrittenAt && looksDelivered(base.get(path), size, mtimeMs) ? base.get(path)?.content : undefined,
    ),
    mount,
    // A machine's read-only copy may be outdated, so only the preview can judge deletions from it.
    choice: writable || choice === 'use-project' ? choice : 'delete-files',
    writable,
    keepsFiles: isRestored || state.last?.withheld === 'deletions',
    isAsRestored: writable && isRestored && order === undefined,
    isRollback: newestSeed(ctx.peer.state(), seed) !== seed,
    isPartial: isAdoptedSeed(seed),
  });
  const { incoming } = plan.moves;
  const paths = incoming.map((path) => join(SEED_PART, SEED_CONTENT, path));
  const isWhole = incoming.includes('');
  if (isRunning && isWhole && [base, checksums].some((files) => files?.get('')?.content.startsWith('file:') !== true))
    throw new TaskOrgError('refused', `${volume} can be replaced only by a restart`);
  if (checksums && paths.length > 0) await (isWhole ? stageAll() : withPaths(ctx, snapshot, paths, signal, stage));
  if (isAdoptedSeed(seed) && paths.length > 0) await copyMetadata(join(dir, SEED_CONTENT), join(staging, SEED_CONTENT));
  // A deletion that needed no consent has compared every file.
  const isCompared = writable && choice === 'merge' && !plan.summary.withheld && plan.summary.deleted.count > 0;
  if (isWhole || isCompared) state = { ...state, unwrittenAt: Date.now() - FILE_CLOCK_LAG_MS };
  state = await deliver(ctx, target, { ...state, seed }, plan, { id, choice, from: STAGING });
  await rm(staging, { recursive: true, force: true });
  return state;
}

async function deliver(
  { clock, mayExpire }: MountContext,
  { dir, writable, isRunning }: Target,
  state: VolumeState,
  { summary, moves, delivered }: MergePlan,
  { id, choice, from }: { readonly id: string; readonly choice: Choice; readonly from: string },
): Promise<VolumeState> {
  const paths = [...new Set([...moves.outgoing, ...moves.incoming])];
  const isKept = moves.outgoing.length > 0 && (writable || choice === 'use-project');
  const added = isKept ? [{ id, at: clock.wall(), isChosen: choice !== 'merge', paths }] : [];
  const replaced = [...added, ...(state.replaced ?? [])].filter(
    ({ at, isChosen }, i) =>
      (at > clock.wall() - UNDO.forMs || !mayExpire(UNDO.forMs)) && (isChosen || i < UNDO.unchosen),
  );
  const pending = { ...moves, from, to: join(REPLACED, id), ...(isRunning && { isInPlace: true }) };
  const edited = isRunning && { edited: [...new Set([...paths, ...(state.edited ?? [])])].slice(0, EDITS_CHECKED) };
  const last = { ...summary, id };
  return await commitDelivery(dir, {
    ...state,
    ...edited,
    delivered: [...delivered],
    conflicts: [],
    last,
    replaced,
    pending,
  });
}
