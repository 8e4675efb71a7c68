import { Type } from 'typebox';
import { taskNamed } from '#core/state/task-named.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { flag, route, type Routes } from '#services/api/openapi.ts';
import { nodeName } from '#services/api/views.ts';
import { firstFiring } from '#features/compute/jobs/core.ts';
import { recordNeeds } from '../core/commands.ts';
import { rebalanceSchedule, setRebalanceSchedule, windowStart } from '../core/rebalance-schedule.ts';
import { MAX_MOVES, planRebalance } from '../core/rebalance.ts';
import { warnOfAdditions } from '../core/shortfall.ts';
import { Additions, AdditionsView, CapacityView, RebalanceSchedule, RebalanceView, TaskNeeds } from '../model.ts';

export function capacityRoutes(app: Routes, api: ApiContext, report: () => Promise<CapacityView>): void {
  const { driver, clock } = api;
  const { peer } = driver;

  app.get(
    '/cluster/capacity',
    route('viewer', "Whether each machine's tasks would have room on the others", CapacityView),
    report,
  );

  app.post(
    '/cluster/capacity/check',
    route('admin', "Whether this machine's tasks would have room on the others, with these added", AdditionsView, {
      body: Additions,
    }),
    ({ body }) => ({ warnings: warnOfAdditions(driver.clusterView(), peer.self, body.tasks) }),
  );

  app.put(
    '/cluster/capacity/needs',
    route('admin', 'Record what tasks were measured to need before they ran in the cluster', Type.Object({}), {
      body: TaskNeeds,
    }),
    async ({ body }) => {
      const items = body.tasks.flatMap(({ name, need }) => {
        const task = taskNamed(peer.state(), name);
        return task ? { taskId: task.id, need: { ...need, slot: 0, specVersion: task.specVersion } } : [];
      });
      if (items.length > 0) await commitAndApply(api, 'the needs of tasks', recordNeeds.create(metaOf(api), { items }));
      return {};
    },
  );

  function viewRebalance(copyData: boolean): RebalanceView {
    const schedule = rebalanceSchedule(peer.state());
    const items = planRebalance(driver.clusterView(), { copyData }).map(({ task, slot, from, to }) => ({
      task: task.spec.name,
      slot,
      from: nodeName(peer, from),
      to: nodeName(peer, to),
    }));
    return { items, ...(schedule && { schedule: { ...schedule, nextAt: windowStart(schedule, clock.wall()) } }) };
  }

  async function setSchedule(schedule: RebalanceSchedule | null): Promise<RebalanceView> {
    if (schedule !== null) firstFiring(schedule, clock.wall());
    await commitAndApply(api, 'the schedule', setRebalanceSchedule.create(metaOf(api), { schedule }));
    return viewRebalance(schedule?.copyData ?? false);
  }

  app.get(
    '/cluster/rebalance',
    route('viewer', `Up to ${MAX_MOVES} moves that would spread replicas evenly`, RebalanceView, {
      querystring: Type.Object({ copyData: flag('also to machines that need a copy of the volumes first') }),
    }),
    ({ query }) => viewRebalance(query.copyData ?? false),
  );
  app.put(
    '/cluster/rebalance/schedule',
    route('admin', 'Rebalance during a recurring time window', RebalanceView, { body: RebalanceSchedule }),
    ({ body }) => setSchedule(body),
  );
  app.delete('/cluster/rebalance/schedule', route('admin', 'Remove the schedule of rebalances', RebalanceView), () =>
    setSchedule(null),
  );
}
