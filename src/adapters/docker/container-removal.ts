import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId, DesiredReplica } from '#core/reconcile/types.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import { dockerNameOf } from '#model/container-name.ts';
import { killTarget } from '../process/kill-target.ts';
import { takeLayerBack } from './container-layer.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, EngineError } from './engine-api.ts';
import { isEngineGone } from './engine-outage.ts';
import type { StoppedContainers } from './stopped-containers.ts';
import { hasErrno } from '#model/errors.ts';

const AGAIN_MS = 500;
/** Attempts, each with a kill, before an engine that is gone is no longer waited for: containerd may still finish a start. */
const ATTEMPTS_WITHOUT_ENGINE = 16;

/** The engine failed because of its disk, or that disk is read-only. */
export function isDiskRefusal(error: unknown): boolean {
  // Node's own errors come from moving a layer, which may then be half done. Its data must not be backed up in that state.
  if (hasErrno(error, 'ENOSPC', 'EDQUOT', 'EIO')) return false;
  return /no space left|quota exceeded|read-only file system|input\/output error/i.test(String(error));
}

export class ContainerRemovals {
  readonly #api: EngineApi;
  readonly #closing: AbortSignal;
  readonly #stopped: StoppedContainers;
  readonly #underWay = new Set<string>();
  readonly #ended = new Map<ReplicaId, Promise<void>>();

  constructor(api: EngineApi, closing: AbortSignal, stopped: StoppedContainers) {
    this.#stopped = stopped;
    this.#api = api;
    this.#closing = closing;
  }

  /** Its processes are dead, and the engine still owes its removal. */
  has(id: string): boolean {
    return this.#underWay.has(id);
  }

  /**
   * SIGKILL and removal; no error when it is gone or going. Volumes stay, and a writable layer that is kept. So does the whole
   * container, if `StoppedContainers` keeps it.
   */
  async remove(id: string, signal?: AbortSignal): Promise<void> {
    if (await this.#stopped.keep(id)) return;
    await takeLayerBack(this.#api, id);
    try {
      // Without `v`: an anonymous volume holds the task's data (image-volumes.ts).
      await dockerClient(this.#api, { signal }).getContainer(id).remove({ force: true });
    } catch (error) {
      if (!(error instanceof EngineError && (error.status === 404 || /already in progress/.test(error.message))))
        throw error;
    }
  }

  /** Tries until the engine has removed it. With `target`, rejects once the engine is gone and it is dead; removal follows later. */
  async surely(id: string, target?: KillTarget): Promise<void> {
    let attempts = 0;
    while (!this.#closing.aborted) {
      try {
        return await this.remove(id);
      } catch (error) {
        const isDead = target !== undefined && (await killTarget(target));
        attempts = isDead && isEngineGone(error) ? attempts + 1 : 0;
        if (attempts >= ATTEMPTS_WITHOUT_ENGINE) {
          void this.instead(id, Promise.reject(error));
          throw error;
        }
        await new Promise((resolve) => setTimeout(resolve, AGAIN_MS).unref());
      }
    }
  }

  /** Removes a stopped container that was kept until now. */
  discard(id: string): Promise<void> {
    this.#stopped.unregister(id);
    return this.instead(id, this.remove(id));
  }

  /** `attempt` is on its way to the engine, which has not answered. */
  async instead(id: string, attempt: Promise<void>): Promise<void> {
    this.#underWay.add(id);
    await attempt.catch(() => this.surely(id)).finally(() => this.#underWay.delete(id));
  }

  /** For a replica that has exited. Resolves once its layer, if any, is moved back; the container is removed in the background. */
  async later(replicaId: ReplicaId, id: string, ownLayer: boolean): Promise<void> {
    // A layer that a read-only disk keeps in place is backed up from there. The removal does not go past it.
    if (ownLayer)
      await takeLayerBack(this.#api, id).catch((error: NodeJS.ErrnoException) => {
        if (error.code !== 'EROFS') throw error;
      });
    this.#underWay.add(id);
    const removal = this.surely(id).finally(() => {
      this.#underWay.delete(id);
      this.#ended.delete(replicaId);
    });
    this.#ended.set(replicaId, removal);
  }

  /** Until a removal ends, the engine may hold the name or a port that the next container needs. */
  async waitForConflicts(replicaId: ReplicaId, { spec, taskId }: DesiredReplica): Promise<void> {
    const isNamed = dockerNameOf(spec) !== undefined;
    const mayConflict = (other: ReplicaId): boolean =>
      spec.ports.length > 0 || other === replicaId || (isNamed && parseReplicaId(other)?.taskId === taskId);
    await Promise.all([...this.#ended].flatMap(([other, removal]) => (mayConflict(other) ? removal : [])));
  }
}
