import { withStallTimeout } from '#adapters/worker/stall-timeout.ts';
import { LIMITS } from '#model/limits.ts';
import { join } from 'node:path';
import { openDockerSandbox } from '#adapters/docker/docker-sandbox.ts';
import { checkInside } from '#adapters/process/check-inside.ts';
import { openProcessSandbox } from '#adapters/process/process-sandbox.ts';
import { type DrillTools, runDrill } from './drill.ts';
import type { BackupContext } from './context.ts';
import { createSandboxes } from '#driver/sandboxes.ts';
import type { DataSetId, Drill } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { FeatureContext } from '#features/context.ts';

export interface AgentDrills {
  run(set: DataSetId): Promise<Drill>;
  stop(): Promise<void>;
}

/** A drill starts a replica, so it needs the task's image, host access and secrets. */
export type DrillDeps = Required<Pick<DrillTools, 'bringImage' | 'withAccess'>>;

/** Runs drills on this machine. No sandbox exists between drills. */
export function openDrills(
  { dataDir, clusterId, supervisor }: FeatureContext,
  ctx: BackupContext,
  deps: DrillDeps,
): AgentDrills {
  const { clock, log } = ctx;
  const closing = new AbortController();
  const sandboxes = createSandboxes({
    dir: join(dataDir, 'sandbox'),
    open: async (kind, dir) => {
      if (ctx.runtime(kind) === undefined)
        throw new TaskOrgError('no_runtime', `that machine has no ${kind} runtime`, { hint: 'task-org node ls' });
      const own = { clusterId, nodeId: ctx.peer.self, log };
      return kind === 'docker' ? openDockerSandbox(own) : await openProcessSandbox({ ...own, dataDir: dir });
    },
    boot: supervisor,
    clock,
    log,
  });
  const tools: DrillTools = { sandboxes, checkHealth: checkInside, ...deps };
  return {
    run: async (id) => {
      // The requester may have just taken a backup, so catch up first. Without a quorum the result could not be
      // recorded.
      if (!(await ctx.catchUp()))
        throw new TaskOrgError('no_quorum', 'no majority is in reach: the check could not be recorded', {
          retryable: true,
          hint: 'task-org cluster status shows the master and the quorum',
        });
      const set = ctx.peer.state().dataSets.get(id);
      if (set === undefined) throw new TaskOrgError('not_found', `nothing is kept of ${id}`);
      return await withStallTimeout(LIMITS.dataStallMs, [closing.signal], (s) => runDrill(ctx, tools, set, s));
    },
    stop: async () => {
      closing.abort();
      await sandboxes.stop();
    },
  };
}
