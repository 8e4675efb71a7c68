import { mkdir } from 'node:fs/promises';
import { basename, join } from 'node:path';
import { syncDirectory } from '#adapters/data-dir/data-dir.ts';
import { partDirectory } from '#adapters/data-dir/data-root.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { allocatedFor } from '#core/space/ledger.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { removeTree } from '#features/compute/job-files/service.ts';
import type { TestStackPart, TestStack } from '../model.ts';
import { type SnapshotMount, unmountBelow } from '../mount/snapshot-mount.ts';
import { HostPaths, type View } from './host-paths.ts';
import { testStackDirectory, dataRootIn, layerIn, tasksIn } from './layout.ts';
import { canMount, isWorthMounting, type MachineContext, mountPart, restorePart, sourceOf } from './parts.ts';
import { shortageOf } from './room.ts';
import type { TestStackFault } from './messages.ts';

/** The data of one test stack on its machine. Each part is put in place once, so a container that restarts keeps its changes. */
export class TestStackData {
  readonly #ctx: MachineContext;
  readonly #testStack: TestStack;
  readonly #dir: string;
  readonly #onBroken: (reason: string) => void;
  readonly #hostPaths: HostPaths;
  readonly #closing = new AbortController();
  /** One part at a time, so that a test stack takes one thread from the real tasks. */
  readonly #inTurn = serialQueue();
  readonly #placed = new Set<TestStackPart>();
  readonly #faults = new Map<TestStackPart, TestStackFault>();
  readonly #mounts: SnapshotMount[] = [];

