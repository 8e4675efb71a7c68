import type { VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { Digest, FromCopy } from '#features/data/replication/core/messages.ts';
import type { PrimaryEffect, PrimaryEvent, PrimaryState } from '#features/data/replication/core/primary-state.ts';
import { createPrimary, nextTick, stepPrimary } from '#features/data/replication/core/primary.ts';
import { assertNever, type NodeId } from '#model/ids.ts';
import { Connection } from './connection.ts';
import { Copy } from './copy.ts';
import { blocksOfPiece, decode, encode, GEOMETRY } from './disk.ts';
import type { Machine } from './machine.ts';
import type { Mount } from './mount.ts';
import { check } from './oracle.ts';

/** Runs the real primary core for one term. */
export class Primary {
  state: PrimaryState | undefined;
  readonly term: number;
  readonly connections = new Map<NodeId, Connection>();
  readonly #machine: Machine;
  readonly #mount: Mount;
  readonly #copy: Copy;
  /** The latest digest of each piece of each replica. */
  readonly #digests = new Map<string, Digest>();
  #tickAt = Number.POSITIVE_INFINITY;

  constructor(machine: Machine, mount: Mount, record: VolumeRecord) {
    const { world, id: self } = machine;
    const { term } = record;
    this.term = term;
    this.#machine = machine;
    this.#mount = mount;
    this.#copy = new Copy(machine, {
      isLocal: true,
      written: () => this.post({ type: 'written' }),
      ended: () => mount.primary === this && machine.unmount(),
      reply: (message) => {
        if (message.type !== 'state') return this.#onReply(self, message);
        const config = world.defect === 'no-window' ? { ...world.config, windowBytes: 1e9 } : world.config;
        const own = {
          marks: this.#copy.state?.marks ?? new Map(),
          own: message,
          hasCrashed: mount.history === undefined && this.#copy.state?.hasCrashed === true,
          damaged: [],
        };
        this.state = createPrimary({ config, term, record, plan: machine.plan(), self, ...own }, world.now);
        mount.resume();
      },
    });
    this.#copy.receive({ type: 'hello', term });
  }

  stop(): void {
    this.state = undefined;
    this.#copy.end();
    for (const connection of this.connections.values()) connection.close();
  }

  /** Returns the number of effects. */
  post(event: PrimaryEvent): number {
    const { state } = this;
    const { world, id } = this.#machine;
    if (state === undefined) return 0;
    if (world.defect === 'newcomer-not-awaited')
      for (const link of state.links.values())
        if (link.acked > 0 && !state.record.inSync.includes(link.node)) link.acked = state.seq + 1;
    const effects = stepPrimary(state, event, world.now);
    if (world.defect === 'detached-checkpoint' && state.isDetached) state.checkpoint = state.period;
    this.#copy.hasRecovered = state.recovery === 'done';
    if (event.type === 'written' && state.recovery !== 'done') world.counts.adoptedPieces++;
    if (event.type !== 'tick' || effects.length > 0) world.trace?.(id, { term: this.term, event, effects });
    for (const effect of effects) this.#run(state, effect);
    const at = nextTick(state, world.now) + (world.defect === 'late-tick' ? 1000 : 0);
    if (at !== this.#tickAt && Number.isFinite(at)) world.at(at, () => at === this.#tickAt && this.post(TICK));
    this.#tickAt = at;
    return effects.length;
  }

  /** A tick before the time that the core asked for must find nothing to do. */
  checkAsleep(): void {
    const { world, id } = this.#machine;
    if (world.now < this.#tickAt) check(this.post(TICK) === 0, 'next-tick', () => `${id} slept with work due`);
  }

  checkReports(): void {
    const { corruptedPieces } = this.#machine.world.oracle;
    for (const { node, differing } of this.state?.links.values() ?? [])
      for (const piece of differing)
        check(corruptedPieces.has(piece), 'scrub', () => `piece ${piece} of ${node} is wrongly reported to differ`);
  }

  #run(state: PrimaryState, effect: PrimaryEffect): void {
    const machine = this.#machine;
    const { world } = machine;
    switch (effect.type) {
      case 'send':
        if (effect.node === machine.id) return this.#copy.receive(effect.message);
        if (effect.message.type === 'digest' && state.links.get(effect.node)?.phase === 'resyncing')
          world.machine(effect.node).comparedPieces++;
        return this.connections.get(effect.node)?.send(effect.message);
      case 'send-piece': {
        const { node, piece, period } = effect;
        const isDifferent = this.#digests.get(`${node} ${piece}`)?.hash !== machine.disk.digest(piece).hash;
        const isNeeded = isDifferent || world.oracle.corruptedPieces.has(piece);
        check(isNeeded, 'only-changes', () => `${node} is sent piece ${piece}, which it has`);
        world.counts.resyncedPieces++;
        const [length, data] = [GEOMETRY.pieceBytes, encode(machine.disk.piece(piece))];
        const checksums = encode(blocksOfPiece(piece).map((block) => machine.disk.checksums[block] ?? 0));
        const write = { offset: piece * length, length, data, ...(world.defect !== 'new-checksums' && { checksums }) };
        return this.connections.get(node)?.send({ type: 'write', period, ...write });
      }
      case 'connect': {
        const { node } = effect;
        const connection = new Connection(machine, world.machine(node), this.term, {
          connected: () => this.post({ type: 'connected', node }),
          reply: (message) => this.#onReply(node, message),
          closed: () => this.post({ type: 'disconnected', node, error: 'the connection was closed' }),
        });
        return void this.connections.set(node, connection);
      }
      case 'disconnect':
        return this.connections.get(effect.node)?.close();
      case 'propose': {
        const { inSync } = effect.proposal;
        if (world.defect === 'uncommitted-removal' && inSync.length < state.record.inSync.length) {
          state.record = { ...state.record, inSync };
          world.after(0, () => this.post(TICK));
        }
        return world.propose(machine, 'replication.members', effect.proposal);
      }
      case 'accept-uncertain':
        return machine.onDisk(() => this.post({ type: 'recovered' }));
      case 'give-up':
        check(
          effect.cause === 'damaged' || machine.disk.hasLostWrites,
          'diverged',
          () => `${machine.id} takes its copy for one that was rolled back`,
        );
        return machine.discardCopy();
      case 'repaired':
        return;
      case 'answer':
        return this.#mount.answered(effect.request);
      default:
        assertNever(effect, 'primary effect');
    }
  }

  #onReply(node: NodeId, message: FromCopy): void {
    const { disk, world } = this.#machine;
    if (message.type === 'state' && world.defect === 'full-resync')
      return void this.post({ type: 'reply', node, message: { ...message, checkpoint: 0 } });
    if (message.type === 'state' && message.bookmark !== undefined) {
      const bookmark = { ...message.bookmark };
      if (world.defect === 'bookmark-hides-writes') bookmark.period = Number.MAX_SAFE_INTEGER;
      if (world.defect === 'bookmark-too-far') bookmark.extent++;
      this.post({ type: 'reply', node, message: { ...message, bookmark } });
      if (this.state?.links.get(node)?.resync?.skipped) world.counts.resumedResyncs++;
      return;
    }
    if (message.type === 'state' || message.type === 'flushed') return void this.post({ type: 'reply', node, message });
    const { piece } = message;
    const hasRepaired = message.type === 'data' && this.#heal(piece, decode(message.data));
    const ours = { ...disk.digest(piece), ...(world.defect === 'damage-ignored' && { isDamaged: false }) };
    if (message.type === 'data')
      return void this.post({
        type: 'fetched',
        node,
        piece,
        data: message.data,
        hasRepaired,
        isDamaged: ours.isDamaged,
      });
    this.#digests.set(`${node} ${piece}`, message);
    this.post({ type: 'compared', node, piece, theirs: message, ours });
  }

  #heal(piece: number, received: readonly number[]): boolean {
    const { disk, world } = this.#machine;
    const healed = blocksOfPiece(piece).filter((one, i) => disk.isDamaged(one) && disk.checksums[one] === received[i]);
    for (const block of healed) this.#machine.writeBlock(block, disk.checksums[block] ?? 0);
    world.counts.healedBlocks += healed.length;
    return healed.length > 0;
  }
}

const TICK: PrimaryEvent = { type: 'tick' };
