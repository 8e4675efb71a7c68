import { join } from 'node:path';
import type Docker from 'dockerode';
import { syncDirectory } from '#adapters/data-dir/data-dir.ts';
import { nameBeforeAdoption, renameIfFree, retiredName } from '#adapters/docker/container-naming.ts';
import { dockerClient } from '#adapters/docker/docker-client.ts';
import { EngineApi, EngineError, ignoreMissing } from '#adapters/docker/engine-api.ts';
import { retry } from '#driver/retry.ts';
import { ignoreEnoent } from '#model/errors.ts';
import type { DockerContainer } from '../schemas.ts';

// Stopping and starting the containers that Docker has of a project.

export const COMPOSE = 'com.docker.compose.';
/** The engine ends a stop by itself, after the container's grace period. */
const STOP_TIMEOUT_MS = 3600_000;
/** A start is retried, because a stopped container may release its name and ports a moment later. */
const START_RETRY = { attempts: 20, pauseMs: 500 };

let api: EngineApi | undefined;
export const engineApi = (): EngineApi => (api ??= new EngineApi());
export const engine = (timeoutMs?: number): Docker => dockerClient(engineApi(), timeoutMs ? { timeoutMs } : {});

export const isOurs = ({ Labels }: Docker.ContainerInfo): boolean =>
  Object.keys(Labels ?? {}).some((key) => key.startsWith('org.task-org.'));

export async function runsTasks(taskIds: readonly string[]): Promise<boolean> {
  return (await engine().listContainers()).some(({ Labels }) => taskIds.includes(Labels?.['org.task-org.task'] ?? ''));
}

export const remember = ({ Id, Name, State, HostConfig }: Docker.ContainerInspectInfo): DockerContainer => ({
  id: Id,
  name: Name.slice(1),
  restart: {
    Name: HostConfig.RestartPolicy?.Name || 'no',
    MaximumRetryCount: HostConfig.RestartPolicy?.MaximumRetryCount ?? 0,
  },
  wasRunning: State.Running,
});

/** The engine replaces the container's settings file by a rename, so syncing the directory makes the change durable. */
async function setRestartPolicy(id: string, policy: Docker.HostRestartPolicy): Promise<void> {
  await engine().getContainer(id).update({ RestartPolicy: policy });
  const { DockerRootDir } = (await engine().info()) as { DockerRootDir: string };
  await syncDirectory(join(DockerRootDir, 'containers', id)).catch(ignoreEnoent);
}

/** Stops the containers wave by wave. Their restart policies are removed first, so that no container returns after a reboot. */
export async function retireContainers(
  waves: readonly (readonly DockerContainer[])[],
  beforeStop?: (id: string) => Promise<void>,
): Promise<void> {
  for (const { id, restart } of waves.flat()) if (restart.Name !== 'no') await setRestartPolicy(id, { Name: 'no' });
  for (const wave of waves) {
    // All stops must have ended before a caller starts the containers again.
    const results = await Promise.allSettled(
      wave.map(async ({ id, wasRunning }) => {
        if (wasRunning) await beforeStop?.(id);
        await engine(STOP_TIMEOUT_MS).getContainer(id).stop();
      }),
    );
    for (const result of results) if (result.status === 'rejected') throw result.reason;
  }
}

/** Renames those that have one of the names which the cluster's containers are to get. */
export async function freeNames(containers: readonly DockerContainer[], wanted: readonly string[]): Promise<void> {
  for (const { id, name } of containers)
    if (wanted.includes(name)) await renameIfFree(engineApi(), id, retiredName(name));
}

/** Undoes a complete or partial `retireContainers` and `freeNames`. Returns the engine's refusals, and throws if the engine does not answer. */
export async function resumeContainers(containers: readonly DockerContainer[]): Promise<string[]> {
  const errors: string[] = [];
  for (const { id, name, restart, wasRunning } of containers) {
    const container = engine(STOP_TIMEOUT_MS).getContainer(id);
    const resume = async (): Promise<void> => {
      const { HostConfig } = await container.inspect();
      const wasRetired = (HostConfig.RestartPolicy?.Name || 'no') === 'no';
      // The engine goes on with a stop whose client has died, and a start meanwhile would do nothing.
      if (wasRunning && wasRetired) await container.stop();
      if (wasRunning) await container.start();
      if (restart.Name !== 'no') await setRestartPolicy(id, restart);
    };
    const restoreName = async (): Promise<void> => {
      const original = nameBeforeAdoption(name);
      if ((await container.inspect()).Name !== `/${original}`) await container.rename({ name: original });
    };
    // The name is only a convenience, so the container starts without it too.
    await refusalOf(restoreName);
    const refusal = await refusalOf(resume);
    if (refusal !== undefined) errors.push(`Docker cannot start ${name}: ${refusal.message}`);
  }
  return errors;
}

/** Repeats a step while the engine refuses it, and returns the last refusal. A container that is gone needs no step. */
async function refusalOf(step: () => Promise<void>): Promise<EngineError | undefined> {
  const isRefusal = (error: unknown): error is EngineError => error instanceof EngineError;
  try {
    await retry(() => step().catch(ignoreMissing), { ...START_RETRY, retryIf: isRefusal });
    return undefined;
  } catch (error) {
    if (isRefusal(error)) return error;
    throw error;
  }
}
