import { Type } from 'typebox';
import { Str } from '#model/record-schemas.ts';
import type { ApiContext } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { whileWaited } from '#services/api/streaming.ts';
import { commit } from '#services/commit.ts';
import { firstFiring } from '#features/compute/jobs/core.ts';
import { checkSchedule, scheduleProblem, setSchedule, viewUpdates } from './core/updates.ts';
import { CheckSchedule, UpdateList } from './model.ts';
import type { UpdateChecks } from './service/update-checks.ts';

const PATH = '/images/updates';

export function updateRoutes(app: Routes, api: ApiContext, checks: UpdateChecks): void {
  const { driver, clock } = api;

  function view(): UpdateList {
    const state = driver.peer.state();
    const [schedule, problem] = [checkSchedule(state), scheduleProblem(state, clock.wall())];
    return { items: viewUpdates(state), ...(schedule && { schedule }), ...(problem && { problem }) };
  }

  async function change(schedule: NonNullable<UpdateList['schedule']> | null): Promise<UpdateList> {
    await commit(driver, 'the schedule', setSchedule.create({ by: api.self, at: clock.wall() }, { schedule }));
    return view();
  }

  app.get(PATH, route('viewer', 'The result of the last check for newer images, for each task', UpdateList), view);

  const stacks = Type.Optional(Type.Array(Str(63), { maxItems: 256, description: 'check only their tasks' }));
  app.post(
    PATH,
    route('operator', 'Ask the registries for newer images, without pulling', UpdateList, { body: fields({ stacks }) }),
    async ({ body }, reply) => {
      await checks.check(body.stacks, whileWaited(reply));
      return view();
    },
  );

  app.put(
    `${PATH}/schedule`,
    route('operator', 'Check for newer images on a schedule', UpdateList, { body: CheckSchedule }),
    ({ body }) => change({ ...body, nextAt: firstFiring(body, clock.wall()) }),
  );

  app.delete(`${PATH}/schedule`, route('operator', 'Remove the schedule of checks', UpdateList), () => change(null));
}
