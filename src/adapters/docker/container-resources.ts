import { isInTestStack } from '#model/test-stacks.ts';
import type { ResourceOptions } from '#model/task-resources.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// The CPU, memory and disk limits of a container's HostConfig.

const NANO = 1e9;
/** On a busy machine, a container of a test stack gets an eighth of what a real one does. */
const TEST_STACK_CPU_SHARES = 128;
/** The engine refuses a lower soft limit. */
const MIN_RESERVATION_BYTES = 6 * 1024 ** 2;

type Throttles = NonNullable<ResourceOptions['blkioConfig']>['deviceReadBps'];

/** `pins`: the cores for a whole-number CPU share. Without them, the share is a quota. Undefined fields are not sent. */
export function resourceHostConfig(spec: TaskSpec, pins: string | undefined): object {
  const { blkioConfig: blkio = {} } = spec;
  const hasOwnQuota = (spec.cpuQuota ?? 0) > 0 || spec.cpuPeriod !== undefined;
  const throttles = (list: Throttles) => list?.map(({ path, rate }) => ({ Path: path, Rate: rate }));
  return {
    CpusetCpus: pins,
    NanoCpus: pins === undefined && spec.cpus > 0 && !hasOwnQuota ? Math.round(spec.cpus * NANO) : undefined,
    CpuShares: isInTestStack(spec) ? TEST_STACK_CPU_SHARES : spec.cpuShares,
    CpuPeriod: spec.cpuPeriod,
    CpuQuota: spec.cpuQuota,
    CpuRealtimePeriod: spec.cpuRtPeriod,
    CpuRealtimeRuntime: spec.cpuRtRuntime,
    ...memoryLimits(spec),
    MemorySwappiness: spec.memSwappiness,
    OomKillDisable: spec.oomKillDisable,
    BlkioWeight: blkio.weight,
    BlkioWeightDevice: blkio.weightDevice?.map(({ path, weight }) => ({ Path: path, Weight: weight })),
    BlkioDeviceReadBps: throttles(blkio.deviceReadBps),
    BlkioDeviceWriteBps: throttles(blkio.deviceWriteBps),
    BlkioDeviceReadIOps: throttles(blkio.deviceReadIops),
    BlkioDeviceWriteIOps: throttles(blkio.deviceWriteIops),
  };
}

/** A Compose service gets Docker's defaults: as much swap as memory, and its reservation as a soft limit. Other tasks get neither. */
function memoryLimits(spec: TaskSpec): object {
  const memory = spec.memoryBytes || undefined;
  const isService = (spec.service ?? spec.oneOff?.service) !== undefined;
  const reserved = Math.min(spec.reservations?.memoryBytes ?? 0, memory ?? Number.POSITIVE_INFINITY);
  return {
    Memory: memory,
    MemorySwap: spec.memswapLimit ?? (isService ? undefined : memory),
    MemoryReservation: isService && !isInTestStack(spec) && reserved >= MIN_RESERVATION_BYTES ? reserved : undefined,
  };
}
