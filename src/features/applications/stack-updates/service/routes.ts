import { Type } from 'typebox';
import type { ClusterState } from '#core/state/types.ts';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import { Closed } from '#model/record-schemas.ts';
import { didYouMean } from '#model/suggest.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { expectNoTestStack } from '#services/api/expect-no-test-stack.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { StackParams as params } from '#features/applications/compose/schemas.ts';
import { firstFiring } from '#features/compute/jobs/core.ts';
import { beginUpdate, rollBackUpdate, scheduleUpdates } from '../core/commands.ts';
import { pauseWarnings } from '../core/pause-warnings.ts';
import { serviceName, servicesOf, whyExcluded } from '../core/plan.ts';
import {
  activeUpdates,
  endedUpdates,
  Schedule,
  Timing,
  UPDATE_DEFAULTS,
  type Update,
  UpdateRequest,
  UpdatesView,
  type UpdateView,
  updateSchedules,
} from '../model.ts';
import { adviseAfter, describeUpdate } from '../core/text.ts';

export function viewUpdate(stack: string, update: Update, isLatest: boolean): UpdateView {
  const { id, state, startedAt, isScheduled, changes, applied, edit, trial, waiting } = update;
  const summary = [describeUpdate(stack, update), isLatest && adviseAfter(stack, update)].filter(Boolean).join('. ');
  const backups = (applied?.backups ?? []).map(({ set, root }) => ({ set, id: root }));
  const edits = edit?.changes.filter(({ service }) => service !== '');
  const files = edits && { edits, ...(edit?.commit && { commit: edit.commit }) };
  return {
    id,
    state,
    summary,
    startedAt,
    isScheduled,
    changes,
    backups,
    ...files,
    ...(trial && { trial }),
    ...(waiting && { waiting }),
  };
}

function viewUpdates(state: ClusterState, stack: string): UpdatesView {
  const [active, schedule] = [activeUpdates.get(state, stack), updateSchedules.get(state, stack)];
  const tasks = servicesOf(state, stack);
  const all = [...endedUpdates(state, stack).filter(({ id }) => id !== active?.id), ...(active ? [active] : [])];
  if (tasks.length + all.length === 0 && schedule === undefined)
    throw new TaskOrgError('not_found', `no stack ${stack}`, { hint: 'task-org compose ls lists them' });
  const services = tasks.filter(({ spec }) => spec.service !== undefined);
  return {
    items: all.map((update) => viewUpdate(stack, update, update === all.at(-1))).reverse(),
    ...(schedule && { schedule }),
    excluded: services.flatMap((task) => {
      const reason = whyExcluded(task);
      return reason === undefined ? [] : { service: serviceName(task), reason };
    }),
    warnings: pauseWarnings(state, stack, (task) => whyExcluded(task) === undefined),
  };
}

function expectServices(state: ClusterState, stack: string, names: readonly string[]): void {
  const tasks = servicesOf(state, stack);
  for (const name of names) {
    const task = tasks.find(({ spec }) => spec.service === name);
    if (task === undefined)
      throw new TaskOrgError(
        'not_found',
        `stack ${stack} has no service ${name}${didYouMean(name, tasks.map(serviceName))}`,
      );
    const reason = whyExcluded(task);
    if (reason !== undefined)
      throw new TaskOrgError('refused', `${name} is left out of updates: ${reason}`, {
        hint: `to update it without a backup of the stack: task-org compose up -d --pull always --no-deps ${name}`,
      });
  }
}

const timing = Type.Partial(Timing).properties;
const StartBody = Closed({ ...Type.Omit(UpdateRequest, ['minAgeMs']).properties, ...timing });
const ScheduleBody = Closed({ ...Type.Partial(Schedule).properties, cron: Schedule.properties.cron });
const RollbackBody = Closed({
  withData: Type.Optional(Type.Boolean({ description: 'also restore the data; newer data is kept as an undo point' })),
});

export function updateRoutes(app: Routes, api: ApiContext): void {
  const { state } = api.driver.peer;
  const { windowMs, ...defaults } = UPDATE_DEFAULTS;
  async function change(name: string, create: () => Command): Promise<UpdatesView> {
    await api.driver.readCurrent();
    expectNoTestStack(state(), name);
    // This call throws for an unknown stack.
    viewUpdates(state(), name);
    await commitAndApply(api, `stack ${name}`, create());
    return viewUpdates(state(), name);
  }

  app.get(
    '/stacks/:name/updates',
    route('viewer', "A stack's latest updates of images, and their schedule", UpdatesView, { params }),
    ({ params: { name } }) => viewUpdates(state(), name),
  );
  app.post(
    '/stacks/:name/updates',
    route('operator', "Begin to update a stack's images", UpdatesView, { params, body: StartBody }),
    ({ params: { name }, body }) =>
      change(name, () => {
        expectServices(state(), name, body.services ?? []);
        return beginUpdate.create(metaOf(api), { stack: name, request: { ...defaults, ...body } });
      }),
  );
  app.post(
    '/stacks/:name/updates/rollback',
    route('operator', "Begin to undo a stack's latest update", UpdatesView, { params, body: RollbackBody }),
    ({ params: { name }, body: { withData = false } }) =>
      change(name, () => rollBackUpdate.create(metaOf(api), { stack: name, withData })),
  );
  app.put(
    '/stacks/:name/updates/schedule',
    route('operator', "Update a stack's images on a schedule", UpdatesView, { params, body: ScheduleBody }),
    ({ params: { name }, body }) => {
      const schedule = { ...defaults, windowMs, timezone: 'UTC', ...body };
      const nextAt = firstFiring(schedule, api.clock.wall());
      return change(name, () =>
        scheduleUpdates.create(metaOf(api), { stack: name, schedule: { ...schedule, nextAt } }),
      );
    },
  );
  app.delete(
    '/stacks/:name/updates/schedule',
    route('operator', "Remove the schedule of a stack's updates", UpdatesView, { params }),
    async ({ params: { name } }) => {
      const { schedule: _, ...view } = viewUpdates(state(), name);
      await commitAndApply(api, `stack ${name}`, scheduleUpdates.create(metaOf(api), { stack: name, schedule: null }));
      return view;
    },
  );
}