  /** `onBroken` is called if the test stack cannot go on. */
  constructor(ctx: MachineContext, testStack: TestStack, onBroken: (reason: string) => void) {
    this.#ctx = ctx;
    this.#testStack = testStack;
    this.#dir = testStackDirectory(ctx.dataDir, testStack.name);
    this.#onBroken = onBroken;
    const { signal } = this.#closing;
    this.#hostPaths = new HostPaths(this.#dir, ctx.log, {
      signal,
      whyNoRoom: (fileBytes) => shortageOf(ctx, { fileBytes, chunkBytes: 0 }, signal),
    });
  }

  /** Returns the replica with its data in place and its host paths private. */
  async prepare(replica: DesiredReplica, signal: AbortSignal): Promise<DesiredReplica> {
    const { taskId, spec } = replica;
    const { name, parts } = this.#testStack;
    await this.#step(signal, async () => {
      // It is durable, so that the clean-up after a power cut knows which runtime to ask.
      await mkdir(join(tasksIn(this.#dir, spec.runtime), taskId), { recursive: true, mode: 0o700 });
      await syncDirectory(tasksIn(this.#dir, spec.runtime));
    });
    // No service starts before all data is in place, since it might give up on its database meanwhile.
    for (const part of parts) if (!this.#placed.has(part)) await this.#step(signal, () => this.#placeOnce(part));
    const members = parts.find(({ task, to }) => task === spec.group && to === `volume/${MEMBER_VOLUMES}`);
    const rooted = {
      ...replica,
      dataRoot: dataRootIn(this.#dir),
      ...(members && { memberRoot: this.#pathOf(members) }),
    };
    const binds = stackTasks(this.#ctx.driver.peer.state(), name).flatMap((task) => task.spec.binds ?? []);
    return await this.#step(signal, () =>
      this.#hostPaths.isolate(
        rooted,
        binds.map(({ source }) => source),
        this.#restoredBinds(taskId),
      ),
    );
  }

  /** By their targets, the task's binds whose backups are among the test stack's parts. */
  #restoredBinds(taskId: DesiredReplica['taskId']): Map<string, View> {
    const { tasks, dataSets } = this.#ctx.driver.peer.state();
    const views = new Map<string, View>();
    for (const part of this.#testStack.parts) {
      const set = this.#testStack.snapshots[part.snapshot]?.set;
      const hostPath = set && dataSets.get(set)?.hostPath;
      // The replica's own spec has its links resolved, while a data set has the path as it was written.
      for (const { source, target } of tasks.get(taskId)?.spec.binds ?? [])
        if (source === hostPath?.path)
          views.set(target, { dir: this.#pathOf(part), subPath: hostPath.isFile ? basename(source) : '' });
    }
    return views;
  }

  fault(): TestStackFault | undefined {
    const unread = this.#mounts.flatMap((mount) => mount.readError() ?? []);
    const all = [
      ...this.#faults.values(),
      ...unread.map((error) => ({ reason: `a backup could not be read: ${error}`, isDamaged: false })),
    ];
    return all.find(({ isDamaged }) => isDamaged) ?? all[0];
  }

  /** Cancels restores and ends the mounts of backups. Nothing is written or mounted afterwards. */
  async close(): Promise<void> {
    this.#closing.abort();
    await this.#inTurn(async () => {
      await unmountBelow(dataRootIn(this.#dir));
      for (const mount of this.#mounts.splice(0)) await mount.unmount();
    });
  }

  /** The work goes on if the start is cancelled, because the next start needs it too. */
  #step<T>(signal: AbortSignal, work: () => Promise<T>): Promise<T> {
    const unlessClosed = (): Promise<T> => {
      this.#closing.signal.throwIfAborted();
      return work();
    };
    return unlessAborted(this.#inTurn(unlessClosed), signal);
  }

  #pathOf({ task, to }: TestStackPart): string {
    return partDirectory(dataRootIn(this.#dir), dataSetOf(task, 0), to);
  }

  async #placeOnce(part: TestStackPart): Promise<void> {
    if (this.#placed.has(part)) return;
    try {
      await this.#place(part);
      this.#faults.delete(part);
      this.#placed.add(part);
    } catch (cause) {
      const reason = `${part.from} could not be put in place: ${toTaskOrgError(cause).message}`;
      if (!this.#faults.get(part)?.isDamaged) this.#faults.set(part, { reason, isDamaged: false });
      throw new TaskOrgError('runtime_failed', this.#faults.get(part)?.reason ?? reason, { cause });
    }
  }

  async #place(part: TestStackPart): Promise<void> {
    const [ctx, { signal }, target] = [this.#ctx, this.#closing, this.#pathOf(part)];
    const snapshot = this.#testStack.snapshots[part.snapshot];
    if (snapshot === undefined) throw new TaskOrgError('invalid_input', 'the test stack has no such snapshot');
    const onDamage = (reason: string): void => void this.#faults.set(part, { reason, isDamaged: true });
    const source = await sourceOf(ctx, snapshot, signal, onDamage);
    const survey = await ctx.blobs.paths.call('survey', [source], { path: part.from }, signal);
    // A failed attempt may have left files.
    await unmountBelow(target);
    await removeTree(target);
    await mkdir(target, { recursive: true });
    if (canMount() && isWorthMounting(survey))
      try {
        const layer = layerIn(this.#dir, String(this.#testStack.parts.indexOf(part)));
        const mount = await mountPart(ctx, source, part.from, { layer, target }, signal);
        this.#mounts.push(mount);
        void mount.failed.then((why) => this.#onBroken(`the mount of ${part.from} has failed: ${why}`));
        return;
      } catch (error) {
        signal.throwIfAborted();
        ctx.log.warn(
          { part: part.from, error: String(error) },
          'a backup cannot be mounted, so a test stack restores it',
        );
      }
    const chunkBytes = snapshot.holders.includes(ctx.driver.peer.self) ? 0 : survey.sizeBytes;
    const shortage = await shortageOf(ctx, { fileBytes: allocatedFor(survey), chunkBytes }, signal);
    if (shortage !== undefined) throw new TaskOrgError('refused', shortage);
    await restorePart(ctx, source, part.from, target, signal);
  }
}
