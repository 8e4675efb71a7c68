import { sameValue } from '#core/state/stable.ts';
import type { ReplicaFact } from '#model/facts.ts';
import type { MonoMs } from '#model/ids.ts';
import { type BackupContext, commandMeta } from './context.ts';
import { taskAt } from '#model/task-update.ts';

const RETRY_MS = 2_000;

/**
 * Records the image volumes of containers that run here, so that every peer can show them. No start waits for this.
 * Returns the function to call when the local replicas may have changed.
 */
export function createImageVolumeReporter(ctx: BackupContext, closing: AbortSignal): () => void {
  const { peer, clock, log } = ctx;
  /** Containers that were reported, or are being reported. */
  const handled = new Set<string>();
  let cancelRetry: (() => void) | undefined;
  closing.addEventListener('abort', () => cancelRetry?.());

  /** Resolves with false if the report must be retried. */
  async function report({ taskId, slot, generation, handle }: ReplicaFact): Promise<boolean> {
    const task = peer.state().tasks.get(taskId);
    const runtime = task && ctx.runtime(task.spec.runtime);
    if (task === undefined || runtime?.imageVolumes === undefined) return true;
    if (taskAt(task, slot) !== task) return false;
    const { spec, specVersion } = task;
    const volumes = await runtime.imageVolumes(
      { taskId, slot, generation, specVersion, spec, exclusive: false },
      closing,
      handle,
    );
    if (volumes === undefined) return false;
    if (sameValue(volumes, task.imageVolumes ?? [])) return true;
    const done = await ctx.propose({ type: 'task.image-volumes', ...commandMeta(ctx), taskId, specVersion, volumes });
    return done.ok && done.result.ok;
  }

  async function reportOrRetry(replica: ReplicaFact): Promise<void> {
    try {
      if (await report(replica)) return;
    } catch (error) {
      log.debug({ taskId: replica.taskId, error: String(error) }, 'image volumes were not recorded; retrying');
    }
    handled.delete(replica.handle);
    if (closing.aborted) return;
    cancelRetry ??= clock.at((clock.mono() + RETRY_MS) as MonoMs, () => {
      cancelRetry = undefined;
      check();
    });
  }

  function check(): void {
    if (closing.aborted) return;
    const running = new Map(
      peer
        .replicas()
        .filter(({ state }) => state === 'running')
        .map((replica) => [replica.handle, replica]),
    );
    for (const handle of handled) if (!running.has(handle)) handled.delete(handle);
    for (const [handle, replica] of running) {
      if (handled.has(handle)) continue;
      handled.add(handle);
      void reportOrRetry(replica);
    }
  }

  return check;
}
