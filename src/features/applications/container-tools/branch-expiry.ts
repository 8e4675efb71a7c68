import type { BranchContainers } from '#adapters/docker/branch-containers.ts';
import { shortList } from '#model/short-list.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import type { MayExpire } from '#services/local-expiry.ts';

const DAY_MS = 86_400_000;
/** Such a container holds only its log. */
const KEEP_UNCHANGED_MS = DAY_MS;
const ANNOUNCE_AFTER_MS = 7 * DAY_MS;
/** Counted while this agent runs, so that neither downtime nor a jump of the clock shortens the notice. */
const NOTICE_MS = 7 * DAY_MS;

/** Removes `taskorg-branch-*` containers. One that holds files is first reported as a fault, which affects no task. */
export function branchExpiry(deps: {
  readonly containers: BranchContainers;
  readonly hasEngine: () => boolean;
  readonly clock: Pick<Clock, 'mono' | 'wall'>;
  readonly mayExpire: MayExpire;
  readonly log: Log;
}): MachineCheck {
  const { containers, clock, log } = deps;
  let announcedAt = new Map<string, number>();
  return {
    kind: 'branch-containers',
    everyMs: 600_000,
    raiseAfterMs: 0,
    run: async (signal) => {
      if (!deps.hasEngine()) return 'unknown';
      const announced = new Map<string, number>();
      for (const { id, name, stoppedAt, hasFiles } of await containers.list(signal)) {
        const keptMs = hasFiles ? ANNOUNCE_AFTER_MS : KEEP_UNCHANGED_MS;
        if (!(clock.wall() - stoppedAt >= keptMs && deps.mayExpire(keptMs))) continue;
        const since = announcedAt.get(name) ?? clock.mono();
        if (hasFiles && clock.mono() - since < NOTICE_MS) announced.set(name, since);
        else {
          await containers.remove(id, signal);
          log[hasFiles ? 'warn' : 'info']({ container: name, hasFiles }, 'expired branch container removed');
        }
      }
      announcedAt = announced;
      const [first] = [...announced.keys()].sort();
      if (first === undefined) return 'healthy';
      return {
        affects: [],
        cause: `the stopped container ${shortList([first], 1, announced.size)}, with files written during a partition, will be removed after 7 days' notice`,
        remedy:
          'find them with docker ps -a -f name=taskorg-branch, save what you need with docker cp, then docker rm them',
      };
    },
  };
}
