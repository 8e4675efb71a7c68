import { createPeer, type Peer } from '#core/peer/peer.ts';
import type { PeerOptions } from '#core/peer/options.ts';
import { nextIncarnation } from '#core/peer/rollback.ts';
import type { PeerEffect, PeerEvent } from '#core/peer/types.ts';
import { MEMORY_KEY } from '#core/tie-breaker/procedures.ts';
import { incarnation, wallMs } from '#model/ids.ts';
import { InvariantViolation } from './invariant-violation.ts';
import { DiskWriter, type Snapshot } from './disk.ts';
import { readCommand } from './frozen.ts';
import type { Machine } from './machine.ts';
import { RenewalWatch } from './renewal-watch.ts';
import { sleepGuard, TIMER_MS } from './sleep-guard.ts';
import { FEATURE_CORES } from '#features/cores.ts';

// The agent of a simulated machine: the real peer core, and around it the driver's rules (persist, then send, then notify) as the
// real agent keeps them.

/** Range of an fsync's duration. */
const FSYNC_MS = [0.2, 4] as const;

export class SimAgent {
  readonly #machine: Machine;
  /** Undefined while no agent runs. */
  peer: Peer | undefined;
  /** Another one after every start and end: what an earlier life left under way comes to nothing. */
  life = 0;
  /** How long the agent takes to open its services. */
  startMs = 500;
  #writer: DiskWriter | undefined;
  readonly #queue: { readonly event: PeerEvent; readonly life: number }[] = [];
  #posting = false;
  #wakeAt: number | undefined;
  readonly #sleeps: (now: number) => void;
  protected readonly renewals: RenewalWatch;
  #event: PeerEvent | undefined;

  constructor(machine: Machine) {
    this.#machine = machine;
    this.#sleeps = sleepGuard(machine.id);
    this.renewals = new RenewalWatch(machine);
  }

  // ---- its life ----------------------------------------------------------------------------------------------------------

  start(): void {
    const machine = this.#machine;
    const { world } = machine;
    const life = ++this.life;
    const options = this.options();
    world.disturbed();
    world.invariants.restarted(machine.id);
    const { hardState, entries, snapshot, mayVote } = options.consensus;
    const lastIndex = entries.at(-1)?.index ?? snapshot.index;
    machine.log.restored(machine.id, { hardState, lastIndex }, entries, mayVote);
    this.#writer = this.#newWriter(life);
    this.#writer.local('incarnation', String(options.incarnation));
    // The real agent says nothing until this is durable.
    machine.disk.local.set('incarnation', String(options.incarnation));
    this.peer = createPeer(options, machine.now());
    if (options.adoptedLeases.length > 0) this.#openServices(life);
    machine.post({ type: 'host-facts', head: world.hostFacts(machine) });
    if (machine.engine.up) machine.engine.list();
    this.#loadLoop(life);
  }

