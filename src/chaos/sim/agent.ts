import { createPeer, type Peer } from '../../core/peer/peer.ts';
import type { PeerOptions } from '../../core/peer/options.ts';
import { nextIncarnation } from '../../core/peer/rollback.ts';
import type { PeerEffect, PeerEvent } from '../../core/peer/types.ts';
import { incarnation, wallMs } from '../../model/ids.ts';
import { InvariantViolation } from './invariant-violation.ts';
import { DiskWriter, type Snapshot } from './disk.ts';
import { flawedRestore, inOneStep } from './flawed-disk.ts';
import { readCommand } from './frozen.ts';
import type { Machine } from './machine.ts';
import { RenewalWatch } from './renewal-watch.ts';
import { sleepGuard, TIMER_MS } from './sleep-guard.ts';
import { FEATURE_CORES } from '../../features/cores.ts';

// The agent of a simulated machine: the real peer core, and around it the driver's rules (persist, then send, then notify) as the
// real agent keeps them.

export class SimAgent {
  readonly #machine: Machine;
  readonly #seeds: PeerOptions['seeds'];
  /** Undefined while no agent runs. */
  peer: Peer | undefined;
  /** Another one after every start and end: what an earlier life left under way comes to nothing. */
  life = 0;
  #writer: DiskWriter | undefined;
  readonly #queue: { readonly event: PeerEvent; readonly life: number }[] = [];
  #posting = false;
  #wakeAt: number | undefined;
  readonly #sleeps: (now: number) => void;
  readonly #renewals: RenewalWatch;
  #event: PeerEvent | undefined;

  constructor(machine: Machine, seeds: PeerOptions['seeds']) {
    this.#machine = machine;
    this.#seeds = seeds;
    this.#sleeps = sleepGuard(machine.id);
    this.#renewals = new RenewalWatch(machine);
  }

  // ---- its life ----------------------------------------------------------------------------------------------------------

