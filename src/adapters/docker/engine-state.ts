import type { ReplicaId } from '#core/reconcile/types.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import type { WallMs } from '#model/ids.ts';
import { CpuPins, usableCores } from '../process/cpu-pins.ts';
import { ContainerCgroups } from './container-cgroup.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';
import { engineStartedAt } from './engine-start.ts';

/** A cache of the engine's containers, at most BOOT_LIMITS.replicas. All of it can be read back from the engine. */
export interface ContainerRuntimeState {
  readonly containers: Map<ReplicaId, { readonly id: string; readonly target: KillTarget }>;
  /** By container id. */
  readonly startedAt: Map<string, WallMs>;
  /** Each container's own stop signal, by container id, for when the engine cannot be asked. */
  readonly stopSignals: Map<string, string>;
  /** Exit codes by container id, told by an event and not yet shown by the engine's listing, which comes a moment later. */
  readonly ended: Map<string, number | null>;
}

export interface Engine {
  readonly memoryBytes: number;
  readonly usesSelinux: boolean;
  readonly rootDir: string;
  /** See `engineStartedAt`. */
  readonly startedAt: number;
  readonly cgroups: ContainerCgroups;
  readonly pins: CpuPins;
}

/** Asks the engine once who it is. That is among its slowest answers, since it runs other programs for their versions. */
export async function openEngine(api: EngineApi, signal: AbortSignal): Promise<Engine> {
  const docker = dockerClient(api, { signal });
  const [info, startedAt] = await Promise.all([
    docker.info() as Promise<{
      DockerRootDir?: string;
      CgroupDriver?: string;
      NCPU?: number;
      MemTotal?: number;
      SecurityOptions?: readonly string[] | null;
    }>,
    engineStartedAt(api, { signal }),
  ]);
  const cores = usableCores();
  const count = info.NCPU ?? cores.length;
  return {
    startedAt,
    rootDir: info.DockerRootDir ?? '/var/lib/docker',
    memoryBytes: info.MemTotal ?? 0,
    usesSelinux: info.SecurityOptions?.includes('name=selinux') === true,
    cgroups: new ContainerCgroups(info.CgroupDriver ?? 'cgroupfs'),
    // An engine elsewhere (a virtual machine) counts its own cores from 0.
    pins: new CpuPins(cores.length === count ? cores : Array.from({ length: count }, (_, core) => core)),
  };
}
