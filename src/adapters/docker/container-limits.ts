import type { Limits } from '#ports/runtime.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';

/** Changes the limits of a running container. `cores`: the kernel's numbers of those that it may use. */
export async function updateLimits(
  api: EngineApi,
  id: string,
  { cpus, memoryBytes }: Limits,
  cores: string,
  signal: AbortSignal,
): Promise<void> {
  const container = dockerClient(api, { signal }).getContainer(id);
  const { NanoCpus, Memory = 0, MemorySwap = 0, MemoryReservation = 0 } = (await container.inspect()).HostConfig;
  // The engine reads 0 as "unchanged", so an existing quota can be raised but not removed.
  const needsQuota = !Number.isInteger(cpus) || Boolean(NanoCpus);
  await container.update({
    ...(cpus > 0 && { CpusetCpus: cores }),
    ...(needsQuota && { NanoCpus: Math.round(cpus * 1e9) }),
    ...(memoryBytes > 0 && {
      Memory: memoryBytes,
      // The container keeps its amount of swap.
      MemorySwap: MemorySwap < 0 && Memory > 0 ? -1 : memoryBytes + Math.max(0, MemorySwap - Memory),
      ...(MemoryReservation > memoryBytes && { MemoryReservation: memoryBytes }),
    }),
  });
}
