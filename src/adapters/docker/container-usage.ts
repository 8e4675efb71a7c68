import { join } from 'node:path';
import type { ReplicaId } from '#core/reconcile/types.ts';
import type { ReplicaUsage } from '#ports/runtime.ts';
import { readCounters } from '../host/cpu-memory.ts';
import { readNumber } from '../host/sysfs.ts';
import { enclosingCgroups } from '../process/enclosing-cgroups.ts';
import type { CpuSample } from '../process/process-stats.ts';
import { CPU_SAMPLE_MS, memoryUse } from './container-stats.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';

// A request for statistics passes through dockerd, containerd and the container's shim, and reads dozens of files. CPU time and
// memory need three of them, so the regular samples read those directly.

interface Directories {
  readonly cpu: string;
  readonly memory: string;
}

interface Meter {
  readonly containerId: string;
  /** Undefined if this process does not see them, as with an engine in another namespace. */
  readonly dirs: Directories | undefined;
  sample?: CpuSample;
  cpuCores?: number;
}

export class ContainerUsage {
  readonly #api: EngineApi;
  readonly #meters = new Map<ReplicaId, Meter>();

  constructor(api: EngineApi) {
    this.#api = api;
  }

  /** `cpuCores` is the mean since the last reading. Undefined if the engine has to be asked, as for the first reading. */
  async read(replicaId: ReplicaId, containerId: string, signal: AbortSignal): Promise<ReplicaUsage | undefined> {
    let meter = this.#meters.get(replicaId);
    if (meter?.containerId !== containerId) {
      const { State } = await dockerClient(this.#api, { signal }).getContainer(containerId).inspect();
      if (!(State.Pid > 0)) return undefined;
      meter = { containerId, dirs: directoriesOf(containerId, State.Pid) };
      this.#meters.set(replicaId, meter);
    }
    return measure(meter);
  }

  forget(replicaId: ReplicaId): void {
    this.#meters.delete(replicaId);
  }
}

function directoriesOf(containerId: string, pid: number): Directories | undefined {
  const groups = enclosingCgroups(pid, containerId);
  const find = (controller: string): string | undefined =>
    groups.find(({ mount }) => mount.controllers.includes(controller))?.dir;
  const cpu = find('cpuacct') ?? find('v2');
  const memory = find('memory') ?? find('v2');
  return cpu === undefined || memory === undefined ? undefined : { cpu, memory };
}

function readCpuMs(dir: string): number | undefined {
  const microseconds = readCounters(join(dir, 'cpu.stat')).usage_usec;
  if (microseconds !== undefined) return microseconds / 1e3;
  const nanoseconds = readNumber(join(dir, 'cpuacct.usage'));
  return nanoseconds === undefined ? undefined : nanoseconds / 1e6;
}

function measure(meter: Meter): ReplicaUsage | undefined {
  const { dirs, sample } = meter;
  if (dirs === undefined) return undefined;
  const cpuMs = readCpuMs(dirs.cpu);
  if (cpuMs === undefined) return undefined;
  const atMs = performance.now();
  if (sample === undefined || atMs - sample.atMs >= CPU_SAMPLE_MS) {
    meter.sample = { atMs, cpuMs };
    if (sample !== undefined) meter.cpuCores = Math.max(0, cpuMs - sample.cpuMs) / (atMs - sample.atMs);
  }
  if (meter.cpuCores === undefined) return undefined;
  // Without the kernel's memory controller there is neither file, and the engine reports 0 too.
  const usedBytes =
    readNumber(join(dirs.memory, 'memory.current')) ?? readNumber(join(dirs.memory, 'memory.usage_in_bytes')) ?? 0;
  return { cpuCores: meter.cpuCores, ...memoryUse(usedBytes, readCounters(join(dirs.memory, 'memory.stat'))) };
}
