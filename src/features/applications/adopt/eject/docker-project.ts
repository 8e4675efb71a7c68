import type Docker from 'dockerode';
import { EJECTING_SUFFIX, renameIfFree } from '#adapters/docker/container-naming.ts';
import { isKeptStopped } from '#adapters/docker/stopped-containers.ts';
import { listenError } from '#adapters/host/listen-error.ts';
import { runProgram, tryProgram } from '#adapters/process/run-program.ts';
import { isTunnelImage } from '#core/state/exposure.ts';
import { pollUntil } from '#driver/retry.ts';
import { hasErrno, TaskOrgError } from '#model/errors.ts';
import { isLanDriver } from '#features/network/service-network/model.ts';
import { COMPOSE, engine, engineApi, isOurs } from '../docker/containers.ts';
import { isRunning, isServiceOf, listContainers, nameOf, projectOf, usesNetworkOf } from '../docker/inventory.ts';
import { closePorts, publishedPorts } from './closed-ports.ts';
import type { EjectMove } from './schemas.ts';

// Docker's side of an eject: the project's containers, and Docker Compose.

/** The cluster closes its ports a moment after the commit. */
const PORT_WAIT_MS = 15_000;
const REMOVAL_WAIT_MS = 60_000;
/** A container that cannot use its data or settings usually exits within this time. */
const STEADY_MS = 2000;
/** Services often exit and restart while their database starts. */
const RESTARTS_MS = 30_000;
/** Compose may pull an image, or wait for a dependency to become healthy. */
const COMPOSE_MS = 900_000;
const MAX_OUTPUT_BYTES = 16 * 1024 * 1024;

type Container = Docker.ContainerInspectInfo;

/** Runs Docker Compose. If Compose fails, the error quotes the last line of its error output. */
export async function runCompose(
  { command, cwd, env }: EjectMove['compose'],
  args: readonly string[],
  signal?: AbortSignal,
) {
  const limits = { maxOutputBytes: MAX_OUTPUT_BYTES, timeoutMs: COMPOSE_MS, killSignal: 'SIGKILL' } as const;
  // Compose asks before it deletes a volume whose options have changed. Without input, it keeps the volume.
  const { stderr, failure } = await tryProgram([...command, ...args], { cwd, env, signal, ...limits });
  if (failure === undefined) return;
  signal?.throwIfAborted();
  const last = stderr.trim().split('\n').at(-1) || failure.error.message;
  const what = failure.kind === 'timeout' ? `has not ended in ${COMPOSE_MS / 60_000} minutes` : 'failed';
  throw new TaskOrgError('refused', `docker compose ${args[0]} ${what}: ${last}`, { cause: failure.error });
}

export async function findCompose(): Promise<string[]> {
  for (const command of [['docker', 'compose'], ['docker-compose']]) {
    const stdout = await runProgram([...command, 'version', '--short']).catch(() => '');
    if (stdout !== '' && !stdout.startsWith('1.')) return command;
  }
  throw new TaskOrgError('refused', 'this machine has no Docker Compose 2 or later', {
    hint: 'install it, as docker compose or docker-compose; nothing was changed',
  });
}

export const containersOf = async (stack: string, services: readonly string[]): Promise<Docker.ContainerInfo[]> =>
  (await listContainers()).filter(
    (one) => isServiceOf(stack, one) && services.includes(one.Labels[`${COMPOSE}service`] ?? ''),
  );

export const inspectContainers = async (stack: string, { services }: EjectMove): Promise<Container[]> =>
  await Promise.all((await containersOf(stack, services)).map(({ Id }) => engine().getContainer(Id).inspect()));

const replicasOf = async (stack: string): Promise<Docker.ContainerInfo[]> =>
  (await listContainers()).filter((one) => isOurs(one) && projectOf(one) === stack && !isKeptStopped(one));

/** Compose needs the names of the cluster's containers, which still run. */
export async function releaseNames(stack: string): Promise<void> {
  for (const name of (await replicasOf(stack)).map(nameOf))
    if (!name.startsWith('taskorg-')) await renameIfFree(engineApi(), name, `${name}${EJECTING_SUFFIX}`);
}

export async function restoreNames(stack: string): Promise<void> {
  for (const name of (await replicasOf(stack)).map(nameOf))
    if (name.endsWith(EJECTING_SUFFIX)) await renameIfFree(engineApi(), name, name.slice(0, -EJECTING_SUFFIX.length));
}

export const hasStarted = ({ State }: Container): boolean => Date.parse(State.StartedAt) > 0;

