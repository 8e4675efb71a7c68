import { partDirectory } from '#adapters/data-dir/data-root.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { whyNotRunnable } from '#core/state/adoptions.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { isClosedToClients } from '#core/state/closed-stacks.ts';
import { activeVolume, hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { restingMember } from '#core/state/resting-volumes.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import { dataSetOf, newestBackup } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ReplicaFact, ReplicaState } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { isAddedOwner } from '#model/task-mounts.ts';
import { taskAt } from '#model/task-update.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { FeatureContext } from '#features/context.ts';
import type { BackupService } from '#features/data/backup/service.ts';
import { restingVolume, whyNoEdits } from '#features/data/replication/core.ts';
import type { ReplicationService } from '#features/data/replication/service.ts';
import type { Folder, Place, ServeRequest, ServerConfig } from '../model.ts';
import { findPlace, hasLeft, holderFor, type StackLookups } from './place.ts';

// Finds the machine and the directory that have a live folder's files.

export interface SourceDeps extends StackLookups {
  withDataRoot(replica: DesiredReplica): DesiredReplica;
  readonly openAtRest: ReplicationService['openAtRest'];
  readonly openStoredFiles: BackupService['openStoredFiles'];
}

export interface Located {
  readonly node: NodeId;
  readonly request: ServeRequest;
  /** Throws once that machine is lost, or the folder has to be located again. */
  expectCurrent(): void;
}

export const isReachable =
  ({ driver: { peer } }: ApiContext) =>
  (node: NodeId): boolean =>
    node === peer.self || !['dead', 'left'].includes(peer.members().get(node)?.status ?? 'dead');

/** The machine that the holder of a place runs on, or is about to. */
export function runningOn(api: ApiContext, { holder }: Place): NodeId | undefined {
  const task = taskNamed(api.driver.peer.state(), holder);
  if (task === undefined || !isActive(task)) return undefined;
  try {
    return api.remote.expectReplica(task, 0).node;
  } catch {
    const slotState = task.slots[0]?.state;
    return slotState?.kind === 'assigned' ? slotState.node : undefined;
  }
}

/** The machine with the best copy of data whose task has no machine. Any machine can read a backup. */
function machineAtRest(api: ApiContext, holder: string): NodeId {
  const state = api.driver.peer.state();
  const set = dataSetOf(holder, 0);
  const volume = restingVolume(state, set);
  if (volume !== undefined) return restingMember(volume, isReachable(api)) ?? api.self;
  const task = taskNamed(state, holder);
  const last = (task?.slots[0] && lastHolder(task, task.slots[0])) ?? newestBackup(state.dataSets.get(set))?.source;
  const isBackedUp = task === undefined || task.spec.backup !== undefined;
  if (last === undefined || activeVolume(state, set) !== undefined) return api.self;
  return isBackedUp && !isReachable(api)(last) ? api.self : last;
}

/** Runs on the folder's machine. Throws unless a machine that is alive can serve the folder, and `DataGone` if none ever will. */
export async function locateSource(api: ApiContext, deps: SourceDeps, folder: Folder): Promise<Located> {
  const place = await findPlace(api, deps, folder);
  const runner = runningOn(api, place);
  const node = runner ?? machineAtRest(api, place.holder);
  function expectCurrent(): void {
    if (!isReachable(api)(node)) throw new TaskOrgError('unreachable', `the machine of ${folder.task} does not answer`);
    if (runningOn(api, place) !== runner || hasLeft(api.driver.peer.state(), folder, place))
      throw new TaskOrgError('aborted', `${folder.task} has started, stopped or moved`);
  }
  expectCurrent();
  return { node, request: { ...folder, place }, expectCurrent };
}

export interface Source {
  readonly config: ServerConfig;
  /** A service uses the volume. The source ends when that changes. */
  readonly isRunning: boolean;
  /** No further request or reply may be passed on. */
  hasEnded(): boolean;
  /** Requests and replies must wait, because the replica is paused for a backup, or this machine may have been cut off. */
  isHeld(): boolean;
  /** Set if no replica holds the volume. It must resolve before each change, and again before the change is acknowledged. */
  readonly allowChange?: () => Promise<void>;
}

/** What the functions below need to open one source. */
interface Opening {
  readonly ctx: FeatureContext;
  readonly deps: SourceDeps;
  readonly request: ServeRequest;
  readonly place: Place;
  readonly signal: AbortSignal;
}

/** In the other states a replica has no process. */
const BUSY_STATES: readonly ReplicaState[] = ['preparing', 'starting', 'running', 'stopping'];

const notRunning = (name: string): TaskOrgError =>
  new TaskOrgError('busy', `${name} is not running`, { retryable: true });

const replicaOf = ({ driver }: FeatureContext, task: TaskRecord | undefined): ReplicaFact | undefined =>
  driver.peer.replicas().find((one) => one.taskId === task?.id && one.slot === 0 && BUSY_STATES.includes(one.state));

function configOf({ place }: Opening, directory: string): ServerConfig {
  const names = place.subPath.split('/').filter((name) => name !== '.' && name !== '');
  if (names.includes('..')) throw new TaskOrgError('invalid_input', `${place.subPath} leads out of its volume`);
  return { volume: directory, names };
}

/** The volume's directory on this machine, where the holder's replica has or had it. */
async function directoryOf({ ctx, deps, place, signal }: Opening, holder: TaskRecord): Promise<string> {
  const { id: taskId, spec, specVersion } = taskAt(holder, 0);
  const generation = holder.slots[0]?.generation;
  const replica = generation && deps.withDataRoot({ taskId, slot: 0, generation, specVersion, spec, exclusive: true });
  const parts = replica && (await ctx.runtime(spec.runtime)?.dataParts(replica, signal));
  const directory = parts?.find((part) => part.name === `volume/${place.volume}`)?.path;
  if (directory === undefined) throw new TaskOrgError('not_found', `${spec.name} has no volume ${place.volume}`);
  return directory;
}

/** Whether a replica of a service that mounts the volume has a process here, or is about to. */
function isUsedByService({ ctx, place }: Opening): boolean {
  const { peer } = ctx.driver;
  return peer.replicas().some(({ taskId, state }) => {
    const spec = BUSY_STATES.includes(state) ? peer.state().tasks.get(taskId)?.spec : undefined;
    return spec && !spec.volumesOnly && !isAddedOwner(spec) && holderFor(spec, place.volume) === place.holder;
  });
}

/** The source lasts as long as the running `replica` of `task`, and follows its pauses. */
async function openBeside(
  opening: Opening,
  holder: TaskRecord,
  task: TaskRecord,
  replica: ReplicaFact,
): Promise<Source> {
  const { ctx, signal } = opening;
  const { name } = task.spec;
  const runtime = ctx.runtime(task.spec.runtime);
  if (runtime === undefined) throw notRunning(name);
  if (isClosedToClients(ctx.driver.peer.state(), task.spec)) throw new TaskOrgError('busy', `${name} is being updated`);
  const isRunning = isUsedByService(opening);
  const config = configOf(opening, await directoryOf(opening, holder));
  const replicaId = formatReplicaId({ ...replica, specVersion: replica.specVersion ?? 1 });
  const container = await runtime.access?.(replicaId, signal);
  const user = await container?.user(signal);
  const pauses = pausesOf(runtime);
  function hasEnded(): boolean {
    const { state, handle, restarts } = replicaOf(ctx, task) ?? {};
    const isSameRun = state === 'running' && handle === replica.handle && restarts === replica.restarts;
    return signal.aborted || !isSameRun || isUsedByService(opening) !== isRunning;
  }
  return {
    config: { ...config, user: user?.uid === 0 ? undefined : user },
    isRunning,
    hasEnded,
    isHeld: () => pauses.isPaused(replicaId) || container?.isHalted() === true,
  };
}

/** Undefined if this machine has no replicated volume that it can bring up to date. */
async function openReplicated(opening: Opening): Promise<Source | undefined> {
  const { ctx, deps, request, place, signal } = opening;
  const { peer } = ctx.driver;
  const set = dataSetOf(place.holder, 0);
  if (restingVolume(peer.state(), set)?.inSync.includes(peer.self) !== true) return undefined;
  try {
    const { root, hasEnded, allowChange } = await deps.openAtRest(set, request.stack, signal);
    const config = configOf(opening, partDirectory(root, set, `volume/${place.volume}`));
    return { config, isRunning: false, hasEnded, isHeld: () => peer.leader() === null, allowChange };
  } catch (error) {
    const { code, retryable } = toTaskOrgError(error);
    if (code === 'refused' && !retryable && activeVolume(peer.state(), set) === undefined) return undefined;
    // The other refusals are those of a command that came too late.
    throw code === 'refused' ? notRunning(place.holder) : error;
  }
}

/** Data that is backed up is read-only, because a start on another machine would lack a write that only this one has. */
async function openUnreplicated(opening: Opening, holder: TaskRecord | undefined): Promise<Source> {
  const { ctx, deps, request, place, signal } = opening;
  const { peer } = ctx.driver;
  const set = dataSetOf(place.holder, 0);
  function isAtRest(): boolean {
    const task = taskNamed(peer.state(), place.holder);
    const isBetweenRuns = peer.replicas().some(({ taskId, state }) => taskId === task?.id && state === 'backoff');
    if (replicaOf(ctx, task ?? holder) || whyNoEdits(peer.state(), set, request.stack)) return false;
    return !signal.aborted && (!isActive(task) || isBetweenRuns);
  }
  if (!isAtRest()) throw notRunning(place.holder);
  if (hasUnsavedWrites(peer.state(), set))
    throw new TaskOrgError('unreachable', `${place.holder} is not running, and no copy of its volume can be mounted`);
  const resting = { isRunning: false, isHeld: () => false };
  if (holder !== undefined && holder.spec.backup === undefined) {
    if (holder.slots[0] === undefined || lastHolder(holder, holder.slots[0]) !== peer.self)
      throw notRunning(place.holder);
    return { ...resting, config: configOf(opening, await directoryOf(opening, holder)), hasEnded: () => !isAtRest() };
  }
  const { directory, isOutdated } = await deps.openStoredFiles(set, `volume/${place.volume}`, signal);
  const config = { ...configOf(opening, directory), isReadOnly: true };
  return { ...resting, config, hasEnded: () => !isAtRest() || isOutdated() };
}

/** Runs on the machine that `locateSource` has named. The source is in use until `signal` aborts. */
export async function openSource(
  ctx: FeatureContext,
  deps: SourceDeps,
  request: ServeRequest,
  signal: AbortSignal,
): Promise<Source> {
  const state = ctx.driver.peer.state();
  const user = taskNamed(state, request.task);
  const { place } = request;
  const opening = { ctx, deps, request, place, signal };
  const holder = taskNamed(state, place.holder);
  for (const task of [user, holder]) {
    const replica = replicaOf(ctx, task);
    if (holder && task && replica?.state === 'running' && holderFor(task.spec, place.volume) === place.holder)
      return await openBeside(opening, holder, task, replica);
  }
  const obstacle = whyNotRunnable(state, request.stack);
  if (obstacle !== undefined) throw new TaskOrgError('refused', obstacle);
  return (await openReplicated(opening)) ?? (await openUnreplicated(opening, holder));
}
