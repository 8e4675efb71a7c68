import { join } from 'node:path';
import { openDockerSandbox } from '../../../adapters/docker/docker-sandbox.ts';
import { checkInside } from '../../../adapters/process/check-inside.ts';
import { openProcessSandbox } from '../../../adapters/process/process-sandbox.ts';
import { type DrillTools, runDrill } from './drill.ts';
import type { BackupContext } from './context.ts';
import { createSandboxes } from '../../../driver/sandboxes.ts';
import type { DataSetId, Drill } from '../../../model/backups.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import type { ClusterId } from '../../../model/ids.ts';
import type { SupervisorLink } from '../../../ports/boot.ts';

export interface AgentDrills {
  run(set: DataSetId): Promise<Drill>;
  stop(): Promise<void>;
}

/** Runs drills on this machine. No sandbox exists between drills. */
export function openDrills(deps: {
  readonly dataDir: string;
  readonly clusterId: ClusterId;
  readonly ctx: BackupContext;
  /** Resolves with whether the local records include every commit made before the call. */
  readonly current: () => Promise<boolean>;
  readonly boot: SupervisorLink;
  readonly withAccess: NonNullable<DrillTools['withAccess']>;
  readonly bringImage: DrillTools['bringImage'];
}): AgentDrills {
  const { ctx, boot, clusterId, bringImage } = deps;
  const { clock, log } = ctx;
  const closing = new AbortController();
  const sandboxes = createSandboxes({
    dir: join(deps.dataDir, 'sandbox'),
    open: async (kind, dataDir) => {
      if (ctx.runtime(kind) === undefined)
        throw new TaskOrgError('no_runtime', `that machine has no ${kind} runtime`, { hint: 'task-org node ls' });
      const own = { clusterId, nodeId: ctx.peer.self, log };
      return kind === 'docker' ? openDockerSandbox(own) : await openProcessSandbox({ ...own, dataDir });
    },
    boot,
    clock,
    log,
  });
  const tools: DrillTools = { sandboxes, checkHealth: checkInside, bringImage, withAccess: deps.withAccess };
  return {
    run: async (id) => {
      // The requester may have just taken a backup, so catch up first. Without a quorum the result could not be
      // recorded.
      if (!(await deps.current()))
        throw new TaskOrgError('no_quorum', 'no majority is in reach: a drill could not be recorded', {
          retryable: true,
          hint: 'task-org cluster status shows the master and the quorum',
        });
      const set = ctx.peer.state().dataSets.get(id);
      if (set === undefined) throw new TaskOrgError('not_found', `nothing is kept of ${id}`);
      return await runDrill(ctx, tools, set, closing.signal);
    },
    stop: async () => {
      closing.abort();
      await sandboxes.stop();
    },
  };
}