export const lanNetworks = async (): Promise<string[]> =>
  (await engine().listNetworks()).flatMap(({ Name, Driver }) => (isLanDriver(Driver) ? Name : []));

export interface Surroundings {
  readonly arePortsClosed: boolean;
  readonly lan: readonly string[];
  /** All containers of this machine. */
  readonly all: readonly Docker.ContainerInfo[];
}

/** Whether a client outside the project may have reached the container. */
export function wasExposed(stack: string, container: Container, { arePortsClosed, lan, all }: Surroundings): boolean {
  if (!hasStarted(container)) return false;
  const outsiders = all.filter((one) => !isOurs(one) && projectOf(one) !== stack);
  const isShared = (network: string): boolean =>
    lan.includes(network) ||
    !network.startsWith(`${stack}_`) ||
    outsiders.some((one) => isRunning(one) && network in (one.NetworkSettings?.Networks ?? {}));
  const sharesNamespace = (other: Docker.ContainerInfo): boolean =>
    usesNetworkOf(other, container.Id) ||
    [other.Id, nameOf(other)].some((name) => container.HostConfig.NetworkMode === `container:${name}`);
  return (
    isTunnelImage(container.Config.Image) ||
    (publishedPorts(container).length > 0 && !arePortsClosed) ||
    Object.keys(container.NetworkSettings.Networks).some((name) => name !== 'none' && isShared(name)) ||
    outsiders.some(sharesNamespace)
  );
}

const isFree = async (port: number, host: string | undefined): Promise<boolean> =>
  !hasErrno(await listenError(host || '0.0.0.0', port), 'EADDRINUSE');

/** Starts the project, and returns the reason if the start fails. The caller must open the ports afterwards. */
export async function startProject(stack: string, move: EjectMove, signal?: AbortSignal): Promise<string | undefined> {
  const containers = await inspectContainers(stack, move);
  if (containers.length === 0) return 'its containers were removed';
  const isFirstStart = !containers.some(hasStarted);
  for (const { protocol, ip, port } of isFirstStart ? containers.flatMap(publishedPorts) : [])
    if (
      protocol === 'tcp' &&
      Number(port) > 0 &&
      !(await pollUntil(() => isFree(Number(port), ip), { everyMs: 50, timeoutMs: PORT_WAIT_MS }))
    )
      return `another program has the port ${port}`;
  // Compose would also start the cluster's stopped containers, which have Compose labels. The peer is removing them.
  const left = async (): Promise<string[]> =>
    (await listContainers()).filter((one) => isOurs(one) && projectOf(one) === stack).map(nameOf);
  const areGone = async (): Promise<boolean> => (await left()).length === 0;
  if (!(await pollUntil(areGone, { everyMs: 50, timeoutMs: REMOVAL_WAIT_MS })))
    return `the cluster's containers are still there: ${(await left()).join(', ')}`;
  if (isFirstStart) await closePorts(stack, containers);
  const failure = await runCompose(move.compose, ['start'], signal).catch((error: Error) => error.message);
  signal?.throwIfAborted();
  return failure ?? (await awaitSteady(stack, move, signal));
}

/** Waits until the containers run steadily. Otherwise returns a description of a container that has failed or keeps exiting. */
async function awaitSteady(stack: string, move: EjectMove, signal?: AbortSignal): Promise<string | undefined> {
  const isUnsteady = ({ State }: Container): boolean =>
    State.Restarting ||
    (State.Running ? Math.abs(Date.now() - Date.parse(State.StartedAt)) < STEADY_MS : State.ExitCode !== 0);
  let unsteady: Container | undefined;
  const isDecided = async (): Promise<boolean> => {
    unsteady = (await inspectContainers(stack, move)).find(isUnsteady);
    return !unsteady?.State.Running;
  };
  await pollUntil(isDecided, { everyMs: 100, timeoutMs: RESTARTS_MS, ...(signal && { signal }) });
  if (unsteady === undefined) return undefined;
  const { Name, Id, State } = unsteady;
  const log = await engine()
    .getContainer(Id)
    .logs({ stdout: true, stderr: true, tail: 1 })
    .catch(() => '');
  // Without a terminal, each line has a header of 8 bytes.
  const last = String(unsteady.Config.Tty ? log : log.slice(8))
    .trim()
    .slice(0, 300);
  return `${Name.slice(1)} ${State.Running ? 'keeps exiting' : `has exited with code ${State.ExitCode}`}${last && `: ${last}`}`;
}
