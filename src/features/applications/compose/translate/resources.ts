import { isUnset } from '#model/json.ts';
import type { Service } from '../loader/file-schema.ts';

// A service's limits, devices and runtime.

type Fields = Record<string, unknown>;

const DEFAULT_CPU_PERIOD_US = 100_000;
const CDI_NAME = /^[\w.-]+\/[\w.-]+=[\w.:-]+$/;

export function resourceFields(service: Service): Fields {
  const { limits, reservations } = service.deploy?.resources ?? {};
  return {
    ...cpuFields(service),
    memory: limits?.memory ?? service.mem_limit,
    memswapLimit: service.memswap_limit === undefined ? undefined : Number(service.memswap_limit),
    // Docker Compose does not pass 0 on to the engine.
    memSwappiness: Number(service.mem_swappiness) > 0 ? Number(service.mem_swappiness) : undefined,
    oomScoreAdj: service.oom_score_adj,
    pidsLimit: limits?.pids ?? service.pids_limit,
    reservations: { cpus: reservations?.cpus, memory: reservations?.memory ?? service.mem_reservation },
    blkioConfig: blkioConfigOf(service),
    ...deviceFields(service),
  };
}

/** A task with a `cpuset` has as many `cpus` as that names, so a limit beside it becomes the equivalent quota. */
function cpuFields(service: Service): Fields {
  const { cpuset, cpu_quota: quota, cpu_period: period } = service;
  const cpus = service.deploy?.resources?.limits?.cpus ?? service.cpus;
  if (!cpuset) return { cpus, cpuQuota: quota, cpuPeriod: period };
  const equivalent = cpus && Math.round(cpus * (period || DEFAULT_CPU_PERIOD_US));
  return { cpuset, cpuQuota: quota || equivalent, cpuPeriod: period };
}

function blkioConfigOf({ blkio_config: config = {} }: Service): Fields | undefined {
  const rates = (list: typeof config.device_read_bps) => list?.map(({ path, rate }) => ({ path, rate: Number(rate) }));
  const fields = Object.entries({
    weight: config.weight,
    weightDevice: config.weight_device?.map(({ path, weight }) => ({ path, weight })),
    deviceReadBps: rates(config.device_read_bps),
    deviceWriteBps: rates(config.device_write_bps),
    deviceReadIops: rates(config.device_read_iops),
    deviceWriteIops: rates(config.device_write_iops),
  });
  return Object.fromEntries(fields.filter(([, value]) => !isUnset(value)));
}

/** As under Docker, no card is reserved, so services can share one. */
function deviceFields(service: Service): Fields {
  const { gpus = [], devices = [], deploy } = service;
  const requests = [
    ...gpus.map((request) => ({ ...request, capabilities: [...new Set([...(request.capabilities ?? []), 'gpu'])] })),
    ...(deploy?.resources?.reservations?.devices ?? []),
  ];
  const entries = devices.map(({ source, target = source, permissions = 'rwm' }) => {
    // The short form splits a CDI name at its colon.
    const name = target === source ? source : `${source}:${target}`;
    return CDI_NAME.test(name) ? name : `${source}:${target}:${permissions}`;
  });
  const runtime = runtimeOf(service, requests.length > 0);
  return {
    devices: [...entries, ...(runtime.devices ?? [])],
    containerRuntime: runtime.name,
    deviceRequests: requests.map(({ driver, count, device_ids, capabilities, options }) => ({
      driver: driver || undefined,
      count,
      deviceIds: device_ids,
      capabilities,
      options,
    })),
  };
}

/** NVIDIA's runtime is needed only to choose among the cards. A device request gives all of them on any engine with the toolkit. */
function runtimeOf({ runtime, environment }: Service, hasRequests: boolean): { name?: string; devices?: string[] } {
  if (runtime !== 'nvidia') return runtime ? { name: runtime } : {};
  const visible = environment?.NVIDIA_VISIBLE_DEVICES ?? 'all';
  if (hasRequests || visible === '' || visible === 'void') return {};
  return visible === 'all' ? { devices: ['gpu'] } : { name: runtime };
}
