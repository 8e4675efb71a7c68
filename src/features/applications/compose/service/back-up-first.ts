import { instantMembers } from '#core/backup/instants.ts';
import { STACK_EVENTS_VERSION } from '#core/state/stack-events.ts';
import { dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { TaskRecord } from '#model/records.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ApiContext } from '#services/api/context.ts';
import { isThere } from '#services/api/task-data.ts';
import { sameReplicas } from '#features/applications/rolling-updates/model.ts';
import type { PlanStep } from '../core/plan.ts';
import { stackTasks } from '../model.ts';

/** A deployment may be a repair, so it waits no longer for the backup. */
const WAIT_MS = 5_000;

const changesContainers = ({ action, task, spec }: PlanStep): boolean =>
  action === 'create' || action === 'remove' || (action === 'update' && !sameReplicas(task.spec, spec));

/** Backs up a running stack, so that the point before a deployment has its latest writes. Otherwise it has the last backups. */
export async function backUpBeforeDeployment(
  api: ApiContext,
  stack: string,
  steps: readonly PlanStep[],
): Promise<void> {
  if (clusterSupports(api.driver.peer.state(), STACK_EVENTS_VERSION) && steps.some(changesContainers))
    await backUpWhileRunning(api, stack);
}

/** Backs up a stack, and `others` outside it, without stopping them. Never fails, and waits for at most `WAIT_MS`. */
export async function backUpWhileRunning(
  api: ApiContext,
  stack: string,
  others: readonly TaskRecord[] = [],
): Promise<void> {
  const { peer } = api.driver;
  const runningIn = (tasks: readonly TaskRecord[]) =>
    tasks
      .filter(({ spec }) => spec.backup !== undefined && !isOffsiteOnly(spec) && !spec.volumesOnly)
      .flatMap(({ spec, slots }) =>
        slots.flatMap(({ slot, state }) =>
          state.kind === 'assigned' && isThere(peer)(state.node)
            ? { set: dataSetOf(spec.name, slot), node: state.node }
            : [],
        ),
      );
  const own = runningIn(stackTasks(peer.state(), stack));
  const takesInstant = own.length > 0 && instantMembers(peer.state(), stack).length > 0;
  const separate = [...(takesInstant ? [] : own), ...runningIn(others)];
  const signal = AbortSignal.timeout(WAIT_MS);
  const work = Promise.all([
    takesInstant && api.data.takeInstant(stack, false),
    ...separate.map(({ set, node }) => api.data.backUpNow(set, node, signal)),
  ]);
  await unlessAborted(work, signal).catch((error: unknown) =>
    api.log.info({ stack, error: String(error) }, 'no fresh backup before a deployment'),
  );
}
