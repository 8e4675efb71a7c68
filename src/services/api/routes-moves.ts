import { type Static, Type } from 'typebox';
import { pollUntil } from '#driver/retry.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { sameGeneration } from '#model/generation.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { prefetchForMove } from './prefetch-for-move.ts';
import { type ApiContext, proposeOrThrow } from './context.ts';
import { fields, flag, route, type Routes, TaskParam } from './openapi.ts';
import { ChangeView } from './schemas.ts';
import { findNode, findTask } from './views.ts';
import { groupOwner, membersOf } from '#core/state/groups.ts';
import { pinningPaths } from '#core/state/host-pins.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { folderSetLedBy, folderSetOf, residentsOfSet, tieOf } from '#core/state/folder-sets.ts';
import type { ClusterState } from '#core/state/types.ts';
import { expectNoConflict } from './operations.ts';

const TELL_MS = 5_000;
/** The master closes a slot that is to move as soon as it reads of it. */
const LEAVES_MS = 1_000;
const LOOK_MS = 20;

const MoveBody = fields({
  to: Type.Optional(Type.String({ maxLength: 128, description: 'name or id of a machine; any other one by default' })),
  slot: Type.Optional(Type.Integer({ minimum: 0, maximum: LIMITS.replicasPerTask - 1, description: '0 by default' })),
  memory: flag('move memory too (CRIU); restarts the task where that is not possible'),
  withoutData: flag('also one whose volumes have no backup: they stay behind'),
  cancel: flag('it stays where it is, if it is still there'),
});

/** A planned move: prefetch the data, stop the replica, take a final backup, and start the next replica from it. */
export function moveRoutes(app: Routes, ctx: ApiContext): void {
  const { peer } = ctx.driver;
  app.post(
    '/tasks/:task/move',
    route('operator', 'Move a running replica to another machine, with its data', ChangeView, {
      params: TaskParam,
      body: MoveBody,
    }),
    async (request) => {
      const { id, spec } = findTask(peer, request.params.task);
      const what = `move of ${spec.name}`;
      if (!request.body.cancel) await expectNoConflict(ctx, what, { kind: 'move', tasks: [id] });
      const named = findTask(peer, id);
      const task = movedFor(peer.state(), named);
      const slot = task === named ? (request.body.slot ?? 0) : 0;
      const { to, memory = false, withoutData = false, cancel = false } = request.body;
      const record = task.slots[slot];
      const state = record?.state;
      if (record === undefined || state === undefined)
        throw new TaskOrgError('not_found', `task ${task.spec.name} has no slot ${slot}, only ${task.slots.length}`);
      if (state.kind !== 'assigned')
        throw new TaskOrgError(
          'refused',
          `${task.spec.name} ${state.kind === 'closed' && state.move ? 'is moving already' : 'runs nowhere now'}`,
          {
            hint: `task-org why ${task.spec.name} says why`,
          },
        );
      const target: NodeId | null = to === undefined ? null : findNode(peer, to);
      if (target === state.node && !cancel)
        throw new TaskOrgError('refused', `${task.spec.name} runs on ${to} already`);
      const canWait = !cancel && { canWait: true };
      const move = (to: NodeId | null): Promise<Static<typeof ChangeView>> =>
        proposeOrThrow(ctx, what, { type: 'slot.move', taskId: task.id, slot, to, ...canWait });
      if (cancel) return await move(state.node);
      if (!withoutData)
        for (const one of [task, ...membersOf(peer.state(), task.spec.name)]) expectDataGoesAlong(peer.state(), one);
      expectSetCanMove(peer.state(), task, state.node);
      const data = dataLocation(peer.state(), task, record);
      if (data.kind === 'replicated') {
        // Saved memory is part of a backup, and this move restores none.
        if (memory)
          throw new TaskOrgError('refused', `${task.spec.name} has replicated volumes, so its memory cannot be moved`, {
            hint: 'leave out --memory',
          });
        return await move(await ctx.inSyncTarget(task, record, data.inSync, target));
      }
      const ahead = await prefetchForMove(ctx, task, record, target);
      // The machine that runs it is told before the move stops it there.
      if (memory) await ctx.data.keepMemory(dataSetOf(task.spec.name, slot), state.node, AbortSignal.timeout(TELL_MS));
      const moved = await move(ahead ?? target);
      if (ahead === undefined || target !== null || (await leaves(ctx, task.id, record))) return moved;
      // The master knows more: that one will not do now, and any other is as good.
      return await move(null);
    },
  );
}

/** A group moves through its owner, and a folder set through its leader. A task that is tied to its machine moves only when it is named. */
function movedFor(state: ClusterState, named: TaskRecord): TaskRecord {
  const leader = tieOf(state, named, () => true) === undefined ? folderSetOf(state, named)?.leader : undefined;
  return leader ?? groupOwner(state, named.spec) ?? named;
}

function expectSetCanMove(state: ClusterState, leader: TaskRecord, from: NodeId): void {
  const set = folderSetLedBy(state, leader);
  for (const task of set === undefined ? [] : residentsOfSet(set)) {
    const tie = tieOf(state, task, () => true);
    const { name } = task.spec;
    if (tie?.node === from)
      throw new TaskOrgError(
        'refused',
        `${leader.spec.name} runs with ${name}, which stays on its machine (${tie.why})`,
        {
          hint: `move them all with task-org migrate ${name} --to NODE, or stop ${name} first`,
        },
      );
  }
}

function expectDataGoesAlong(state: ClusterState, task: TaskRecord): void {
  const { name, group } = task.spec;
  const hostPaths = pinningPaths(task.spec);
  if (hostPaths.length > 0)
    throw new TaskOrgError('refused', `${name} uses ${hostPaths.join(', ')} of its machine, which would stay behind`, {
      hint: `copy the files yourself, then: task-org migrate ${name} --to NODE --without-data`,
    });
  const paths = dataLocation(state, task).leftBehind;
  if (paths.length === 0) return;
  if (group !== undefined)
    throw new TaskOrgError('refused', `${paths.join(', ')} of ${name} would stay behind`, {
      hint: `mount a volume of ${group} there; or leave it: task-org migrate ${name} --without-data`,
    });
  throw new TaskOrgError('refused', `${name} has no backup, so its volumes would stay behind`, {
    hint: `task-org backup policy ${name} --every 10s first; or leave them: task-org migrate ${name} --without-data`,
  });
}

/** Whether the slot is taken from its machine soon. */
export async function leaves(
  { driver, clock }: ApiContext,
  task: TaskId,
  { slot, generation }: SlotRecord,
  timeoutMs = LEAVES_MS,
): Promise<boolean> {
  const isThere = (): boolean => {
    const now = driver.peer.state().tasks.get(task)?.slots[slot];
    return now?.state.kind === 'assigned' && sameGeneration(now.generation, generation);
  };
  return (await pollUntil(() => !isThere(), { everyMs: LOOK_MS, timeoutMs, clock })) ?? false;
}