  start(): void {
    const machine = this.#machine;
    const { world } = machine;
    const life = ++this.life;
    machine.epochs.prepare();
    const { consensus, state, pending } = flawedRestore(world, machine, machine.disk.restore());
    world.disturbed();
    const { lived: before, seeds, epoch } = machine.epochs.options();
    const lives = Math.max(Number(machine.disk.local.get('incarnation') ?? '0'), before);
    const lived = world.has('forgets-life') ? 1 : nextIncarnation(lives);
    world.invariants.restarted(machine.id);
    const { hardState, entries, snapshot, mayVote } = consensus;
    const lastIndex = entries.at(-1)?.index ?? snapshot.index;
    machine.log.restored(machine.id, { hardState, lastIndex }, entries, mayVote);
    this.#writer = this.#newWriter(life);
    this.#writer.local('incarnation', String(lived));
    // The real agent says nothing until this is durable.
    machine.disk.local.set('incarnation', String(lived));
    this.peer = createPeer(
      {
        self: machine.id,
        config: world.configOf(machine),
        seed: `${world.seed}/${machine.index}/${life}`,
        incarnation: incarnation(lived),
        consensus,
        state,
        pending: world.has('forget-submissions') ? [] : pending,
        seeds: [...this.#seeds, ...seeds],
        ...(epoch === undefined ? {} : { epoch }),
        rank: machine.index / 100,
        adoptedLeases: machine.boot.kept(),
        read: readCommand,
        features: FEATURE_CORES,
      },
      machine.now(),
    );
    machine.post({ type: 'host-facts', head: world.hostFacts(machine) });
    if (machine.engine.up) machine.engine.list(world.has('blind-listing'));
    this.#loadLoop(life);
  }

  /** Returns what was on its way to the disk. */
  stop(): ReturnType<DiskWriter['lose']> {
    this.life += 1;
    // Known from here on without asking the peer.
    void this.#machine.epoch;
    const last = this.#writer?.lose();
    this.#writer = undefined;
    this.peer = undefined;
    this.#wakeAt = undefined;
    this.#renewals.clear();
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
    const { world } = machine;
    return new DiskWriter(
      machine.disk,
      (sync, done) =>
        this.#write(sync, () => {
          if (this.life === life) done();
        }),
      (persistId) => machine.post({ type: 'persisted', persistId }),
      (index) => machine.post({ type: 'state-written', index }),
      {
        skipWait: world.has('vote-before-fsync'),
        skipState: world.has('applied-without-state'),
        skipApplied: world.has('state-without-applied'),
        skipTruncate: world.has('skips-truncate'),
        skipFsync: world.has('durable-too-soon'),
        skipWritten: world.has('never-written'),
      },
    );
  }

  #write(sync: boolean, done: () => void): void {
    const machine = this.#machine;
    machine.after(sync ? machine.world.fsyncMs(machine) : 0.05, () => machine.whenDiskWrites(done));
    const happens = sync ? machine.atNextWrite : undefined;
    if (happens === undefined) return;
    machine.atNextWrite = undefined;
    machine.world.after(0.1, happens);
  }

  installSnapshot(snapshot: Snapshot): void {
    const machine = this.#machine;
    if ((snapshot.epoch ?? '') !== machine.epoch) return;
    machine.log.snapshot(machine.id, snapshot);
    this.#writer?.install(snapshot, () => {
      machine.log.takenBack(machine.id, snapshot.index + 1);
      machine.world.tally.snapshots += 1;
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
    const { trace } = world;
    trace.event(world.now, machine.index, event);
    if (world.has('refusal-kills')) machine.engine.flaws.refused(event);
    const effects = world.meter?.step(machine, () => this.#stepped(peer, event)) ?? this.#stepped(peer, event);
    for (const effect of effects) {
      if (this.life !== life) return;
      if (world.crashesNow(machine)) {
        // What it has applied is committed, and a client may have been told.
        world.checked(machine);
        return machine.powerOff();
      }
      trace.effect(effect);
      this.#event = event;
      this.#run(effect);
    }
    if (this.life !== life) return;
    world.checked(machine);
    this.#arm();
  }

  #stepped(peer: Peer, event: PeerEvent): PeerEffect[] {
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
      const stall = world.stallOf(machine);
      if (stall === 0) return machine.post({ type: 'tick', lateMs: world.now - due });
      this.#wakeAt = Number.NEGATIVE_INFINITY;
      machine.after(stall, () => {
        if (this.life !== life) return;
        this.#wakeAt = undefined;
        machine.post({ type: 'tick', lateMs: world.now - due });
      });
    });
  }

  #run(effect: PeerEffect): void {
    const writer = this.#writer;
    const machine = this.#machine;
    const { world, engine } = machine;
    if (writer === undefined) return;
    switch (effect.type) {
      case 'persist':
        if (world.has('one-step-voters')) inOneStep(effect.ops);
        machine.log.appended(machine.id, effect.ops, (index) => this.peer?.termAt(index));
        return writer.persist(effect.persistId, effect.ops);
      case 'write-state':
        if (world.has('start-without-lease')) engine.flaws.startAtOnce(effect.puts);
        if (world.has('loses-adopted')) engine.flaws.loseAdopted(effect.puts);
        return writer.writeState(effect.puts, effect.applied);
      case 'keep-submission':
        return writer.keep(effect.submission, () => {
          world.invariants.kept(effect.submission.id);
          if (world.has('early-acceptance'))
            world.invariants.acknowledged(machine.log, effect.submission.id, effect.submission.spec.name);
          machine.post({ type: 'submission-kept', id: effect.submission.id });
        });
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
      case 'runtime':
        return engine.run(effect.effect);
      case 'lease-deadline':
        // The supervisor fences at the deadline that it already has.
        if (effect.deadline === undefined) return;
        return machine.boot.set(
          effect.key,
          this.#renewals.counted(this.#event, effect.deadline),
          effect.stopAllowanceMs,
        );
      case 'fetch-entries':
        return world.network.fetchEntries(machine, effect.from, effect.to, effect.peers);
      case 'fetch-snapshot':
        return world.network.fetchSnapshot(machine, effect);
      case 'client-reply':
        return world.replied(effect.requestId, effect.result);
      case 'rejoin':
        return machine.epochs.rejoin(effect.epochId);
      case 'notify':
        engine.flaws.noticed(effect.notice);
        return world.noticed(machine, effect.notice);
    }
  }

  #send(effect: Extract<PeerEffect, { type: 'send' }>, writer: DiskWriter): void {
    const machine = this.#machine;
    const { world } = machine;
    if (effect.channel === 'lease' && effect.message.type === 'lease-renew') this.#renewals.sent(effect.message.seq);
    const send = (): void => {
      if (effect.channel === 'raft') {
        machine.log.sent(machine.id, effect.to, effect.message, machine.disk);
        world.rollbacks.sent(machine, effect.message);
        world.watch.sent(machine, effect.to, effect.message);
      }
      world.network.send(machine, effect.to, effect);
    };
    return effect.afterPersist ? writer.after(send) : send();
  }
}
