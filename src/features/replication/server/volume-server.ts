import { existsSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import type { TLSSocket } from 'node:tls';
import type { DataSetId } from '../../../model/backups.ts';
import { EMPTY_HEADER, FIRST_HEADER, isPromotable } from '../core/copy.ts';
import { ReplicaListener, serveCopy } from './connections.ts';
import type { AgentCalls, Grant, MountView, OpenRequest, ServerCalls } from './control.ts';
import { CopyFiles } from './copy-files.ts';
import { copyDir, createCopyDir, readHeader, removeCopyDir, renameCopyDir } from './copy-layout.ts';
import { flush } from './file-system.ts';
import { type MountDependencies, MountedVolume } from './mounted-volume.ts';
import { describeDiskError } from './primary-runner.ts';

const SCRUB_POLL_MS = 100;

/** Whoever has a copy open. */
interface User {
  readonly term: number;
  /** Resolves when it has closed the copy. */
  end(): Promise<void>;
}

/** All copies on one machine: those that are mounted here, and those that follow a primary elsewhere. */
export class VolumeServer {
  readonly #deps: MountDependencies;
  readonly #mounts = new Map<DataSetId, MountedVolume>();
  readonly #users = new Map<string, User>();
  /** Why a copy's last connection failed here, until its primary has been told. */
  readonly #errors = new Map<string, string>();
  /** The connection of each copy that follows a primary. */
  readonly #followed = new Map<string, TLSSocket>();
  readonly #listener = new ReplicaListener((grant, socket) => this.#follow(grant, socket));

  constructor(dataDir: string, agent: AgentCalls, onChange: () => void) {
    this.#deps = { dataDir, agent, onChange };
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

  views = (): MountView[] => this.mounts().map((volume) => volume.view());

  isIdle = (): boolean => this.mounts().length === 0 && this.#followed.size === 0;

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
    const dir = copyDir(this.#deps.dataDir, id);
    const serve = async (): Promise<void> => {
      const end = (): Promise<void> => {
        socket.destroy();
        return done;
      };
      await this.#take(id, { term, end });
      if (socket.destroyed) return;
      if ((await readHeader(dir)) === undefined) await createCopyDir(dir, set, EMPTY_HEADER);
      await serveCopy(socket, await CopyFiles.open(dir), term);
    };
    this.#followed.set(id, socket);
    const done: Promise<void> = serve()
      .catch((error: Error) => {
        this.#errors.set(id, 'code' in error ? describeDiskError(error) : error.message);
        const fields = { set, error: error.message };
        this.#deps.agent.log({ level: 'error', fields, message: 'a copy cannot follow its primary' }).catch(() => {});
      })
      .finally(() => {
        if (this.#followed.get(id) === socket) this.#followed.delete(id);
        socket.destroy();
      });
  }

  async #openFiles({ set, id, mode, parent, record }: OpenRequest): Promise<CopyFiles> {
    const dir = copyDir(this.#deps.dataDir, id);
    if (mode === 'create') await createCopyDir(dir, set, FIRST_HEADER);
    else if (parent !== undefined && !existsSync(dir)) {
      await this.#seize(parent);
      await renameCopyDir(copyDir(this.#deps.dataDir, parent), dir);
    }
    const header = await readHeader(dir);
    if (header === undefined || !isPromotable(header, record.checkpoint))
      throw new Error('the copy on this machine is incomplete');
    return await CopyFiles.open(dir);
  }

  #mounted(set: DataSetId): MountedVolume {
    const volume = this.#mounts.get(set);
    if (volume?.phase !== 'mounted') throw new Error(`the replicated volume of ${set} is not mounted here`);
    return volume;
  }

  readonly calls: Omit<ServerCalls, 'hello'> = {
    open: async (request) => {
      const { set, id, term, mountId, mode } = request;
      const before = this.#mounts.get(set);
      if (mode === 'resume') {
        if (before?.mountId !== mountId || before.phase !== 'orphaned') throw new Error('that mount is gone');
        this.#users.set(id, { term, end: () => before.abort() });
        return await before.open(request, () => this.#openFiles(request));
      }
      const volume = new MountedVolume(this.#deps, request);
      const free = Promise.all([this.#take(id, { term, end: () => volume.abort() }), before?.abort()]);
      this.#listener.revoke(id);
      this.#mounts.set(set, volume);
      const opened = volume.open(request, () => free.then(() => this.#openFiles(request)));
      this.#deps.onChange();
      await opened;
    },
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
    flush: async ({ set }) => void (await flush(this.#mounted(set).dir)),
    scrub: async ({ set }) => {
      const volume = this.#mounted(set);
      const before = volume.view().status;
      volume.runner?.post({ type: 'scrub' });
      const links = [...(volume.runner?.state.links.values() ?? [])].filter(({ phase }) => phase === 'streaming');
      const since = links.map((link) => link.since);
      if (links.length === 0) throw new Error('no other copy is in sync, so there is nothing to compare');
      const isInterrupted = (): boolean =>
        volume.phase !== 'mounted' || links.some((link, i) => link.since !== since[i]);
      while (!isInterrupted() && links.some(({ scan }) => scan !== undefined)) await delay(SCRUB_POLL_MS);
      if (isInterrupted()) throw new Error('the comparison was interrupted; try again');
      const after = volume.view().status;
      const comparedBytes = after.comparedBytes - before.comparedBytes;
      return { ...after, comparedBytes, repairedPieces: after.repairedPieces - before.repairedPieces };
    },
    grant: async ({ listen, ...grant }) => {
      const error = this.#errors.get(grant.id);
      if (this.#errors.delete(grant.id)) throw new Error(error);
      return await this.#listener.grant(grant, listen);
    },
    seize: ({ id }) => this.#seize(id),
    remove: async ({ id }) => {
      if (this.#followed.has(id) || this.mounts().some((volume) => volume.id === id)) return;
      const { promise: removed, resolve } = Promise.withResolvers<void>();
      const free = this.#take(id, { term: this.#users.get(id)?.term ?? 0, end: () => removed });
      this.#listener.revoke(id);
      await free.then(() => removeCopyDir(copyDir(this.#deps.dataDir, id))).finally(resolve);
    },
  };
}
