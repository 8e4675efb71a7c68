import { Type } from 'typebox';
import { lostWithSpecs } from '#core/backup/history-loss.ts';
import { newestBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { writtenDataBinds } from '#model/host-path-backups.ts';
import { volumesOf } from '#model/image-volumes.ts';
import { SlotNumber } from '#model/record-schemas.ts';
import { Comparison, RestoreCost } from '#model/restore-needs.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { backupDocumentOf } from '#model/task-document-backup.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { proposeCommand, proposeOrThrow } from '#services/api/context.ts';
import { withDefaultRetention } from '#services/api/default-retention.ts';
import { fields, flag, route, type Routes, TaskDocumentBody, TaskParam } from '#services/api/openapi.ts';
import { parseTask } from '#services/api/routes-tasks.ts';
import { ChangeView, listOf } from '#services/api/schemas.ts';
import { comparePresent } from '#services/api/present-data.ts';
import { whileWaited } from '#services/api/streaming.ts';
import { restoreCost } from '#services/api/restore-plan.ts';
import { BackupView, RestoreView, TrialView, VolumeDetail, VolumeView } from '#services/api/schemas-data.ts';
import { findTask, listing, nodeName } from '#services/api/views.ts';
import {
  allSlotData,
  findBackup,
  findSlot,
  findSlots,
  type SlotData,
  viewBackups,
  viewDrill,
  viewVolume,
} from '#services/api/views-data.ts';
import { markSeen } from '../core-branches.ts';
import { releaseHolds } from '../core-checks.ts';
import { backUpSlot, withHostPaths } from './backup-now.ts';
import type { BackupApiContext } from './context.ts';
import { expectNoHostPath, expectOwnData } from './own-data.ts';
import { restoreMoved } from './restore-moved.ts';
import { expectMountedVolumes, restoreSlot } from './restore-slot.ts';
import { verifySet } from './verify.ts';
import { withoutDefaultBackup } from '#core/state/default-protection.ts';
import { LIMITS } from '#model/limits.ts';

export const VolumeParam = Type.Object({
  volume: Type.String({ description: 'TASK.SLOT, or a task with one replica (name, id, or a part of the id)' }),
});
const OfTask = fields({ task: Type.Optional(Type.String({ description: 'of this task, or TASK.SLOT, only' })) });
export const BackupId = Type.String({ description: 'id, or a unique start or end of it (6 characters or more)' });

export function dataRoutes(app: Routes, ctx: BackupApiContext): void {
  const { peer } = ctx.driver;
  const slots = (task: string | undefined) => (task === undefined ? allSlotData(peer) : findSlots(peer, task));

  async function volumeViewer(): Promise<(slot: SlotData) => VolumeView> {
    const [looks, views, all] = await Promise.all([ctx.data.looks(), ctx.views.ask(), ctx.data.checks()]);
    const bySet = Map.groupBy(all, ({ set }) => set);
    return (slot) => {
      const checks = bySet.get(slot.id)?.map(({ kind, node, finishedAt, doneBytes, totalBytes }) => ({
        ...{ kind, node: nodeName(peer, node), finishedAt },
        ...(doneBytes > 0 && { percent: Math.floor((100 * doneBytes) / totalBytes) }),
      }));
      return { ...viewVolume(peer, looks, views, slot), ...(checks && { checks }) };
    };
  }

  app.get(
    '/backups',
    route('viewer', 'Backups and branches, newest first', listOf(BackupView), { querystring: OfTask }),
    (request) =>
      listing(
        ctx,
        slots(request.query.task).flatMap((s) => viewBackups(peer, s)),
      ),
  );

  app.get(
    '/volumes',
    route('viewer', 'The data of every slot, also of removed tasks', listOf(VolumeView), { querystring: OfTask }),
    async (request) => {
      const view = await volumeViewer();
      return listing(ctx, slots(request.query.task).map(view));
    },
  );

  app.get(
    '/volumes/:volume',
    route('viewer', "One slot's data with its backups and branches", VolumeDetail, { params: VolumeParam }),
    async (request) => {
      const slot = findSlot(peer, request.params.volume);
      const { id, set } = slot;
      return {
        ...(await volumeViewer())(slot),
        drill: set?.drilled === undefined ? null : viewDrill(peer, id, set.drilled),
        kept: viewBackups(peer, slot),
      };
    },
  );

  policyRoutes(app, ctx);
  changeRoutes(app, ctx);
}

function policyRoutes(app: Routes, ctx: BackupApiContext): void {
  const { peer } = ctx.driver;
  app.post(
    '/tasks/:task/backup',
    route(
      'operator',
      'Back up now; returns once other machines have the backup',
      Type.Object({ items: Type.Array(BackupView), warnings: Type.Optional(Type.Array(Type.String())) }),
      {
        params: TaskParam,
        querystring: fields({
          slot: Type.Optional(SlotNumber),
          memory: flag('with what runs in it, of the same instant (CRIU)'),
          pin: flag('as `backup now` does: keep it until it is removed, and include host paths'),
        }),
      },
    ),
    async (request) => {
      const { slot: only, pin, memory } = request.query;
      const found = findSlots(peer, request.params.task).filter(({ slot }) => only === undefined || slot === only);
      const items: BackupView[] = [];
      const warnings: string[] = [];
      for (const slot of pin && !memory ? withHostPaths(ctx, found) : found) {
        const { backup, warning } = await backUpSlot(ctx, slot, request.query);
        items.push(backup);
        if (warning !== undefined) warnings.push(warning);
      }
      return warnings.length === 0 ? { items } : { items, warnings };
    },
  );

  app.put(
    '/tasks/:task/backup',
    route(
      'operator',
      "Change the backup policy without a restart; takes a task document's `backup` field",
      ChangeView,
      { params: TaskParam, body: TaskDocumentBody },
    ),
    async (request) => {
      const task = findTask(peer, request.params.task);
      const { backup: _backup, noBackup: _noBackup, ...spec } = task.spec;
      const backup = policyOf(task.spec, request.body);
      // A member of a group has no policy of its own, but can refuse the backups of its host paths.
      if (backup !== undefined || writtenDataBinds(spec).length === 0) expectOwnData(task);
      if (
        spec.runtime === 'docker' &&
        backup !== undefined &&
        backup.what === undefined &&
        volumesOf(task).length + writtenDataBinds(spec).length === 0
      )
        throw new TaskOrgError('invalid_input', `backup: ${spec.name} has no volume to back up`, {
          hint: "add volumes: ['data:/data'], or use --what layer; an image's own volumes are known once the task has run",
        });
      const changed = backup === undefined ? withoutDefaultBackup(peer.state(), spec) : { ...spec, backup };
      const warnings = lostWithSpecs(peer.state(), [changed], ctx.clock.wall());
      const done = await proposeOrThrow(ctx, `backup of ${spec.name}`, {
        type: 'task.update',
        taskId: task.id,
        spec: changed,
      });
      return { ...done, ...(warnings.length > 0 && { warnings }) };
    },
  );

  app.post(
    '/backups/loss',
    route(
      'operator',
      'Which history would end with a task document, or with a change of the backup policy of `task`',
      Type.Object({ warnings: Type.Array(Type.String()) }),
      { querystring: fields({ task: Type.Optional(Type.String()) }), body: TaskDocumentBody, audit: false },
    ),
    ({ query: { task }, body }) => {
      const before = task === undefined ? undefined : findTask(peer, task).spec;
      const spec = before ? ({ ...before, backup: policyOf(before, body) } as TaskSpec) : parseTask(ctx, body);
      return { warnings: lostWithSpecs(peer.state(), [spec], ctx.clock.wall()) };
    },
  );
}

/** Merges the request into the current policy. Fields that it omits keep their values. */
function policyOf(spec: TaskSpec, body: unknown): TaskSpec['backup'] {
  const asked = (body as { backup?: unknown } | null)?.backup;
  if (asked === undefined || Object.keys(body as object).length !== 1)
    throw new TaskOrgError('invalid_input', "expected {backup: ...} with the fields of a task document's backup");
  const present = spec.backup && backupDocumentOf(spec.backup);
  // A scalar may be wrapped in an object that carries its source text.
  const isMapping = asked !== null && Object.getPrototypeOf(asked) === Object.prototype;
  const merged = isMapping ? { ...present, ...asked } : asked;
  const parsed = parseTaskDocument({
    name: spec.name,
    ...(spec.runtime === 'docker' ? { image: spec.image } : { command: ['true'] }),
    volumes: spec.volumes.map(({ name, path }) => `${name}:${path}`),
    backup: merged,
  });
  if (parsed.ok) return withDefaultRetention(parsed.spec, { backup: merged }).backup;
  throw new TaskOrgError('invalid_input', 'the backup policy is not as expected', { details: parsed.issues });
}

function changeRoutes(app: Routes, ctx: BackupApiContext): void {
  const { peer } = ctx.driver;
  app.get(
    '/volumes/:volume/restore-cost',
    route('operator', 'What restoring a backup or branch would write, and the expected downtime', RestoreCost, {
      params: VolumeParam,
      querystring: fields({ backup: Type.Optional(BackupId) }),
    }),
    async (request) => {
      const slot = findSlot(peer, request.params.volume);
      return await restoreCost(ctx, slot.id, findBackup(slot, request.query.backup).root);
    },
  );

  app.post(
    '/volumes/:volume/compare',
    route(
      'operator',
      'Read all present files; the next restore rewrites those that differ from their backup',
      Comparison,
      {
        params: VolumeParam,
      },
    ),
    (request, reply) => comparePresent(ctx, { set: findSlot(peer, request.params.volume).id }, whileWaited(reply)),
  );

  app.post(
    '/volumes/:volume/restore',
    route('operator', 'Restore a backup or branch; the current data is kept as an undo point', RestoreView, {
      params: VolumeParam,
      body: fields({
        backup: Type.Optional(BackupId),
        stop: flag('a running task is stopped for it, and started again'),
      }),
    }),
    async (request) => {
      const slot = findSlot(peer, request.params.volume);
      expectNoHostPath(slot);
      const [backup, mayStop] = [findBackup(slot, request.body.backup), request.body.stop === true];
      const moved = await restoreMoved(ctx, slot, backup, mayStop);
      if (moved !== undefined) return moved;
      const { paths } = ctx.blobs;
      const signal = AbortSignal.timeout(LIMITS.dataWorkMs);
      await expectMountedVolumes(slot, backup, (one) => paths.call('parts', [paths.of(one)], { path: '' }, signal));
      return await restoreSlot(ctx, slot, backup, mayStop);
    },
  );

  app.post(
    '/volumes/:volume/verify',
    route('operator', 'Test-restore the newest backup and compare it with the live volume', TrialView, {
      params: VolumeParam,
    }),
    async (request) => {
      const { id, set } = findSlot(peer, request.params.volume);
      if (set === undefined || newestBackup(set) === undefined)
        throw new TaskOrgError('not_found', `${id} has no backup yet`, { hint: 'task-org backup now TASK' });
      return await verifySet(ctx, set);
    },
  );

  app.post(
    '/volumes/:volume/seen',
    route('operator', 'Stop reporting lost writes; nothing is deleted', ChangeView, {
      params: VolumeParam,
      body: fields({ upTo: Type.Integer({ minimum: 0, description: 'the `index` of the last one that was seen' }) }),
    }),
    async ({ params, body }) => {
      const { id } = findSlot(peer, params.volume);
      return await proposeCommand(ctx, `marking the lost writes of ${id}`, markSeen, { set: id, upTo: body.upTo });
    },
  );

  app.post(
    '/volumes/:volume/release',
    route('admin', 'Let held backups expire again', ChangeView, { params: VolumeParam }),
    async (request) => {
      const { id } = findSlot(peer, request.params.volume);
      return await proposeCommand(ctx, `release of ${id}`, releaseHolds, { set: id });
    },
  );
}
