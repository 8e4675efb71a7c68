import { readMemoryUse } from '#adapters/host/cpu-memory.ts';
import { slotText } from '#core/lease/keys.ts';
import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { groupOwner } from '#core/state/groups.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { recordNeeds, relieveMemory } from '../core/commands.ts';
import { coarse } from '../core/meter.ts';
import { planRelief } from '../core/out-of-memory.ts';
import { isMeasurable } from '../core/report.ts';

/** Two kills within this time show that the machine is too small for the replica. */
const REPEATED_MS = 600_000;
/** A replica with this many kills in this time does no useful work. */
const USELESS = { kills: 3, withinMs: 120_000 } as const;
/** The killed replica wanted more than it got. */
const WANTED_MORE = 1.1;

/** Acts on the replicas that this machine's kernel kills for lack of memory. */
export class Kills {
  readonly #api: ApiContext;
  #kills: { readonly slot: string; readonly at: number }[] = [];

  constructor(api: ApiContext) {
    this.#api = api;
  }

  /** Call at once: what is free now is what the replica had. */
  async onKill(id: ReplicaId): Promise<void> {
    const api = this.#api;
    const { peer } = api.driver;
    const replica = parseReplicaId(id);
    const task = replica && peer.state().tasks.get(replica.taskId);
    if (!replica || !task || !isMeasurable(task.spec)) return;
    const { totalBytes, unreclaimableBytes, freeSwapBytes } = readMemoryUse();
    const freeBytes = totalBytes - unreclaimableBytes + freeSwapBytes;
    const limitBytes = task.spec.memoryBytes || Number.POSITIVE_INFINITY;
    // It met its own limit, as it would on any machine.
    if (freeBytes >= limitBytes) return;
    const [now, slot] = [api.clock.mono(), slotText(replica)];
    this.#kills = [...this.#kills.filter(({ at }) => now - at < REPEATED_MS), { slot, at: now }];
    const own = this.#kills.filter((one) => one.slot === slot);
    if (own.length < 2) return;
    // Another process may have ended too, so one kill raises a known need only so far.
    const known = task.need;
    const bytes = coarse(Math.min(WANTED_MORE * freeBytes, limitBytes, known ? 4 * known.memoryBytes : Infinity));
    const need = {
      memoryBytes: Math.max(bytes, known?.memoryBytes ?? 0),
      usualBytes: Math.max(bytes, known?.usualBytes ?? 0),
      cpus: known?.cpus ?? 0,
      slot: replica.slot,
      specVersion: replica.specVersion,
    };
    const what = `the lack of memory of ${task.spec.name}`;
    if (bytes > (known?.usualBytes ?? 0))
      await commitAndApply(api, what, recordNeeds.create(metaOf(api), { items: [{ taskId: task.id, need }] }));
    const owner = groupOwner(peer.state(), task.spec) ?? peer.state().tasks.get(task.id);
    const record = owner?.slots[owner.id === task.id ? replica.slot : 0];
    if (owner === undefined || record?.state.kind !== 'assigned') return;
    const isUseless = own.filter(({ at }) => now - at < USELESS.withinMs).length >= USELESS.kills;
    const view = api.driver.clusterView();
    const target = record.state.move?.to;
    // A copy is being made for its move, and must not begin anew for another machine.
    if (target && view.isAlive(target)) return;
    const relief = planRelief(view, peer.self, { task: owner, slot: record }, isUseless);
    if (relief !== undefined) await commitAndApply(api, what, relieveMemory.create(metaOf(api), relief));
  }
}