  /** This concerns only adopted leases, which the core does not shorten meanwhile. */
  #openServices(life: number): void {
    const machine = this.#machine;
    machine.post({ type: 'agent-starting', isStarting: true });
    machine.after(this.startMs, () => {
      if (this.life === life) machine.post({ type: 'agent-starting', isStarting: false });
    });
  }

  /** Reads the disk back. The seeds are the machines that were there before this one. */
  protected options(): PeerOptions {
    const { id, index, config, world, disk, boot } = this.#machine;
    return {
      ...disk.restore(),
      self: id,
      config,
      seed: `${world.seed}/${index}/${this.life}`,
      incarnation: incarnation(nextIncarnation(Number(disk.local.get('incarnation') ?? '0'))),
      seeds: world.machines.slice(0, index).map((m) => ({ id: m.id, addresses: [`/sim/${m.index}`] })),
      rank: index / 100,
      adoptedLeases: boot.kept(),
      tieBreaker: disk.local.get(MEMORY_KEY),
      read: readCommand,
      features: FEATURE_CORES,
    };
  }

  /** Returns what was on its way to the disk. */
  stop(): ReturnType<DiskWriter['lose']> {
    this.life += 1;
    const last = this.#writer?.lose();
    this.#writer = undefined;
    this.peer = undefined;
    this.#wakeAt = undefined;
    this.renewals.clear();
    return last;
  }

  #loadLoop(life: number): void {
    const machine = this.#machine;
    machine.after(machine.world.config.factsHeadMs, () => {
      if (this.life !== life || this.peer === undefined) return;
      machine.post({ type: 'host-facts', head: machine.world.hostFacts(machine) });
      this.#loadLoop(life);
    });
  }

  // ---- its disk ----------------------------------------------------------------------------------------------------------

  #newWriter(life: number): DiskWriter {
    const machine = this.#machine;
    return new DiskWriter(
      machine.disk,
      (sync, done) =>
        this.write(sync, () => {
          if (this.life === life) done();
        }),
      (persistId) => machine.post({ type: 'persisted', persistId }),
      (index) => machine.post({ type: 'state-written', index }),
    );
  }

  protected write(sync: boolean, done: () => void): void {
    this.#machine.after(sync ? this.fsyncMs() : 0.05, done);
  }
  protected fsyncMs(): number {
    return FSYNC_MS[0] + this.#machine.rng.next() * (FSYNC_MS[1] - FSYNC_MS[0]);
  }

  installSnapshot(snapshot: Snapshot): void {
    const machine = this.#machine;
    if ((snapshot.epoch ?? '') !== machine.epoch) return;
    machine.log.snapshot(machine.id, snapshot);
    this.#writer?.install(snapshot, () => {
      machine.log.takenBack(machine.id, snapshot.index + 1);
      machine.post({ type: 'snapshot-installed', ...snapshot });
      if (this.peer) machine.world.jumped(machine, this.peer.state().applied);
    });
  }

  // ---- events and effects ------------------------------------------------------------------------------------------------

  /** One after another, as the driver does: an event that an effect brings about waits until the effects before it are done. */
  take(event: PeerEvent): void {
    this.#queue.push({ event, life: this.life });
    if (this.#posting) return;
    this.#posting = true;
    for (let next = this.#queue.shift(); next !== undefined; next = this.#queue.shift()) {
      if (next.life === this.life) this.#step(next.event);
    }
    this.#posting = false;
  }

  #step(event: PeerEvent): void {
    const { peer, life } = this;
    const machine = this.#machine;
    const { world } = machine;
    if (peer === undefined) return;
    this.#event = event;
    for (const effect of this.stepped(peer, event)) {
      if (this.life !== life) return;
      this.run(effect);
    }
    if (this.life !== life) return;
    world.checked(machine);
    this.#arm();
  }

  protected stepped(peer: Peer, event: PeerEvent): PeerEffect[] {
    const machine = this.#machine;
    try {
      return peer.step(event, machine.now(), wallMs(machine.world.wallNow() + machine.wallOffset));
    } catch (error) {
      const why = error instanceof Error ? (error.stack ?? error.message) : String(error);
      throw new InvariantViolation('a core never throws', `${machine.id}, on ${event.type}: ${why}`);
    }
  }

  #arm(): void {
    const at = this.peer?.nextWake();
    if (at === undefined || (this.#wakeAt !== undefined && this.#wakeAt <= at)) return;
    this.#wakeAt = at;
    const { life } = this;
    const machine = this.#machine;
    const { world } = machine;
    const due = Math.max(machine.worldTimeOf(at), world.now + TIMER_MS);
    machine.at(due, () => {
      if (this.life !== life || this.#wakeAt !== at) return;
      this.#wakeAt = undefined;
      // Put off since: the driver moves its timer then.
      if ((this.peer?.nextWake() ?? Number.POSITIVE_INFINITY) > machine.now()) return this.#arm();
      this.#sleeps(world.now);
      const stall = machine.stallMs;
      if (stall === 0) return machine.post({ type: 'tick', lateMs: world.now - due });
      this.#wakeAt = Number.NEGATIVE_INFINITY;
      machine.after(stall, () => {
        if (this.life !== life) return;
        this.#wakeAt = undefined;
        machine.post({ type: 'tick', lateMs: world.now - due });
      });
    });
  }

  protected run(effect: PeerEffect): void {
    const writer = this.#writer;
    const machine = this.#machine;
    const { world, engine } = machine;
    if (writer === undefined) return;
    switch (effect.type) {
      case 'persist':
        machine.log.appended(machine.id, effect.ops, (index) => this.peer?.termAt(index));
        return writer.persist(effect.persistId, effect.ops);
      case 'write-state':
        return writer.writeState(effect.puts, effect.applied);
      case 'keep-submission':
        return writer.keep(effect.submission, () =>
          machine.post({ type: 'submission-kept', id: effect.submission.id }),
        );
      case 'drop-submissions':
        return writer.drop(effect.ids);
      case 'send':
        return this.#send(effect, writer);
      case 'publish':
        return world.network.publish(machine, effect);
      case 'probe-boot':
        return world.network.probeBoot(machine, effect.peer, effect.attempt);
      case 'dial':
        return world.network.dial(machine, effect.peer);
      case 'hang-up':
        return world.network.hangUp(machine, effect.peer);
      case 'peers':
        return world.network.wanted(machine, effect.wanted);
      case 'credentials-changed':
        return;
      case 'incarnation':
        return writer.local('incarnation', String(effect.incarnation));
      case 'tie-breaker':
        throw new Error('this world has no tie-breaker');
      case 'tie-breaker-memory':
        return writer.local(MEMORY_KEY, effect.text, () =>
          machine.post({ type: 'tie-breaker-reply', id: effect.id, reply: { value: null } }),
        );
      case 'runtime':
        return engine.run(effect.effect);
      case 'lease-deadline':
        // The supervisor fences at the deadline that it already has.
        if (effect.deadline === undefined) return;
        this.renewals.check(this.#event, effect.deadline);
        return machine.boot.set(effect.key, effect.deadline, effect.stopAllowanceMs);
      case 'confirm-deadlines':
        return machine.post({ type: 'deadlines-confirmed', kind: effect.kind });
      case 'fetch-entries':
        return world.network.fetchEntries(machine, effect.from, effect.to, effect.peers);
      case 'fetch-snapshot':
        return world.network.fetchSnapshot(machine, effect);
      case 'client-reply':
        return world.replied(effect.requestId, effect.result);
      case 'rejoin':
        throw new Error(`nobody has begun epoch ${effect.epochId}`);
      case 'notify':
        return world.noticed(machine, effect.notice);
    }
  }

  #send(effect: Extract<PeerEffect, { type: 'send' }>, writer: DiskWriter): void {
    const machine = this.#machine;
    const { world } = machine;
    if (effect.channel === 'lease' && effect.message.type === 'lease-renew') this.renewals.sent(effect.message.seq);
    const send = (): void => {
      if (effect.channel === 'raft') {
        machine.log.sent(machine.id, effect.to, effect.message, machine.disk);
        world.watch.sent(machine, effect.to, effect.message);
      }
      world.network.send(machine, effect.to, effect);
    };
    return effect.afterPersist ? writer.after(send) : send();
  }
}
