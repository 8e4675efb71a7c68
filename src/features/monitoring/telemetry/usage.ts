import type { ReplicaFact } from '#model/facts.ts';
import type { ApiContext } from '#services/api/context.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { isThere } from '#services/api/task-data.ts';
import type { TelemetryExchange } from './exchange.ts';
import type { Sample } from './model.ts';
import { REPLICAS_PER_SAMPLE } from './sampler.ts';
import { MAX_ROWS, PROC_METRICS, TaskUsage } from './schemas.ts';

/** For late samples, and for machines whose clock or interval differs. */
const SLACK_MS = 15_000;
const CPU = Object.keys(PROC_METRICS).indexOf('cpu_util');
const MEMORY = Object.keys(PROC_METRICS).indexOf('mem_used');

type Running = Pick<ReplicaFact, 'taskId' | 'slot'> & { readonly nodeId: string; readonly startedAt: number | null };

/** Sums the latest samples, which come first. A task is left out unless each of its replicas has one since its start. */
export function sumUsage(running: readonly Running[], samples: readonly Sample[]): TaskUsage[] {
  const latest = new Map<string, { at: number; values: readonly (number | null)[] }>();
  for (const { at, nodeId, rows } of samples.toReversed())
    for (const { replica, values } of rows) latest.set(`${nodeId} ${replica?.id} ${replica?.slot}`, { at, values });
  const read = ({ nodeId, taskId, slot, startedAt }: Running, column: number): number => {
    const sample = latest.get(`${nodeId} ${taskId} ${slot}`);
    return sample && sample.at >= (startedAt ?? 0) ? (sample.values[column] ?? Number.NaN) : Number.NaN;
  };
  return [...Map.groupBy(running, ({ taskId }) => taskId)].flatMap(([id, replicas]) => {
    const total = (column: number): number => replicas.reduce((sum, one) => sum + read(one, column), 0);
    const usage = { id, cpuPercent: total(CPU), memoryBytes: total(MEMORY) };
    return Number.isNaN(usage.cpuPercent + usage.memoryBytes) ? [] : usage;
  });
}

/** Reads stored samples, so it asks no container engine. */
export function usageRoute(app: Routes, api: ApiContext, exchange: TelemetryExchange, intervalMs: number): void {
  const summary = 'Latest CPU and memory usage of the tasks whose running replicas were all measured';
  app.get('/telemetry/usage', route('viewer', summary, itemsOf(TaskUsage)), async () => {
    const { peer } = api.driver;
    const machines = [...peer.facts()]
      .filter(([nodeId]) => isThere(peer)(nodeId))
      .map(([nodeId, { copies: replicas }]) =>
        replicas.flatMap((one) => (one.state === 'running' ? { ...one, nodeId } : [])),
      );
    const turns = Math.ceil(Math.max(0, ...machines.map(({ length }) => length)) / REPLICAS_PER_SAMPLE);
    const now = Math.floor(api.clock.wall());
    const span = { since: Math.max(0, now - (turns + 1) * intervalMs - SLACK_MS), until: now + SLACK_MS };
    const { samples } = await exchange.query({ table: 'proc_info', resolution: 'raw', limit: MAX_ROWS, ...span });
    return { items: sumUsage(machines.flat(), samples) };
  });
}
