import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import type { TLSSocket } from 'node:tls';
import { readMounts } from '#adapters/host/mounts.ts';
import { nextPart } from '#core/backup/reading-budget.ts';
import type { DataSetId } from '#model/backups.ts';
import { GEOMETRY } from '../core/messages.ts';
import { piecesOf } from '../core/scan.ts';
import { ReplicaListener, serveCopy } from './connections.ts';
import type { AgentCalls, Grant, MountView, OpenRequest, ServerCalls } from './control.ts';
import { copyDir, damageOf, removeCopyDir } from './copy-layout.ts';
import { CopyOpener } from './copy-opener.ts';
import { DivergedCopy } from './copy-runner.ts';
import type { CopyFiles } from './copy-files.ts';
import { flush } from './file-system.ts';
import type { InterruptedMount } from './latest-writes.ts';
import { type MountDependencies, MountedVolume } from './mounted-volume.ts';
import { describeDiskError, type PrimaryRunner } from './primary-runner.ts';
import { timesOf } from './status.ts';
import { writtenSince } from './written-ranges.ts';

const SCRUB_POLL_MS = 20;
/** A hard disk reads this in about a second, during which the application shares it. */
const SCRUB_PART_BYTES = 128 * 1024 ** 2;

/** Whoever has a copy open. */
interface User {
  readonly term: number;
  /** Resolves when it has closed the copy. */
  end(): Promise<void>;
}

/** All copies on one machine: those that are mounted here, and those that follow a primary elsewhere. */
export class VolumeServer {
  readonly #deps: MountDependencies;
  readonly #opener: CopyOpener;
  readonly #mounts = new Map<DataSetId, MountedVolume>();
  readonly #users = new Map<string, User>();
  /** Why a copy's last connection failed here, until its primary has been told. */
  readonly #errors = new Map<string, string>();
  /** The connection of each copy that follows a primary. */
  readonly #followed = new Map<string, TLSSocket>();
  readonly #listener = new ReplicaListener((grant, socket) => this.#follow(grant, socket));
  #working = 0;

  constructor(dataDir: string, agent: AgentCalls, onChange: () => void) {
    this.#deps = { dataDir, agent, onChange };
    this.#opener = new CopyOpener(dataDir);
  }

  async adoptMounts(): Promise<void> {
    for (const volume of await MountedVolume.adoptAll(this.#deps)) {
      this.#mounts.set(volume.set, volume);
      this.#users.set(volume.id, { term: 0, end: () => volume.abort() });
    }
  }

  mounts(): MountedVolume[] {
    for (const [set, volume] of this.#mounts) if (volume.phase === 'closed') this.#mounts.delete(set);
    return [...this.#mounts.values()];
  }

  /** The mount table grows with the volumes, so it is read once for all of them. */
  views(): MountView[] {
    const volumes = this.mounts();
    const table = volumes.length > 0 ? readMounts() : [];
    return volumes.map((volume) => volume.view(table));
  }

  isIdle = (): boolean => this.mounts().length === 0 && this.#followed.size + this.#working === 0;

  /** Makes `user` the only one of a copy. Resolves when the one before has closed it. */
  #take(id: string, user: User): Promise<void> {
    const before = this.#users.get(id);
    if (before !== undefined && before.term > user.term) throw new Error('the copy belongs to a newer primary');
    const free = before?.end() ?? Promise.resolve();
    this.#users.set(id, user);
    return free;
  }

  async #seize(id: string): Promise<void> {
    this.#listener.revoke(id);
    const free: Promise<void> = this.#take(id, { term: Number.POSITIVE_INFINITY, end: () => free });
    await free;
  }

  #follow({ set, id, term }: Grant, socket: TLSSocket): void {
    const log = (fields: object, message: string): void =>
      void this.#deps.agent.log({ level: 'error', fields: { set, ...fields }, message });
    const serve = async (): Promise<void> => {
      const end = (): Promise<void> => {
        socket.destroy();
        return done;
      };
      await this.#take(id, { term, end });
      if (socket.destroyed) return;
      const onDamage = (damage: string): void => log({ damage }, 'a copy is damaged, and is resynced; check this disk');
      await serveCopy(socket, await this.#opener.toFollow(set, id, onDamage), term).catch(async (error: unknown) => {
        if (error instanceof DivergedCopy) await this.#setAside(id);
        throw error;
      });
    };
    this.#followed.set(id, socket);
    const done: Promise<void> = serve()
      .catch((error: Error) => {
        this.#errors.set(id, 'code' in error || damageOf(error) ? describeDiskError(error) : error.message);
        log({ error: error.message }, 'a copy cannot follow its primary');
      })
      .finally(() => {
        if (this.#followed.get(id) === socket) this.#followed.delete(id);
        socket.destroy();
      });
  }

