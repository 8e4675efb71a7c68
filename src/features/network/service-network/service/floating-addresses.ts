import { leaseText, shortLeaseMsOf } from '#core/lease/keys.ts';
import { longestLeaseMs, termsOf } from '#core/lease/terms.ts';
import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { sameGeneration } from '#model/generation.ts';
import type { TaskId } from '#model/ids.ts';
import type { SlotRecord } from '#model/records.ts';
import type { FeatureContext } from '#features/context.ts';
import type { Service } from '../core/directory.ts';
import { extensionMsOf, successorWaitMs } from '../core/floating.ts';
import { FloatingAddress, isFree } from './floating-address.ts';

/** A replica that takes longer to start probes again. */
const PROBE_VALID_MS = 30_000;

/** The latest generation of the task that has an address. */
interface Assignment {
  readonly taskId: TaskId;
  readonly lease: string;
  readonly slot: SlotRecord;
  /** When the addresses of its predecessors are gone. */
  readonly notBefore: number;
  /** Only on its own machine, until the address is claimed. */
  probe?: { readonly at: number; readonly isFree: Promise<boolean> } | undefined;
}

/** Decides which floating addresses this machine holds. */
export class FloatingAddresses {
  readonly #ctx: FeatureContext;
  readonly #onChange: () => void;
  readonly #addresses = new Map<string, FloatingAddress>();
  /** The task that has, or last had, each address. `notBefore`: when an earlier owner's lease has ended. */
  readonly #owners = new Map<string, { task: TaskId | undefined; notBefore: number }>();
  /** By address. */
  #assignments = new Map<string, Assignment>();
  #inherited: readonly string[];
  #wanted = new Set<string>();

  constructor(ctx: FeatureContext, inherited: readonly string[], onChange: () => void) {
    this.#ctx = ctx;
    this.#inherited = inherited;
    this.#onChange = onChange;
    // A short lease has room for a lifetime of 2 s only just after a renewal.
    ctx.supervisor.onDeadlines(() => {
      for (const floating of this.#addresses.values()) floating.renew();
    });
  }

  /** With their devices. That of an inherited address is unknown for a moment. */
  claimed(): Map<string, string | undefined> {
    return new Map(
      [...this.#addresses].filter(([, one]) => one.isClaimed).map(([address, { device }]) => [address, device]),
    );
  }

  problems(): string[] {
    return [...this.#addresses.values()].flatMap(({ problem }) => problem ?? []);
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
      if (this.#addresses.has(address)) continue;
      const floating = new FloatingAddress(address, this.#inherited.includes(address), {
        now: () => clock.mono(),
        deadline: () => this.#deadline(address),
        notBefore: () => this.#assignments.get(address)?.notBefore ?? 0,
        hasShortLease: () => this.#assignments.get(address)?.slot.addressExtensionMs !== undefined,
        wasFree: () => this.#takeProbe(address),
        onChange: this.#onChange,
      });
      this.#addresses.set(address, floating);
      void floating.sync();
    }
    this.#inherited = [];
    for (const [address, floating] of this.#addresses) {
      if (this.#wanted.has(address)) continue;
      this.#addresses.delete(address);
      floating.stop();
      await floating.sync();
    }
  }

  /** Gives each address the lifetime that its lease has now. Throws if one may outlast its lease. */
  async applyDeadlines(services: readonly Service[]): Promise<void> {
    await this.sync(services);
    await Promise.all([...this.#addresses.values()].map((floating) => floating.sync()));
    const late = [...this.#addresses].find(([, floating]) => floating.outlastsLease());
    if (late) throw new Error(late[1].problem ?? `the address ${late[0]} outlasts its lease`);
  }

  announce(): void {
    for (const floating of this.#addresses.values()) floating.announceSoon();
  }

  stop(): void {
    for (const floating of this.#addresses.values()) floating.stop();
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
    const { tasks } = this.#ctx.driver.peer.state();
    const before = this.#assignments;
    this.#assignments = new Map();
    for (const { id, spec } of services) {
      const { address } = spec;
      const slot = tasks.get(id)?.slots[0];
      if (address === undefined || slot === undefined) continue;
      const known = before.get(address);
      const isKnown = known?.lease === leaseText({ taskId: id, ...slot });
      this.#assignments.set(address, isKnown ? known : this.#newAssignment(address, id, slot, known));
    }
  }

  #newAssignment(address: string, taskId: TaskId, slot: SlotRecord, known: Assignment | undefined): Assignment {
    const { clock, driver, supervisor, transport } = this.#ctx;
    const [state, now, lease] = [driver.peer.state(), clock.mono(), leaseText({ taskId, ...slot })];
    const isRunning = [...supervisor.registered().keys()].some((replicaId) => replicaId.startsWith(`${lease}.`));
    // The previous agent has waited already.
    if (isRunning && this.#inherited.includes(address)) return { taskId, lease, slot, notBefore: 0 };
    const followsKnown = known?.taskId === taskId && sameGeneration(slot.generation, nextGeneration(state, known.slot));
    const waitMs = successorWaitMs(followsKnown ? known.slot : undefined, termsOf(state.cluster).clockRateError);
    const notBefore = slot.shortLeaseMs === undefined ? 0 : Math.max(known?.notBefore ?? 0, now + waitMs);
    const isLocal = slot.state.kind === 'assigned' && slot.state.node === transport.self;
    return { taskId, lease, slot, notBefore, probe: isLocal ? { at: now, isFree: isFree(address) } : undefined };
  }

  async #takeProbe(address: string): Promise<boolean> {
    const assignment = this.#assignments.get(address);
    if (assignment?.probe === undefined) return false;
    const { probe } = assignment;
    assignment.probe = undefined;
    return this.#ctx.clock.mono() - probe.at < PROBE_VALID_MS && (await probe.isFree);
  }

  #deadline(address: string): number | undefined {
    const owner = this.#owners.get(address);
    if (!this.#wanted.has(address) || owner === undefined || owner.notBefore > this.#ctx.clock.mono()) return undefined;
    const deadlines = [...this.#ctx.supervisor.registered()].flatMap(([id, deadline]) => {
      const replica = parseReplicaId(id);
      if (deadline === undefined || replica === undefined || replica.taskId !== owner.task || replica.slot !== 0)
        return [];
      if (shortLeaseMsOf(this.#ctx.driver.peer.state(), replica) === undefined) return deadline;
      const known = this.#assignments.get(address);
      return known?.lease === leaseText(replica) ? deadline + extensionMsOf(known.slot) : [];
    });
    return deadlines.length === 0 ? undefined : Math.max(...deadlines);
  }
}
