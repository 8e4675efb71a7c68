import { createReadStream } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica, ReplicaId } from '#core/reconcile/types.ts';
import { peerName } from '#core/state/peer-name.ts';
import { isShuttingDown } from '#core/state/shutdown.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { type DataSetId, dataSetOf, partsOfDataSet } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { CONTAINER_FILES_VERSION } from '#model/own-files.ts';
import { checker } from '#model/record-schemas.ts';
import type { PreStartHook } from '#ports/replica-hooks.ts';
import { tryAsk } from '#services/remote/ask-peer.ts';
import { ARCHIVE, commit, type FilesContext, METHOD_SAVE, metaOf, PART, SaveAnswer } from './context.ts';
import { containerFiles, filesFor, plannedPredecessors, type SavedFiles, type Snapshot, settleFiles } from './core.ts';
import { takesFilesAlong } from './saver.ts';

// The machine that a slot comes to: gives its new container the saved files.

const ASK_TIMEOUT_MS = 2_000;
const ASK_AGAIN_MS = 100;
/** After this many questions in a row without an answer, the records alone decide. */
const MAX_UNANSWERED = 3;
const checkAnswer = checker(SaveAnswer);

type Start = Parameters<PreStartHook>[1];

export class FileReceiver {
  readonly #ctx: FilesContext;
  /** The container whose files each slot has got here, until that is recorded. */
  readonly #received = new Map<DataSetId, string>();

  constructor(ctx: FilesContext) {
    this.#ctx = ctx;
  }

  /** Call once this machine has given up its outdated containers of the slot. Throws if files that look like data are out of reach. */
  async prepare(replica: DesiredReplica, start: Start): Promise<void> {
    const { driver, blobs } = this.#ctx;
    const { peer } = driver;
    const layers = this.#ctx.layers();
    const set = dataSetOf(replica.spec.name, replica.slot);
    const replicaId = formatReplicaId(replica);
    if (layers === undefined || !takesFilesAlong(replica.spec)) return;
    if (!clusterSupports(peer.state(), CONTAINER_FILES_VERSION) || layers.hasRun(replicaId)) return;
    const local = layers
      .kept()
      .find((one) => one.replica.taskId === replica.taskId && one.replica.slot === replica.slot);
    const failure = local === undefined ? await this.#awaitSaving(replica, set, start) : undefined;
    const saved = filesFor(peer.state(), set);
    if (saved === undefined) return;
    // A start that was interrupted may have left an empty container.
    if (local !== undefined && (await layers.examine(local.id, start.signal)).hasFiles) return;
    const { snapshot } = saved;
    try {
      if (snapshot === undefined) throw new TaskOrgError('unreachable', failure ?? 'that machine does not answer');
      start.onProgress('fetches the files of its previous container');
      await blobs.get(snapshot, start.signal);
    } catch (error) {
      start.signal.throwIfAborted();
      return await this.#refuseWithout(replica, saved, error);
    }
    start.beforeRun?.(async () => {
      if (await this.#deliver(replicaId, saved, snapshot, start.signal)) this.#received.set(set, saved.container);
      else if ('taskId' in saved.origin && !layers.hasRun(replicaId))
        await this.#refuseWithout(
          replica,
          saved,
          new Error('this machine needs a peer that is root, and an overlay driver'),
        );
    });
  }

