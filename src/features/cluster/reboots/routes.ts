import { Type } from 'typebox';
import type { NodeId } from '#model/ids.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { route, type Routes } from '#services/api/openapi.ts';
import { commit } from '#services/commit.ts';
import { firstFiring } from '#features/compute/jobs/core.ts';
import {
  absences,
  endAbsence,
  endReboot,
  latestReboot,
  rebootMachines,
  rebootSchedule,
  setSchedule,
  startReboot,
} from './core/records.ts';
import { RebootPlan, RebootSchedule, RebootView, ShutdownPlan, ShutdownView } from './model.ts';

export function powerRoutes(
  app: Routes,
  api: ApiContext,
  shutDown: (timeoutMs: number) => Promise<ShutdownView>,
): void {
  const { driver, clock } = api;
  const { state } = driver.peer;

  function view(): RebootView {
    const [latest, schedule] = [latestReboot(state()), rebootSchedule(state())];
    const items = [...state().peers.values()].flatMap(({ nodeId, name }) => {
      const machine = rebootMachines.get(state(), nodeId);
      return machine ? { name, state: machine.state, detail: machine.detail } : [];
    });
    items.sort((a, b) => a.name.localeCompare(b.name));
    return { items, ...(latest && { latest }), ...(schedule && { schedule }) };
  }

  async function change(what: string, command: Parameters<typeof commit>[2]): Promise<RebootView> {
    await commit(driver, what, command);
    return view();
  }

  app.get('/cluster/reboot', route('viewer', 'The latest reboot of the machines, and the schedule', RebootView), view);

  app.post(
    '/cluster/reboot',
    route('admin', 'Reboot the machines one at a time', RebootView, { body: RebootPlan }),
    ({ body }) => change('the reboot', startReboot.create(metaOf(api), body)),
  );

  app.delete('/cluster/reboot', route('admin', 'Reboot no further machine, and give up a failed one', RebootView), () =>
    change(
      'cancelling',
      endReboot.create(metaOf(api), { id: latestReboot(state())?.id ?? 0, state: 'cancelled', reason: '' }),
    ),
  );

  app.put(
    '/cluster/reboot/schedule',
    route('admin', 'Reboot the machines on a schedule', RebootView, { body: RebootSchedule }),
    ({ body }) => {
      const schedule = { ...body, nextAt: firstFiring(body, clock.wall()) };
      return change('the schedule', setSchedule.create(metaOf(api), { schedule }));
    },
  );

  app.delete('/cluster/reboot/schedule', route('admin', 'Remove the schedule of reboots', RebootView), () =>
    change('the schedule', setSchedule.create(metaOf(api), { schedule: null })),
  );

  app.post(
    '/cluster/shutdown',
    route('admin', 'Stop and back up all tasks, and switch every machine off', ShutdownView, { body: ShutdownPlan }),
    ({ body }) => shutDown(body.timeoutMs),
  );

  app.delete(
    '/cluster/shutdown',
    route(
      'admin',
      'Let tasks start without the machines that are not back',
      Type.Object({ nodes: Type.Array(Type.String()) }),
    ),
    async () => {
      const nodes = [...absences.all(state())].flatMap(([id, { reason }]) =>
        reason === 'shutdown' ? (id as NodeId) : [],
      );
      for (const node of nodes) await commit(driver, 'cancelling', endAbsence.create(metaOf(api), { node }));
      return { nodes: nodes.flatMap((node) => state().peers.get(node)?.name ?? []) };
    },
  );
}
