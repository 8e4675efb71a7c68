import type { RunningReplica } from '../../../src/chaos/sim/boot.ts';
import { SimEngine, type Started } from '../../../src/chaos/sim/engine.ts';
import type { DesiredReplica, ReplicaId } from '../../../src/core/reconcile/types.ts';
import { EngineFlaws } from './flawed-engine.ts';
import type { Machine } from './machine.ts';

/** Adds faults during a start, and the runtime's planted defects. */
export class Engine extends SimEngine {
  readonly #machine: Machine;
  readonly flaws: EngineFlaws;

  constructor(machine: Machine) {
    super(machine);
    this.#machine = machine;
    this.flaws = new EngineFlaws(machine, this);
  }

  override list(): void {
    if (!this.#machine.world.has('blind-listing')) return super.list();
    this.#machine.post({ type: 'runtime', event: { type: 'listing', runtime: 'process', replicas: [] } });
  }
  protected override begin(replicaId: ReplicaId, desired: DesiredReplica, takesMs: number): void {
    const machine = this.#machine;
    const { world, life, atNextStart } = machine;
    machine.atNextStart = undefined;
    if (atNextStart !== undefined) world.after(10, atNextStart);
    super.begin(replicaId, desired, takesMs);
    if (world.has('start-in-flight'))
      machine.after(takesMs, () => {
        if (machine.life === life || !machine.powered || !this.up || this.replicas.has(replicaId)) return;
        const replica = this.launch(replicaId, desired);
        machine.boot.unregistered.add(replica);
        machine.post({ type: 'runtime', event: { type: 'started', replica: this.observed(replica) } });
      });
  }
  protected override launchOnce(replicaId: ReplicaId, desired: DesiredReplica): Started {
    const { world } = this.#machine;
    const old = this.replicas.get(replicaId);
    if (world.has('starts-twice')) this.launch(replicaId, desired);
    if (!old && this.flaws.phantom()) return { desired, startedAt: world.wallNow() };
    return world.has('starts-twice') ? (old ?? this.launch(replicaId, desired)) : super.launchOnce(replicaId, desired);
  }
  protected override stop(replica: RunningReplica): void {
    if (this.#machine.world.has('thaw-before-kill')) this.#machine.boot.thaw(replica.leaseName);
    if (!this.flaws.ignoresStop(replica.desired)) super.stop(replica);
  }
}
