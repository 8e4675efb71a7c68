import { EJECTING_SUFFIX, listedName, type Naming } from '#adapters/docker/container-naming.ts';
import type { ContainerSummary } from '#adapters/docker/container-spec.ts';
import { coalesce } from '#driver/coalesce.ts';
import { dockerNameOf } from '#model/container-name.ts';
import type { MonoMs } from '#model/ids.ts';
import { taskAt } from '#model/task-update.ts';
import type { FeatureContext } from '#features/context.ts';

const RETRY_MS = 2_000;

interface Deps extends Pick<FeatureContext, 'driver' | 'clock' | 'log'> {
  readonly containers: () => Promise<readonly ContainerSummary[]>;
  readonly rename: (container: ContainerSummary, name: string) => Promise<Naming>;
  /** Resolves once the engine's resolver no longer answers for the names of this machine's tasks. */
  readonly hideNames: () => Promise<void>;
}

/**
 * Renames running containers that did not get their name at their start: a predecessor still had it, or their task got it
 * later. Call `check` when the tasks or the replicas change.
 */
export function nameKeeper(deps: Deps): { check(): void; stop(): void } {
  const { clock, log } = deps;
  const { peer } = deps.driver;
  let checked = '';
  let isStopped = false;
  let cancelRetry: (() => void) | undefined;

  /** By container id. */
  function wantedNames(): Map<string, string> {
    const names = new Map<string, string>();
    for (const { taskId, slot, state, handle } of peer.replicas()) {
      const task = peer.state().tasks.get(taskId);
      const name = task && dockerNameOf(taskAt(task, slot).spec);
      if (state === 'running' && name !== undefined) names.set(handle, name);
    }
    return names;
  }

  /** Resolves with whether another attempt may achieve more. */
  async function renameAll(): Promise<boolean> {
    const names = wantedNames();
    if (names.size === 0) return false;
    const results: Naming[] = [];
    for (const container of await deps.containers()) {
      const name = names.get(container.Id);
      if (name === undefined || container.State !== 'running') continue;
      if (listedName(container) === name || listedName(container).endsWith(EJECTING_SUFFIX)) continue;
      await deps.hideNames();
      results.push(await deps.rename(container, name));
    }
    return results.includes('later');
  }

  const run = coalesce(async () => {
    cancelRetry?.();
    if (isStopped) return;
    const isUnfinished = await renameAll().catch((error: unknown) => {
      log.debug({ error: String(error) }, 'containers were not renamed; retrying');
      return true;
    });
    if (isUnfinished && !isStopped) cancelRetry = clock.at((clock.mono() + RETRY_MS) as MonoMs, () => void run());
  });

  return {
    check: () => {
      // A replica that ends may free a name.
      const present = JSON.stringify([[...wantedNames()], peer.replicas().length]);
      if (present === checked) return;
      checked = present;
      void run();
    },
    stop: () => {
      isStopped = true;
      cancelRetry?.();
    },
  };
}
