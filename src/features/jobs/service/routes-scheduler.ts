import type { FastifyInstance } from 'fastify';
import { type Static, Type } from 'typebox';
import type { ApiContext } from '../../../services/api/context.ts';
import { errors } from '../../../services/api/openapi.ts';
import { configureScheduler, SettingsPatch } from '../core/commands.ts';
import { binsOf } from '../core/packing.ts';
import { indexOf, jobs, schedules, settingsOf } from '../core/records.ts';
import { SchedulerView, ScheduleView } from '../schemas.ts';
import { commit } from './api.ts';

function viewScheduler(api: ApiContext): SchedulerView {
  const view = api.driver.clusterView();
  const { queued, running } = indexOf(view.state);
  return {
    ...settingsOf(view.state),
    queued,
    running: running.size,
    finished: jobs.all(view.state).size - queued - running.size,
    machines: binsOf(view).map(({ candidate: { name, cpus, memoryBytes, used } }) => ({
      name,
      cpus,
      memoryBytes,
      usedCpus: used.cpus,
      usedMemoryBytes: used.memoryBytes,
    })),
  };
}

export function schedulerRoutes(app: FastifyInstance, api: ApiContext): void {
  const response = { 200: SchedulerView, ...errors };
  app.get('/scheduler', { schema: { summary: 'Settings and load of the job scheduler', response } }, () =>
    viewScheduler(api),
  );
  app.put<{ Body: Static<typeof SettingsPatch> }>(
    '/scheduler',
    { schema: { summary: 'Change the given settings of the job scheduler', body: SettingsPatch, response } },
    async ({ body }) => {
      await commit(api, 'scheduler', configureScheduler, body);
      return viewScheduler(api);
    },
  );
  app.get(
    '/job-schedules',
    {
      schema: {
        summary: 'Cron schedules',
        response: { 200: Type.Object({ items: Type.Array(ScheduleView) }), ...errors },
      },
    },
    () => ({
      items: [...schedules.all(api.driver.peer.state())]
        .sort(([a], [b]) => (a < b ? -1 : 1))
        .map(
          ([name, { timetable, nextAt, lastJob, note }]): ScheduleView => ({
            name,
            ...timetable,
            nextAt,
            lastJob,
            note,
          }),
        ),
    }),
  );
}
