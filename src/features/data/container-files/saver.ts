import { writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { isSameService, keepsContainers } from '#core/state/restarts.ts';
import { isShuttingDown } from '#core/state/shutdown.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { CONTAINER_FILES_VERSION } from '#model/own-files.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  ARCHIVE,
  commit,
  EXAMINE_MS,
  type FilesContext,
  metaOf,
  PART,
  type SaveAnswer,
  type SaveRequest,
} from './context.ts';
import { filesFor, isMovingAway, type SavedFiles, type Snapshot, saveFiles } from './core.ts';

// The machine that a slot leaves: stores the files of its stopped container, and records them for the next one.

const DONE: SaveAnswer = { state: 'done', error: '' };
const SAVING: SaveAnswer = { state: 'saving', error: '' };

/** Whether the task's containers have files that follow it to another machine. */
export const takesFilesAlong = (spec: TaskSpec): boolean =>
  keepsContainers(spec) && !spec.volumesOnly && !spec.oneOff && !isInTestStack(spec);

interface Source {
  readonly set: DataSetId;
  readonly container: string;
  readonly origin: SavedFiles['origin'];
}

export class FileSaver {
  readonly #ctx: FilesContext;
  /** By container. */
  readonly #saving = new Map<string, Promise<void>>();
  /** How the last attempt for each slot ended. */
  readonly #outcomes = new Map<DataSetId, { readonly container: string; readonly error?: string }>();

  constructor(ctx: FilesContext) {
    this.#ctx = ctx;
  }

  isSaving(container?: string): boolean {
    return container === undefined ? this.#saving.size > 0 : this.#saving.has(container);
  }

  /** Call when a container of this slot starts here. */
  forget(set: DataSetId): void {
    this.#outcomes.delete(set);
  }

  /** Saves the files of a replica that has just stopped, if it is moving. Never throws. */
  async afterStop(replicaId: ReplicaId): Promise<void> {
    const { peer } = this.#ctx.driver;
    const state = peer.state();
    const replica = parseReplicaId(replicaId);
    const task = replica && state.tasks.get(replica.taskId);
    const slot = replica && task?.slots[replica.slot];
    if (task === undefined || slot === undefined || this.#takers().length === 0) return;
    if (!isMovingAway({ self: peer.self, state, facts: peer.facts() }, task, slot)) return;
    const source = this.#find({ taskId: task.id, slot: slot.slot });
    if (source?.hasEnded) await this.save(source).catch(() => {});
  }

  async answer(request: SaveRequest): Promise<SaveAnswer> {
    const source = this.#find(request);
    if (source === undefined) return DONE;
    // A replica without a lease or a backup may still be stopping. Its successor waits only if there is something to wait for.
    if (!source.hasEnded) return (await this.#examine(source.container))?.hasFiles ? SAVING : DONE;
    const last = this.#outcomes.get(source.set);
    const error = last?.container === source.container ? last.error : '';
    if (error === undefined) return DONE;
    this.save(source).catch(() => {});
    return error === '' ? SAVING : { state: 'failed', error };
  }

  /** The container must have ended. Throws only if it has files that look like data, and they could not be stored. */
  save(source: Source): Promise<void> {
    const { set, container } = source;
    const work =
      this.#saving.get(container) ??
      this.#save(source)
        .then(
          () => void this.#outcomes.set(set, { container }),
          (error: unknown) => {
            this.#outcomes.set(set, { container, error: toTaskOrgError(error).message.slice(0, 1024) });
            this.#ctx.log.warn({ set, error: String(error) }, 'the files of a container were not saved');
            throw error;
          },
        )
        .finally(() => this.#saving.delete(container));
    this.#saving.set(container, work);
    return work;
  }

  async #save({ set, container, origin }: Source): Promise<void> {
    const ctx = this.#ctx;
    const { peer } = ctx.driver;
    const known = filesFor(peer.state(), set);
    if (known?.container === container && known.snapshot !== undefined) return;
    const found = await this.#examine(container);
    const layers = ctx.layers();
    if (!found?.hasFiles || layers === undefined) return;
    const saved = { container, node: peer.self, origin, isData: found.dataPaths.length > 0 };
    const signal = AbortSignal.any([ctx.closing, AbortSignal.timeout(LIMITS.dataWorkMs)]);
    try {
      const layer = await layers.locate(container, AbortSignal.timeout(EXAMINE_MS));
      if (layer === undefined && !saved.isData) return;
      const snapshot =
        layer === undefined
          ? await this.#storeArchive(set, layers.pack(container, signal), signal)
          : { ...(await this.#store(set, layer.directory, signal)), image: layer.image };
      await commit(ctx, saveFiles.create(metaOf(ctx), { set, saved: { ...saved, snapshot } }));
    } catch (error) {
      if (!saved.isData) return ctx.log.warn({ set, error: String(error) }, 'temporary files are not taken along');
      // The record makes the next replica wait for this machine.
      if (known?.container !== container) await commit(ctx, saveFiles.create(metaOf(ctx), { set, saved }));
      throw error;
    }
  }

  #storeArchive(set: DataSetId, archive: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<Snapshot> {
    return this.#ctx.blobs.inScratch([], async (_, directory) => {
      await writeFile(join(directory, ARCHIVE), archive, { signal });
      return await this.#store(set, directory, signal);
    });
  }

  async #store(set: DataSetId, directory: string, signal: AbortSignal): Promise<Snapshot> {
    const { blobs } = this.#ctx;
    const parts = [{ name: PART, path: directory }];
    const only = this.#takers();
    const placement = { key: set, copies: Math.min(1, only.length), only };
    const { root, holders } = await blobs
      .put({ set: `container-files.${set}`, parts, previous: null }, placement, signal)
      .catch((error: unknown) => {
        // A machine is often drained because its disk is full.
        if (blobs.putRemotely === undefined || only.length === 0) throw error;
        return blobs.putRemotely(parts, placement, signal);
      });
    return { root, holders };
  }

