import { posix } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { isClosedToClients } from '#core/state/closed-stacks.ts';
import { groupOwner } from '#core/state/groups.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { isReproducible } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { FeatureContext } from '#features/context.ts';
import type { Folder, ServeRequest, ServerConfig } from '../model.ts';

// Finds the machine and the directory that have a live folder's files.

/** Returns the volume that holds a task's `path`, and the path's components inside that volume. Throws invalid_input. */
export function findVolume(spec: TaskSpec, path: string): { volume: string; names: string[] } {
  const refusal = (problem: string, hint: string) =>
    new TaskOrgError('invalid_input', `${spec.name}:${path} ${problem}`, { hint });
  const [mount] = spec.volumes.filter((one) => isWithin(path, one.path)).sort((a, b) => b.path.length - a.path.length);
  const paths = spec.volumes.map((one) => one.path).join(', ');
  if (mount === undefined || posix.resolve(path) !== path)
    throw refusal('is not in a volume', paths ? `name a directory at or below ${paths}` : 'give the task a volume');
  if (isReproducible(mount)) throw refusal('is a read-only copy of project files', 'mount it without :ro');
  if (spec.mode === 'global' || (spec.replicas > 1 && spec.group === undefined))
    throw refusal('has other files in each replica', 'use a task with one replica');
  const names = posix.join(mount.subPath ?? '', posix.relative(mount.path, path)).split('/');
  return { volume: mount.name, names: names.filter((name) => name !== '.' && name !== '') };
}

export interface Located {
  readonly node: NodeId;
  readonly request: ServeRequest;
  /** Throws once the folder has another source, or none. */
  expectCurrent(): void;
}

/** Runs on the folder's machine. Throws unless a machine that is alive can serve the folder. */
export async function locateSource(api: ApiContext, folder: Folder): Promise<Located> {
  const { node, replicaId } = locateReplica(api, folder);
  const expectCurrent = (): void => {
    const now = locateReplica(api, folder);
    if (now.node !== node || now.replicaId !== replicaId) throw new TaskOrgError('aborted', `${folder.task} has moved`);
  };
  return { node, request: { ...folder, replicaId }, expectCurrent };
}

function locateReplica(api: ApiContext, { task: name }: Folder): { node: NodeId; replicaId: string } {
  const { peer } = api.driver;
  const task = taskNamed(peer.state(), name);
  if (task === undefined) throw new TaskOrgError('not_found', `there is no task ${name}`);
  const { node, replicaId } = api.remote.expectReplica(task, 0);
  if (node !== peer.self && ['dead', 'left'].includes(peer.members().get(node)?.status ?? 'dead'))
    throw new TaskOrgError('unreachable', `the machine of ${name} does not answer`);
  return { node, replicaId };
}

export interface Source {
  readonly config: ServerConfig;
  /** No further request or reply may be passed on. */
  hasEnded(): boolean;
  /** Requests and replies must wait, because the replica is paused for a backup, or fenced. */
  isHeld(): boolean;
  /** Only while no service uses the volume. It must resolve before a change is made, and again before its reply. */
  readonly allowChange?: () => Promise<void>;
}

/** Runs on the machine that `locateSource` has named. The source is in use until `signal` aborts. */
export async function openSource(
  ctx: FeatureContext,
  withDataRoot: (replica: DesiredReplica) => DesiredReplica,
  { task: name, path, replicaId }: ServeRequest,
  signal: AbortSignal,
): Promise<Source> {
  const { peer } = ctx.driver;
  const task = taskNamed(peer.state(), name);
  const running = () =>
    peer.replicas().find((one) => one.taskId === task?.id && one.slot === 0 && one.state === 'running');
  const [replica, runtime] = [running(), task && ctx.runtime(task.spec.runtime)];
  const notRunning = new TaskOrgError('not_found', `${name} is not running`);
  if (task === undefined || replica === undefined || runtime === undefined) throw notRunning;
  if (isClosedToClients(peer.state(), task.spec)) throw new TaskOrgError('not_found', `${name} is being updated`);
  const { volume, names } = findVolume(taskAt(task, 0).spec, path);
  const { id, spec, specVersion } = groupOwner(peer.state(), task.spec) ?? taskAt(task, 0);
  const holder = withDataRoot({
    taskId: id,
    slot: 0,
    generation: replica.generation,
    specVersion,
    spec,
    exclusive: true,
  });
  const parts = await ctx.runtime(spec.runtime)?.dataParts(holder, signal);
  const directory = parts?.find((part) => part.name === `volume/${volume}`)?.path;
  if (directory === undefined) throw new TaskOrgError('not_found', `${spec.name} has no volume ${volume}`);
  const container = await runtime.access?.(replicaId, signal);
  const user = await container?.user(signal);
  const pauses = pausesOf(runtime);
  return {
    config: { volume: directory, names, user: user?.uid === 0 ? undefined : user },
    hasEnded: () => signal.aborted || running()?.handle !== replica.handle || running()?.restarts !== replica.restarts,
    isHeld: () => pauses.isPaused(replicaId) || container?.isHalted() === true,
  };
}