  /** The agent saves a copy of an unknown volume as a branch. */
  #setAside(id: string): Promise<void> {
    return this.#opener.rename(id, randomBytes(16).toString('hex'));
  }

  async #openFiles(request: OpenRequest, interrupted?: InterruptedMount): Promise<CopyFiles> {
    const { id, mode, parent } = request;
    if (mode !== 'create' && parent !== undefined && !existsSync(copyDir(this.#deps.dataDir, id))) {
      await this.#seize(parent);
      await this.#opener.rename(parent, id);
    }
    return await this.#opener.asPrimary(request, interrupted);
  }

  #isInUse = (id: string): boolean => this.#followed.has(id) || this.mounts().some((volume) => volume.id === id);

  /** Runs `work` on a copy that is not in use. A primary that connects meanwhile waits. */
  async #whileUnused<T>(id: string, work: () => Promise<T>): Promise<T> {
    const { promise: ended, resolve } = Promise.withResolvers<void>();
    const free = this.#take(id, { term: this.#users.get(id)?.term ?? 0, end: () => ended });
    this.#working++;
    return await free.then(work).finally(() => {
      this.#working--;
      resolve();
    });
  }

  #mounted(set: DataSetId): MountedVolume {
    const volume = this.#mounts.get(set);
    if (volume?.phase !== 'mounted') throw new Error(`the replicated volume of ${set} is not mounted here`);
    return volume;
  }

  #runnerOf(mountId: string): { volume: MountedVolume; runner: PrimaryRunner } {
    const volume = this.mounts().find((one) => one.mountId === mountId);
    if (volume?.phase !== 'mounted' || volume.runner === undefined) throw new Error('that mount is gone');
    return { volume, runner: volume.runner };
  }

  readonly calls: Omit<ServerCalls, 'hello'> = {
    open: async (request) => {
      const { set, id, term, mountId, mode } = request;
      const before = this.#mounts.get(set);
      if (mode === 'resume') {
        if (before?.mountId !== mountId || before.phase !== 'orphaned') throw new Error('that mount is gone');
        this.#users.set(id, { term, end: () => before.abort() });
        return await before.open(request, (interrupted) => this.#openFiles(request, interrupted));
      }
      const volume = new MountedVolume(this.#deps, request);
      const free = Promise.all([this.#take(id, { term, end: () => volume.abort() }), before?.abort()]);
      this.#listener.revoke(id);
      this.#mounts.set(set, volume);
      const opened = volume.open(request, () => free.then(() => this.#openFiles(request)));
      this.#deps.onChange();
      return await opened;
    },
    inspect: async (request) =>
      this.#isInUse(request.id)
        ? { isInUse: true }
        : await this.#whileUnused(request.id, () => this.#opener.inspect(request)),
    prefetch: ({ id }) => this.#opener.prefetch(id),
    update: async ({ set, term, ...settings }) => {
      const volume = this.#mounts.get(set);
      if (volume?.term === term) volume.update(settings);
    },
    close: async ({ mountId, force }) => {
      const volume = this.mounts().find((one) => one.mountId === mountId);
      await (force ? volume?.abort() : volume?.close());
    },
    handOver: async ({ mountId }) => {
      const volume = this.mounts().find((one) => one.mountId === mountId);
      if (volume !== undefined)
        await new Promise<void>((resolve, reject) => volume.close(resolve).then(resolve, reject));
    },
    detach: async ({ mountId }) => this.#runnerOf(mountId).runner.post({ type: 'detach' }),
    setAside: async ({ mountId }) => {
      await flush(this.#runnerOf(mountId).volume.dir);
      // A primary that has connected meanwhile has ended the mount, and may be resyncing the copy.
      const { volume, runner } = this.#runnerOf(mountId);
      const { isDetached, isDirty, completed, seq } = runner.state;
      if (!isDetached || (!isDirty && completed === seq)) return false;
      await this.#whileUnused(volume.id, () => this.#setAside(volume.id));
      return true;
    },
    flush: async ({ set }) => void (await flush(this.#mounted(set).dir)),
    times: async ({ set }) => timesOf((this.#mounted(set).runner as PrimaryRunner).state, performance.now()),
    writtenSince: async ({ set, since }) => writtenSince(this.#mounted(set), since),
    scrub: async ({ set }) => {
      const volume = this.#mounted(set);
      const before = volume.view().status;
      volume.runner?.post({ type: 'scrub' });
      const links = [...(volume.runner?.state.links.values() ?? [])].filter(({ phase }) => phase === 'streaming');
      const since = links.map((link) => link.since);
      if (links.length === 0) throw new Error('no other copy is in sync, so there is nothing to compare');
      const isInterrupted = (): boolean =>
        volume.phase !== 'mounted' || links.some((link, i) => link.since !== since[i]);
      const { repairing, lost } = volume.runner?.state ?? {};
      const isBusy = (): boolean => links.some(({ scan }) => scan !== undefined) || (repairing?.size ?? 0) > 0;
      while (!isInterrupted() && isBusy()) await delay(SCRUB_POLL_MS);
      if (isInterrupted()) throw new Error('the comparison was interrupted; try again');
      const { status: after, hasDiskError } = volume.view();
      if (hasDiskError) throw new Error(`the primary cannot use its copy: ${after.error}`);
      const differingPieces = links.reduce((sum, link) => sum + link.differing.size, lost?.size ?? 0);
      const comparedBytes = after.comparedBytes - before.comparedBytes;
      return { ...after, differingPieces, comparedBytes, repairedPieces: after.repairedPieces - before.repairedPieces };
    },
    scrubPart: async ({ set, doneBytes }) => {
      const volume = this.#mounted(set);
      const runner = volume.runner as PrimaryRunner;
      const { marks, config } = runner.state;
      const links = [...runner.state.links.values()].filter(({ phase }) => phase === 'streaming');
      if (links.length === 0 || links.some(({ scan }) => scan)) throw new Error('no copy can be compared now');
      const totalBytes = marks.size * GEOMETRY.extentBytes;
      const { start, end } = nextPart(doneBytes, totalBytes, SCRUB_PART_BYTES);
      const all = [...marks.keys()].sort((a, b) => a - b);
      runner.post({ type: 'scrub', extents: all.slice(start / GEOMETRY.extentBytes, end / GEOMETRY.extentBytes) });
      const scans = links.map(({ scan }) => scan);
      while (volume.phase === 'mounted' && links.some(({ scan }, i) => scan && scan === scans[i]))
        await delay(SCRUB_POLL_MS);
      if (runner.diskError || scans.some((scan) => scan && scan.asked - scan.inFlight.size < piecesOf(config, scan)))
        throw new Error('the comparison was interrupted');
      return { end: Math.min(end, totalBytes), totalBytes };
    },
    grant: async (grant) => {
      const error = this.#errors.get(grant.id);
      if (this.#errors.delete(grant.id)) throw new Error(error);
      return this.#listener.grant(grant);
    },
    take: (handover) => this.#listener.take(handover),
    seize: ({ id }) => this.#seize(id),
    remove: async ({ id }) => {
      if (this.#isInUse(id)) return;
      this.#listener.revoke(id);
      await this.#whileUnused(id, () => removeCopyDir(copyDir(this.#deps.dataDir, id)));
    },
  };
}
