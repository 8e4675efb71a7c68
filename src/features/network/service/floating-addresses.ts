import { leaseText, shortLeaseMsOf } from '../../../core/lease/keys.ts';
import { longestLeaseMs, termsOf } from '../../../core/lease/terms.ts';
import { parseReplicaId } from '../../../core/reconcile/replica-id.ts';
import type { TaskId } from '../../../model/ids.ts';
import type { FeatureContext } from '../../context.ts';
import type { Service } from '../core/directory.ts';
import { SHORT_LEASE_EXTENSION_MS, successorWaitMs } from '../core/floating.ts';
import { FloatingAddress } from './floating-address.ts';

/** Decides which floating addresses this machine holds. */
export class FloatingAddresses {
  readonly #ctx: FeatureContext;
  readonly #onChange: () => void;
  readonly #held = new Map<string, FloatingAddress>();
  /** The task that has, or last had, each address. `notBefore`: when an earlier owner's lease has ended. */
  readonly #owners = new Map<string, { task: TaskId | undefined; notBefore: number }>();
  /** By address: the short lease that is assigned to this machine, and when its predecessors' addresses are gone. */
  #successions = new Map<string, { lease: string; notBefore: number }>();
  #inherited: readonly string[];
  #wanted = new Set<string>();

  constructor(ctx: FeatureContext, inherited: readonly string[], onChange: () => void) {
    this.#ctx = ctx;
    this.#inherited = inherited;
    this.#onChange = onChange;
  }

  /** With their devices. That of an inherited address is unknown for a moment. */
  claimed(): Map<string, string | undefined> {
    return new Map(
      [...this.#held].filter(([, one]) => one.isClaimed).map(([address, { device }]) => [address, device]),
    );
  }

  problems(): string[] {
    return [...this.#held.values()].flatMap(({ problem }) => problem ?? []);
  }

  /** Resolves when unwanted addresses are gone. */
  async sync(services: readonly Service[]): Promise<void> {
    const { clock, transport } = this.#ctx;
    this.#followOwners(services);
    this.#followAssignments(services);
    const local = services.filter(({ replicas }) => replicas.some(({ node }) => node === transport.self));
    this.#wanted = new Set(local.flatMap(({ spec }) => spec.address ?? []));
    // An inherited address that is no longer wanted is deleted below: under a restart lease it would last for long.
    for (const address of [...this.#wanted, ...this.#inherited]) {
      if (this.#held.has(address)) continue;
      const held = new FloatingAddress(address, this.#inherited.includes(address), {
        now: () => clock.mono(),
        deadline: () => this.#deadline(address),
        notBefore: () => this.#successions.get(address)?.notBefore ?? 0,
        onChange: this.#onChange,
      });
      this.#held.set(address, held);
      void held.sync();
    }
    this.#inherited = [];
    for (const [address, held] of this.#held) {
      if (this.#wanted.has(address)) continue;
      this.#held.delete(address);
      held.stop();
      await held.sync();
    }
  }

  /** Gives each address the lifetime that its lease has now. Throws if one may outlast its lease. */
  async applyDeadlines(services: readonly Service[]): Promise<void> {
    await this.sync(services);
    await Promise.all([...this.#held.values()].map((held) => held.sync()));
    const late = [...this.#held].find(([, held]) => held.outlastsLease());
    if (late) throw new Error(late[1].problem ?? `the address ${late[0]} outlasts its lease`);
  }

  announce(): void {
    for (const held of this.#held.values()) held.announceSoon();
  }

  stop(): void {
    for (const held of this.#held.values()) held.stop();
  }

  /** Leases of different tasks do not exclude each other, so an address that changes owner rests for one lease. */
  #followOwners(services: readonly Service[]): void {
    const now = this.#ctx.clock.mono();
    const leaseMs = longestLeaseMs(this.#ctx.driver.peer.state());
    const current = new Map(services.flatMap(({ id, spec }) => (spec.address ? [[spec.address, id] as const] : [])));
    for (const [address, { task, notBefore }] of this.#owners) {
      if (task === undefined && notBefore < now) this.#owners.delete(address);
      if (task !== undefined && task !== current.get(address))
        this.#owners.set(address, { task: undefined, notBefore: now + leaseMs });
    }
    for (const [address, task] of current)
      this.#owners.set(address, { task, notBefore: this.#owners.get(address)?.notBefore ?? 0 });
  }

  #followAssignments(services: readonly Service[]): void {
    const { clock, driver, supervisor, transport } = this.#ctx;
    const { tasks, cluster } = driver.peer.state();
    const before = this.#successions;
    this.#successions = new Map();
    for (const { id, spec } of services) {
      const { address } = spec;
      const slot = tasks.get(id)?.slots[0];
      if (address === undefined || slot?.shortLeaseMs === undefined) continue;
      const lease = leaseText({ taskId: id, ...slot });
      const known = before.get(address);
      if (known?.lease === lease) this.#successions.set(address, known);
      else if ('node' in slot.state && slot.state.node === transport.self) {
        // The previous agent has waited already.
        const isRunning = [...supervisor.registered().keys()].some((replicaId) => replicaId.startsWith(`${lease}.`));
        const hasWaited = isRunning && this.#inherited.includes(address);
        const waitMs = hasWaited ? 0 : successorWaitMs(termsOf(cluster).clockRateError);
        this.#successions.set(address, { lease, notBefore: clock.mono() + waitMs });
      }
    }
  }

  #deadline(address: string): number | undefined {
    const owner = this.#owners.get(address);
    if (!this.#wanted.has(address) || owner === undefined || owner.notBefore > this.#ctx.clock.mono()) return undefined;
    const deadlines = [...this.#ctx.supervisor.registered()].flatMap(([id, deadline]) => {
      const replica = parseReplicaId(id);
      if (deadline === undefined || replica === undefined || replica.taskId !== owner.task || replica.slot !== 0)
        return [];
      if (shortLeaseMsOf(this.#ctx.driver.peer.state(), replica) === undefined) return deadline;
      return this.#successions.get(address)?.lease === leaseText(replica) ? deadline + SHORT_LEASE_EXTENSION_MS : [];
    });
    return deadlines.length === 0 ? undefined : Math.max(...deadlines);
  }
}
