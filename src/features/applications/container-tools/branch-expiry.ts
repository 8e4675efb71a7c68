import type { BranchContainer, BranchContainers } from '#adapters/docker/branch-containers.ts';
import { shortList } from '#model/short-list.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import type { MayExpire } from '#services/local-expiry.ts';

/** For a container in which nothing looks like data. As long as the trash keeps things. */
const KEEP_MS = 7 * 86_400_000;
const MAX_PATHS = 3;

/** Reports `taskorg-branch-*` containers that hold data as a fault, which affects no task, and removes the others after a week. */
export function branchExpiry(deps: {
  readonly containers: BranchContainers;
  readonly hasEngine: () => boolean;
  readonly clock: Pick<Clock, 'wall'>;
  readonly mayExpire: MayExpire;
  readonly log: Log;
}): MachineCheck {
  const { containers, clock, log } = deps;
  return {
    kind: 'branch-containers',
    everyMs: 30_000,
    raiseAfterMs: 0,
    run: async (signal) => {
      if (!deps.hasEngine()) return 'unknown';
      const withData: BranchContainer[] = [];
      for (const branch of await containers.list(signal)) {
        if (branch.dataPaths.length > 0) withData.push(branch);
        else if (clock.wall() - branch.stoppedAt >= KEEP_MS && deps.mayExpire(KEEP_MS)) {
          await containers.remove(branch.id, signal);
          log.info({ container: branch.name }, 'branch container without data removed');
        }
      }
      const [first] = withData;
      if (first === undefined) return 'healthy';
      const others = withData.length > 1 ? `; docker ps -a -f name=taskorg-branch lists all ${withData.length}` : '';
      return {
        affects: [],
        cause: `a service went on without its files in ${shortList(first.dataPaths, MAX_PATHS)}, which are kept in the stopped container ${first.name}`,
        // `docker cp` would mount the container's volumes, which may be on another machine by now.
        remedy: `save its files with docker export -o files.tar ${first.name}, then docker rm it${others}`,
      };
    },
  };
}
