import { Type } from 'typebox';
import { groupOwner } from '#core/state/groups.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { DEFAULT_REPLICATION, ReplicationPolicy } from '#model/task-replication.ts';
import { VolumeStatus } from '#model/volume-status.ts';
import type { ApiContext } from '#services/api/context.ts';
import { fields, route, type Routes, TaskParam } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { findTask } from '#services/api/views.ts';
import type { RunningReplication } from '../service/running.ts';

const PrepareBody = fields({ to: Type.Enum(['sync', 'none']), sizeBytes: ReplicationPolicy.properties.sizeBytes });

/** The slots that hold the task's data and have a machine. A group's data is its owner's. */
function assignedSlots({ driver: { peer } }: ApiContext, name: string): { set: DataSetId; node: NodeId }[] {
  const named = findTask(peer, name);
  const { spec, slots } = groupOwner(peer.state(), named.spec) ?? named;
  return slots.flatMap(({ slot, state }) =>
    state.kind === 'assigned' ? [{ set: dataSetOf(spec.name, slot), node: state.node }] : [],
  );
}

export function volumeRoutes(app: Routes, api: ApiContext, running: () => Promise<RunningReplication>): void {
  app.post(
    '/tasks/:task/replication/prepare',
    route(
      'admin',
      "Copy a running task's data into or out of a replicated volume, so that its conversion takes a short restart",
      Type.Object({}),
      { params: TaskParam, body: PrepareBody },
    ),
    async ({ params, body: { to, sizeBytes } }) => {
      const policy = to === 'none' ? null : { ...DEFAULT_REPLICATION, ...(sizeBytes !== undefined && { sizeBytes }) };
      for (const { set, node } of assignedSlots(api, params.task))
        await (await running()).ask(node, 'volumes.prepare', { set, policy });
      return {};
    },
  );
  app.post(
    '/tasks/:task/replication/verify',
    route(
      'admin',
      "Compare the copies of a running task's replicated volumes, and repair damage",
      itemsOf(VolumeStatus),
      { params: TaskParam },
    ),
    async ({ params }) => {
      const slots = assignedSlots(api, params.task);
      if (slots.length === 0)
        throw new TaskOrgError('refused', `${params.task} is not running`, { hint: `task-org start ${params.task}` });
      const items: VolumeStatus[] = [];
      for (const { set, node } of slots) items.push(await (await running()).ask(node, 'volumes.scrub', { set }));
      return { items };
    },
  );
}