  /** False if the files do not fit the new container. */
  async #deliver(replicaId: ReplicaId, saved: SavedFiles, snapshot: Snapshot, signal: AbortSignal): Promise<boolean> {
    const { blobs } = this.#ctx;
    const layers = this.#ctx.layers();
    if (layers === undefined) return false;
    const write = async (path: string): Promise<void> =>
      void (await blobs.trees.restore(snapshot.root, [{ name: PART, path }], signal));
    // A task's image differs between architectures. Its data goes along all the same, as its volumes do.
    const image = saved.isData && 'taskId' in saved.origin ? undefined : snapshot.image;
    if (snapshot.image !== undefined) return await layers.fill(replicaId, image, write);
    return await blobs.inScratch([], async (_, directory) => {
      await write(join(directory, PART));
      return await layers.unpack(replicaId, () => createReadStream(join(directory, PART, ARCHIVE)), signal);
    });
  }

  /** Records that replicas have started here, so that no later one gets files from before them. False: one has yet to start. */
  async settle(): Promise<boolean> {
    const ctx = this.#ctx;
    const { peer } = ctx.driver;
    let isSettled = true;
    for (const [id, { saved }] of [...containerFiles.all(peer.state())]) {
      const set = id as DataSetId;
      const hasStarted = saved && this.#hasStartedAfter(set, saved);
      if (hasStarted === false) isSettled = false;
      if (saved === undefined || !hasStarted) continue;
      const { container } = saved;
      const isDelivered = this.#received.get(set) === container;
      await commit(ctx, settleFiles.create(metaOf(ctx), { set, container, isDelivered }));
      this.#received.delete(set);
    }
    return isSettled;
  }

  /** Undefined if the slot is not on this machine. */
  #hasStartedAfter(set: DataSetId, saved: SavedFiles): boolean | undefined {
    const { peer } = this.#ctx.driver;
    const { taskName, slot } = partsOfDataSet(set);
    const task = taskNamed(peer.state(), taskName);
    const state = task?.slots[slot]?.state;
    if (task === undefined || task.spec.volumesOnly || state === undefined) return undefined;
    if ((state.kind !== 'assigned' && state.kind !== 'finished') || state.node !== peer.self) return undefined;
    return peer
      .replicas()
      .some(
        (fact) =>
          fact.taskId === task.id &&
          fact.slot === slot &&
          (fact.specVersion ?? 1) === task.specVersion &&
          (fact.state === 'running' || fact.state === 'finished') &&
          fact.handle !== saved.container,
      );
  }

  /** Waits while the slot's previous machine saves its files. Returns why that failed, if it did. */
  async #awaitSaving(replica: DesiredReplica, set: DataSetId, start: Start): Promise<string | undefined> {
    const { driver, transport } = this.#ctx;
    const { peer } = driver;
    const { taskId, slot } = replica;
    const task = peer.state().tasks.get(taskId);
    const saved = filesFor(peer.state(), set);
    const unsaved = saved?.snapshot === undefined ? saved?.node : undefined;
    const node = unsaved ?? (task && plannedPredecessors(task, slot)[0]);
    const isStored = saved?.snapshot !== undefined && saved.node === node;
    if (node === undefined || node === peer.self || isStored) return undefined;
    const options = { payload: encodeCbor({ taskId, slot }), timeoutMs: ASK_TIMEOUT_MS, signal: start.signal };
    for (let unanswered = 0; unanswered < MAX_UNANSWERED && this.#isAlive(node);) {
      const answer = await tryAsk(transport, node, METHOD_SAVE, checkAnswer, options);
      if (answer?.state === 'done' || answer?.state === 'failed') {
        await driver.readCurrent();
        return answer.error;
      }
      unanswered = answer === undefined ? unanswered + 1 : 0;
      start.onProgress(`waits for the files of its container on ${peerName(peer.state(), node)}`);
      await delay(ASK_AGAIN_MS, undefined, { signal: start.signal });
    }
    return undefined;
  }

  #isAlive(node: NodeId): boolean {
    return this.#ctx.driver.peer.members().get(node)?.status === 'alive';
  }

  /**
   * Throws unless the replica may start without the saved files: they are temporary, or their machine has left the cluster. The
   * slot then moves back to them, if that machine takes tasks.
   */
  async #refuseWithout({ spec, taskId, slot }: DesiredReplica, saved: SavedFiles, cause: unknown): Promise<void> {
    const { driver } = this.#ctx;
    const state = driver.peer.state();
    if (!saved.isData || !state.peers.has(saved.node)) return;
    if ('taskId' in saved.origin && this.#isAlive(saved.node) && !isShuttingDown(state, saved.node))
      await driver.propose({ type: 'slot.move', ...metaOf(this.#ctx), taskId, slot, to: saved.node });
    const node = peerName(state, saved.node);
    throw new TaskOrgError('busy', `its files outside its volumes are on ${node}: ${toTaskOrgError(cause).message}`, {
      retryable: true,
      hint: `it keeps trying; once that machine takes tasks, task-org migrate ${spec.name} --to ${node} runs it there`,
      cause,
    });
  }
}
