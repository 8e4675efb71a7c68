import { availableParallelism } from 'node:os';
import { readMemoryUse } from '#adapters/host/cpu-memory.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import type { Room } from '#model/needs.ts';
import { taskAt } from '#model/task-update.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { readUsage } from '#ports/runtime.ts';
import { commit } from '#services/commit.ts';
import type { FeatureContext } from '#features/context.ts';
import { recordNeeds } from '../core/commands.ts';
import { ReplicaMeter, RoomMeter } from '../core/meter.ts';
import { isMeasurable } from '../core/report.ts';
import { MAX_NEEDS_PER_COMMAND } from '../model.ts';

// Measures this machine's replicas and its room. Where the engine has to be asked that is costly, so a steady replica is asked rarely.

export const ROUND_MS = 10_000;
const STEADY_EVERY_MS = 120_000;
/** More replicas take turns, so that the cost does not grow with their number. */
const REPLICAS_PER_ROUND = 8;
/** When the machine's memory in use has changed by this much, every replica is due. */
const NOTABLE_BYTES = 64 * 1024 ** 2;
const STATS_TIMEOUT_MS = 5000;

export class Sampler {
  readonly #ctx: FeatureContext;
  readonly #meters = new Map<ReplicaId, ReplicaMeter>();
  readonly #room = new RoomMeter();
  #lastChange = { at: 0, usedBytes: 0 };

  constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
  }

  room(): Room | undefined {
    return this.#room.room;
  }

  #replicas() {
    const { peer } = this.#ctx.driver;
    return peer.replicas().flatMap((fact) => {
      const task = peer.state().tasks.get(fact.taskId);
      if (task === undefined || task.spec.volumesOnly || fact.state === 'finished' || fact.state === 'failed')
        return [];
      const { spec, specVersion } = taskAt(task, fact.slot);
      const id = formatReplicaId({ specVersion, ...fact });
      const meter = this.#meters.get(id) ?? new ReplicaMeter(this.#ctx.clock.mono());
      this.#meters.set(id, meter);
      return { id, fact, task, spec, specVersion, meter };
    });
  }

  async round(): Promise<void> {
    const { driver, clock, runtime, settings } = this.#ctx;
    if (settings.witness) return;
    const now = clock.mono();
    const usedBytes = readMemoryUse().unreclaimableBytes;
    if (Math.abs(usedBytes - this.#lastChange.usedBytes) > NOTABLE_BYTES) this.#lastChange = { at: now, usedBytes };
    const dueBefore = Math.max(now - STEADY_EVERY_MS, this.#lastChange.at);
    const due = this.#replicas()
      .filter(({ fact, meter }) => fact.state === 'running' && (!meter.isSteady || meter.sampledAt < dueBefore))
      .sort((a, b) => (a.meter.sampledAt < b.meter.sampledAt ? -1 : 1));
    await Promise.all(
      due.slice(0, REPLICAS_PER_ROUND).map(async ({ id, spec, meter }) => {
        const signal = AbortSignal.timeout(STATS_TIMEOUT_MS);
        const stats = await readUsage(runtime(spec.runtime), id, signal).catch(() => undefined);
        if (stats?.memoryBytes)
          meter.add({ memoryBytes: stats.unreclaimableBytes ?? stats.memoryBytes, cpus: stats.cpuCores }, clock.mono());
      }),
    );
    const replicas = this.#replicas();
    const present = new Set(replicas.map(({ id }) => id));
    for (const id of this.#meters.keys()) if (!present.has(id)) this.#meters.delete(id);
    const services = replicas.filter(({ spec }) => isMeasurable(spec));
    // What an unmeasured service uses would count twice: as its need, and as used outside the cluster.
    const isUnsettled = [...services, ...replicas.filter(({ spec }) => isInTestStack(spec))].some(
      ({ fact: { state }, meter }) =>
        state === 'running' ? meter.sampledAt < 0 : state === 'starting' || state === 'stopping',
    );
    if (!isUnsettled) this.#measureRoom(replicas.flatMap(({ fact, meter }) => (fact.state === 'running' ? meter : [])));
    const items = services.flatMap(({ fact: { slot }, task, specVersion, meter }) => {
      const need = meter.correct(task.need, { slot, specVersion, replicas: task.slots.length });
      return need ? { taskId: task.id, need } : [];
    });
    if (items.length === 0) return;
    // Of several replicas of one task, the largest is applied last.
    items.sort((a, b) => a.need.memoryBytes - b.need.memoryBytes);
    const body = { items: items.slice(-MAX_NEEDS_PER_COMMAND) };
    await commit(driver, 'the needs of tasks', recordNeeds.create({ by: driver.peer.self, at: clock.wall() }, body));
  }

  #measureRoom(meters: readonly ReplicaMeter[]): void {
    const { driver, clock, settings } = this.#ctx;
    const facts = driver.peer.facts().get(driver.peer.self);
    if (facts === undefined) return;
    const { unreclaimableBytes, freeSwapBytes } = readMemoryUse();
    const ofReplicas = (field: 'memoryBytes' | 'cpus'): number =>
      meters.reduce((sum, { latest }) => sum + latest[field], 0);
    const cores = facts.resources.cpus + settings.reserved.cpus;
    // Under a CPU quota, the load is that of the whole host.
    const busyCores = cores < availableParallelism() ? 0 : facts.load.cpuUsage * cores;
    const outside = {
      memoryBytes: Math.max(0, unreclaimableBytes - ofReplicas('memoryBytes')),
      cpus: busyCores - ofReplicas('cpus'),
    };
    this.#room.add({ offered: facts.resources, reserved: settings.reserved, outside, freeSwapBytes }, clock.mono());
  }
}
