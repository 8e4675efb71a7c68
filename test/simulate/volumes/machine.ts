import { EMPTY_HEADER, isPromotable } from '#features/data/replication/core/copy.ts';
import type { CopyPlan } from '#features/data/replication/core/primary-state.ts';
import type { NodeId } from '#model/ids.ts';
import { Copy, type CopyClient } from './copy.ts';
import { blocksOf, Disk } from './disk.ts';
import { Mount } from './mount.ts';
import { Primary } from './primary.ts';
import type { View } from './records.ts';
import type { World } from './world.ts';

const PROPOSE_AGAIN_MS = 700;

/** A machine with its disk, its volume server, and the part of its agent that opens the volume. */
export class Machine {
  readonly world: World;
  readonly id: NodeId;
  disk = new Disk();
  /** An earlier state of the disk, to roll back to. */
  snapshot = new Disk();
  view: View;
  isOn = true;
  /** As a replica it answers like 0.8.0, which does not say whether it has crashed. */
  isOfEarlierRelease: boolean;
  /** When the cluster last heard from it. */
  heardAt = 0;
  slowUntil = 0;
  fullUntil = 0;
  isolatedUntil = 0;
  /** What it sends to another machine is held back until then. */
  readonly blockedUntil = new Map<Machine, number>();
  copy: Copy | undefined;
  mount: Mount | undefined;
  diskOperations = 0;
  /** Pieces of its copy that resyncs have compared. */
  comparedPieces = 0;
  /** Counts the processes of the volume server. */
  #process = 0;
  #proposeAt = 0;

  constructor(world: World, id: NodeId) {
    this.world = world;
    this.id = id;
    this.view = world.records.view;
    this.isOfEarlierRelease = world.rng.next() < 0.2;
  }

  onDisk(done: () => void): void {
    const { world } = this;
    const process = this.#process;
    this.diskOperations++;
    world.at(Math.max(world.now, this.slowUntil) + world.rng.next() * world.diskMs, () => {
      if (process !== this.#process) return;
      this.diskOperations--;
      done();
    });
  }

  writeBlock(block: number, value: number, checksum = value): void {
    this.world.oracle.beforeWrite(this, block, value, checksum);
    this.disk.write(block, value, checksum);
  }

  /** It does not check the term against its records, so that the copy core has to refuse. */
  accept(term: number, client: CopyClient): Copy | undefined {
    const ownTerm = this.mount?.term ?? 0;
    if (term <= ownTerm) return undefined;
    if (ownTerm > 0) this.unmount();
    return new Copy(this, client);
  }

  unmount(): void {
    this.#stopPrimary();
    this.mount = undefined;
  }
  #stopPrimary(): void {
    const primary = this.mount?.primary;
    if (this.mount !== undefined) this.mount.primary = undefined;
    primary?.stop();
  }

  killServer(): void {
    const writing = this.copy?.writing;
    for (const [block, value, checksum] of writing === undefined ? [] : blocksOf(writing))
      if (this.world.rng.next() < 0.5) this.writeBlock(block, value, checksum);
    const wasOpen = this.copy?.state !== undefined;
    this.#stopPrimary();
    this.copy?.end();
    if (wasOpen) this.disk.isClosed = false;
    this.#process++;
    this.diskOperations = 0;
  }

  cutPower(): void {
    const own = this.mount?.primary?.connections.values() ?? [];
    const incoming = this.world.machines.map(({ mount }) => mount?.primary?.connections.get(this.id));
    // Otherwise what is on its way still arrives, followed by a reset.
    if (!this.world.hasFaults || this.world.rng.next() < 0.7)
      for (const connection of [...own, ...incoming]) if (connection !== undefined) connection.isSilent = true;
    this.killServer();
    this.mount = undefined;
    this.isOn = false;
    this.disk.cutPower(this.world.rng);
  }

  /** Stands for the reset of a damaged copy. */
  discardCopy(): void {
    const { term } = this.disk.header.read(0);
    this.unmount();
    this.killServer();
    this.disk = new Disk();
    this.disk.header.write(0, { ...EMPTY_HEADER, term });
    this.disk.header.sync();
    this.disk.isReplaced = true;
  }

  plan(): CopyPlan {
    const { copies, minCopies, machines, lost, moveTo } = this.world;
    const { inSync, stale } = this.view.volume;
    const ranked = new Set([...(moveTo ? [moveTo] : []), ...inSync, ...stale.toReversed(), ...machines.map(idOf)]);
    const targets = [...ranked].filter((node) => node !== this.id && !lost.includes(node)).slice(0, copies - 1);
    return { copies, minCopies, targets, lost };
  }

  learn(view: View): void {
    if (view.index <= this.view.index) return;
    this.view = view;
    this.reconcile();
  }

  reconcile(): void {
    if (!this.isOn) return;
    const { volume, holder } = this.view;
    const isResting = holder === undefined && volume.inSync.includes(this.id) && this.world.resting?.includes(this.id);
    const isHolder = holder === this.id || isResting === true;
    const generation = isResting ? undefined : this.view.generation;
    if (isHolder && this.mount !== undefined) {
      const isFollowed = this.mount.term > 0 && volume.term > this.mount.term;
      if (this.mount.generation !== generation || (isFollowed && volume.mountId !== this.mount.id)) this.unmount();
      else if (isFollowed) this.#stopPrimary();
    }
    if (isHolder) this.mount ??= new Mount(this, generation);
    const { mount } = this;
    if (mount?.primary !== undefined) {
      if (volume.term === mount.term) mount.primary.post({ type: 'record', record: volume });
      const plan = this.plan();
      if (JSON.stringify(plan) !== JSON.stringify(mount.primary.state?.plan))
        mount.primary.post({ type: 'plan', plan });
    } else if (mount !== undefined && (mount.term === 0 ? isHolder : volume.mountId === mount.id)) this.#open(mount);
  }

  #open(mount: Mount): void {
    const { world } = this;
    const { revision, inSync, checkpoint } = this.view.volume;
    if (world.now < this.#proposeAt) return;
    this.#proposeAt = world.now + PROPOSE_AGAIN_MS;
    if (!isPromotable(this.disk.header.read(0), checkpoint) && world.defect !== 'rollback-unnoticed')
      return world.propose(this, 'replication.withdraw', { revision, reason: 'its disk was replaced' });
    const lost = inSync.filter((node) => node !== this.id && world.lost.includes(node));
    // 0.3.0 drops them with the new term. Later releases leave that to the primary.
    const drop = world.rng.next() < 0.5 ? lost.slice(0, Math.max(0, inSync.length - world.minCopies)) : [];
    const process = this.#process;
    const isNewAtRest = mount.isAtRest && mount.term === 0;
    const name = isNewAtRest ? 'replication.open-at-rest' : 'replication.open';
    world.propose(this, name, { revision, mountId: mount.id, ...(!isNewAtRest && { drop }) }, (view) => {
      if (process !== this.#process || mount !== this.mount || mount.primary !== undefined) return;
      if (view.volume.term <= mount.term) return;
      mount.term = view.volume.term;
      mount.primary = new Primary(this, mount, view.volume);
      this.learn(view);
    });
  }
}

export const idOf = ({ id }: Machine): NodeId => id;
