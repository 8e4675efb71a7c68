import { Type } from 'typebox';
import { placeElsewhere } from '#core/master/what-if.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { newestBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { DrillView } from '#services/api/schemas-data.ts';
import { isThere, whatIfView } from '#services/api/task-data.ts';
import { findNode, named, nodeName } from '#services/api/views.ts';
import { findSlot, viewDrill } from '#services/api/views-data.ts';
import type { BackupApiContext } from './context.ts';
import { expectOwnData } from './own-data.ts';
import { VolumeParam } from './volumes.ts';

const NEVER = new AbortController().signal;

export function drillRoutes(app: Routes, ctx: BackupApiContext): void {
  const { peer } = ctx.driver;
  app.post(
    '/volumes/:volume/drill',
    route('operator', 'Start a temporary replica from the newest backup on the failover machine', DrillView, {
      params: VolumeParam,
      body: fields({ on: Type.Optional(Type.String({ description: 'on this machine instead' })) }),
    }),
    async (request) => {
      const { id, task, slot, set } = findSlot(peer, request.params.volume);
      const record = task?.slots[slot];
      if (task === undefined || record === undefined)
        throw new TaskOrgError('refused', `the task of ${id} was removed: there is nothing to start`, {
          hint: `task-org verify ${id} test-restores its data`,
        });
      expectOwnData(task);
      const { name, backup } = task.spec;
      if (set === undefined || newestBackup(set) === undefined)
        throw new TaskOrgError('refused', `${id} has no backup to start from`, {
          hint: backup === undefined ? `task-org backup policy ${name} --every 10s` : `task-org backup now ${name}`,
        });
      const on = request.body.on === undefined ? undefined : findNode(peer, request.body.on);
      return viewDrill(peer, id, await ctx.data.drill(id, placeFor(ctx.driver, task, record, on), NEVER));
    },
  );
}

function placeFor(driver: PeerDriver, task: TaskRecord, slot: SlotRecord, on: NodeId | undefined): NodeId {
  const { peer } = driver;
  const { name } = task.spec;
  if (on !== undefined && slot.state.kind === 'assigned' && slot.state.node === on)
    throw new TaskOrgError(
      'refused',
      `${name} runs on ${nodeName(peer, on)}: a check shows what would be left without that machine`,
      {
        hint: 'leave out --on, or name another machine',
      },
    );
  if (on !== undefined && !isThere(peer)(on))
    throw new TaskOrgError('unreachable', `${nodeName(peer, on)} is not in reach`, { hint: 'task-org node ls' });
  const placement = placeElsewhere(whatIfView(driver), task, slot, on);
  if (placement.ok) return placement.node;
  throw new TaskOrgError('refused', `no other machine can run ${name}: ${named(peer, placement.reason)}`, {
    details: placement.rejections.map((r) => ({ path: nodeName(peer, r.node), message: named(peer, r.reason) })),
  });
}