  /** The other machines that stay up. If all shut down, any may be the first to return, and then gets the slot. */
  #takers(): NodeId[] {
    const { peer } = this.#ctx.driver;
    const state = peer.state();
    const isOther = (node: NodeId): boolean => node !== peer.self && peer.members().get(node)?.status === 'alive';
    const others = [...state.peers.values()].flatMap(({ nodeId, witness }) =>
      !witness && isOther(nodeId) ? nodeId : [],
    );
    const staying = others.filter((node) => !isShuttingDown(state, node));
    return staying.length > 0 ? staying : others;
  }

  #examine(container: string) {
    return this.#ctx.layers()?.examine(container, AbortSignal.timeout(EXAMINE_MS));
  }

  /** This machine's container of the slot, unless its task has changed since. */
  #find({ taskId, slot }: SaveRequest): (Source & { readonly hasEnded: boolean }) | undefined {
    const { peer } = this.#ctx.driver;
    const state = peer.state();
    const task = state.tasks.get(taskId);
    if (task === undefined || !takesFilesAlong(task.spec) || !clusterSupports(state, CONTAINER_FILES_VERSION))
      return undefined;
    const kept = (this.#ctx.layers()?.kept() ?? []).map(({ id, replica }) => ({ ...replica, id, hasEnded: true }));
    const present = peer.replicas().flatMap((fact) => {
      const hasEnded = fact.state === 'finished' || fact.state === 'failed';
      return fact.handle === '' ? [] : { ...fact, specVersion: fact.specVersion ?? 1, id: fact.handle, hasEnded };
    });
    const found = [...kept, ...present].find(
      (one) => one.taskId === taskId && one.slot === slot && isSameService(state, one),
    );
    if (found === undefined) return undefined;
    const origin = { taskId, specVersion: found.specVersion };
    return { set: dataSetOf(task.spec.name, slot), container: found.id, origin, hasEnded: found.hasEnded };
  }
}
