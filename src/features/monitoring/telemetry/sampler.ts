import { devNull } from 'node:os';
import { createHostMetrics } from '#adapters/host/host-metrics.ts';
import { readText } from '#adapters/host/sysfs.ts';
import { readProcStat } from '#adapters/process/proc-fs.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { NodeResources, ReplicaFact } from '#model/facts.ts';
import { taskAt } from '#model/task-update.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { HostMetrics } from '#ports/host.ts';
import { readUsage } from '#ports/runtime.ts';
import { nodeName } from '#services/api/views.ts';
import type { FeatureContext } from '#features/context.ts';
import { mean, percent, rounded, sum } from './core.ts';
import { type GpuCard, type GpuProcess, readAmdCards, readNvidiaCards, readNvidiaProcesses } from './gpu.ts';
import type { Row, Sample } from './model.ts';
import { PROC_METRICS, SYS_METRICS } from './schemas.ts';

/** More replicas take turns, so that the cost does not grow with their number. */
export const REPLICAS_PER_SAMPLE = 8;
const GPU_EVERY_MS = 30_000;
const STATS_TIMEOUT_MS = 3000;

const inColumnOrder = <T extends object>(columns: T, values: Record<keyof T, number | null | undefined>) =>
  (Object.keys(columns) as (keyof T)[]).map((column) => rounded(values[column]));

const belongsTo = ({ handle }: ReplicaFact, pid: number): boolean =>
  handle === `pid:${readProcStat(pid)?.session}` ||
  (handle !== '' && !!readText(`/proc/${pid}/cgroup`)?.includes(handle));

export class Sampler {
  readonly #ctx: FeatureContext;
  readonly #host: HostMetrics;
  #totals: NodeResources | undefined;
  #cards: readonly GpuCard[] = [];
  #gpuProcesses: readonly GpuProcess[] = [];
  #gpuReadAt = Number.NEGATIVE_INFINITY;
  #turn = 0;

  constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
    // No PATH: readings that need a program are taken from the facts.
    this.#host = createHostMetrics({ dataDir: ctx.dataDir, path: devNull });
  }

  /** CPU usage is measured from here on. */
  async start(): Promise<void> {
    this.#totals = (await this.#host.describe()).resources;
    await this.#host.load();
  }

  async sample(): Promise<Sample[]> {
    const { peer } = this.#ctx.driver;
    const header = { at: Math.floor(this.#ctx.clock.wall()), nodeId: peer.self, node: nodeName(peer, peer.self) };
    // The samples of a test stack would outlive it.
    const running = peer
      .replicas()
      .filter(({ state, taskId }) => state === 'running' && !isInTestStack(peer.state().tasks.get(taskId)?.spec));
    const gpus = peer.facts().get(peer.self)?.resources.gpus ?? [];
    const gpuBytes = sum(gpus.map(({ memoryBytes }) => memoryBytes));
    if (gpus.length > 0) await this.#readGpus(running.length > 0);
    const samples: Sample[] = [{ ...header, table: 'sys_info', rows: [await this.#machineRow(gpuBytes)] }];
    const turns = Math.ceil(running.length / REPLICAS_PER_SAMPLE);
    const turn = this.#turn++ % turns;
    const due = running.filter((_, i) => i % turns === turn);
    const rows = (await Promise.all(due.map((replica) => this.#replicaRows(replica, gpuBytes)))).flat();
    return rows.length === 0 ? samples : [...samples, { ...header, table: 'proc_info', rows }];
  }

  async #readGpus(hasReplicas: boolean): Promise<void> {
    const now = this.#ctx.clock.mono();
    if (now - this.#gpuReadAt < GPU_EVERY_MS) return;
    this.#gpuReadAt = now;
    const nvidia = await readNvidiaCards();
    this.#cards = [...nvidia, ...readAmdCards()];
    this.#gpuProcesses = hasReplicas && nvidia.length > 0 ? await readNvidiaProcesses() : [];
  }

  async #machineRow(gpuBytes: number | null): Promise<Row> {
    const { peer } = this.#ctx.driver;
    const load = await this.#host.load();
    const { gpus, temperatureC } = peer.facts().get(peer.self)?.load ?? load;
    const values = inColumnOrder(SYS_METRICS, {
      cpu_util: load.cpuUsage * 100,
      mem_total: this.#totals?.memoryBytes,
      mem_util: percent(load.memoryUsedBytes, this.#totals?.memoryBytes),
      gpu_util: mean(gpus.map(({ usage }) => percent(usage, 1))),
      gpu_mem_util: percent(sum(gpus.map(({ memoryUsedBytes }) => memoryUsedBytes)), gpuBytes),
      gpu_clock: mean(this.#cards.map(({ clockMHz }) => clockMHz)),
      gpu_power: sum(this.#cards.map(({ powerW }) => powerW)),
      temperature: load.temperatureC ?? temperatureC,
      fan_rpm: load.fansRpm.length > 0 ? Math.max(...load.fansRpm) : null,
      battery: load.battery?.percent,
      disk_util: percent(load.diskUsedBytes, this.#totals?.diskBytes),
    });
    return { values };
  }

  /** Empty if the replica has ended meanwhile. */
  async #replicaRows(replica: ReplicaFact, gpuBytes: number | null): Promise<Row[]> {
    const task = this.#ctx.driver.peer.state().tasks.get(replica.taskId);
    if (!task) return [];
    const { spec, specVersion } = taskAt(task, replica.slot);
    const replicaId = formatReplicaId({ specVersion, ...replica });
    const signal = AbortSignal.timeout(STATS_TIMEOUT_MS);
    const stats = await readUsage(this.#ctx.runtime(spec.runtime), replicaId, signal).catch(() => undefined);
    if (!stats) return [];
    const onGpu = this.#gpuProcesses.filter(({ pid }) => belongsTo(replica, pid));
    const values = inColumnOrder(PROC_METRICS, {
      cpu_util: stats.cpuCores * 100,
      mem_util: percent(stats.memoryBytes, this.#totals?.memoryBytes),
      gpu_util: sum(onGpu.map((one) => one.percent)),
      gpu_mem_util: percent(sum(onGpu.map((one) => one.memoryBytes)), gpuBytes),
      mem_used: stats.memoryBytes,
    });
    return [{ replica: { id: task.id, name: spec.name, slot: replica.slot }, values }];
  }
}
