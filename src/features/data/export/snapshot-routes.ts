import { plannedBackupRoom } from '#storage/blobs/space-keeper.ts';
import { type Static, Type } from 'typebox';
import { DEFAULT_COPIES } from '#core/backup/recovery-estimate.ts';
import { chunkId, type DataSetId, dataSetOf, newestBackup, type TakenBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { DataSetIdSchema, SlotNumber } from '#model/record-schemas.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { type ApiContext, expectOk } from '#services/api/context.ts';
import { bytesOf, fields, route, type Routes, TaskParam } from '#services/api/openapi.ts';
import { whileWaited, withBody } from '#services/api/streaming.ts';
import { findTask } from '#services/api/views.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { ImportedSnapshot } from '#storage/blobs/snapshot-imports.ts';
import { importIntoSlot } from '#features/data/backup/service.ts';
import { storeSnapshot } from '#features/data/project-volumes/core.ts';
import { FRAMES_TYPE, readSnapshot } from './import-frames.ts';

export const FramesBody = bytesOf(FRAMES_TYPE, 'frames: its description, then its chunks');
export interface SnapshotDeps {
  readonly blobs: Pick<AgentBlobs, 'foreign' | 'usage' | 'space' | 'keepCopies'>;
}
type Context = ApiContext & SnapshotDeps;

const Sizes = Type.Object({ files: Type.Number(), sizeBytes: Type.Number() });
const Staged = Type.Object({ root: Type.String({ description: "under this cluster's key" }), ...Sizes.properties });
export type Staged = Static<typeof Staged>;
const ImportSpace = Type.Object({
  availableBytes: Type.Number({ description: 'for chunks, within the quota' }),
  freeBytes: Type.Number({ description: 'on the disk, above the reserve' }),
});
export type ImportSpace = Static<typeof ImportSpace>;
const ChunkIds = fields({ chunks: Type.Array(Type.String(), { maxItems: LIMITS.chunkIdsPerCall }) });
const Root = fields({ root: Type.String({ description: 'from /import/snapshots' }) });

/** These change no record, so a client can send all data before it changes the cluster. */
export function stagingRoutes(app: Routes, ctx: Context): void {
  app.get(
    '/import/space',
    route('admin', 'Free space for an import on this machine', ImportSpace),
    async (_request, reply) => {
      const [store, planned] = await Promise.all([ctx.blobs.usage(whileWaited(reply)), ctx.blobs.space.planned()]);
      const { usedBytes, freeBytes, ballastBytes } = store;
      // Without backups, what the store holds is from an earlier attempt, and is not stored twice.
      const reusable = ctx.driver.peer.state().dataSets.size === 0 ? Math.max(0, usedBytes - planned.storeBytes) : 0;
      return {
        availableBytes: plannedBackupRoom(store, planned) + reusable,
        freeBytes: Math.max(0, freeBytes + planned.reclaimableBytes - ballastBytes),
      };
    },
  );
  app.post(
    '/import/missing',
    route('admin', 'Select the chunks of an export that this machine has not received yet', ChunkIds, {
      body: ChunkIds,
    }),
    async (request, reply) => ({
      chunks: await ctx.blobs.foreign.snapshots.missing(request.body.chunks.map(chunkId), whileWaited(reply)),
    }),
  );
  app.put(
    '/import/snapshots',
    route('admin', 'Store a snapshot out of an export on this machine, for an hour after the last import', Staged, {
      body: FramesBody,
    }),
    (request, reply) => withBody(request, FRAMES_TYPE, (source) => receive(ctx, source, whileWaited(reply))),
  );
}

/** These make a snapshot the newest backup of a data set. */
export function commitRoutes(app: Routes, ctx: Context): void {
  app.post(
    '/tasks/:task/snapshot',
    route('admin', 'Replace all data of a stopped task by an imported snapshot', Sizes, {
      params: TaskParam,
      querystring: fields({ slot: SlotNumber }),
      body: Root,
    }),
    ({ params, query: { slot }, body }, reply) => {
      const load = async () => ctx.blobs.foreign.snapshots.get(chunkId(body.root));
      return importSnapshot(ctx, params.task, slot, load, whileWaited(reply));
    },
  );
  const summary = 'Replace all data of a stopped task by a snapshot out of an export, exact in every attribute';
  app.put(
    '/tasks/:task/snapshot',
    route('admin', summary, Sizes, { params: TaskParam, querystring: fields({ slot: SlotNumber }), body: FramesBody }),
    (request, reply) =>
      withBody(request, FRAMES_TYPE, (source) => {
        const signal = whileWaited(reply);
        return importSnapshot(ctx, request.params.task, request.query.slot, () => receive(ctx, source, signal), signal);
      }),
  );
  app.post(
    '/import/data-sets/:set',
    route('admin', 'Keep an imported snapshot as the data that a future task starts with', Sizes, {
      params: Type.Object({ set: DataSetIdSchema }),
      body: Root,
    }),
    async ({ params: { set }, body }, reply) => {
      const snapshot = ctx.blobs.foreign.snapshots.get(chunkId(body.root));
      const backup = await replicate(ctx, set, snapshot, DEFAULT_COPIES, whileWaited(reply));
      const command = storeSnapshot.create({ by: ctx.self, at: backup.at }, { set, backup });
      expectOk(await ctx.driver.propose(command), `import of ${set}`);
      return snapshot;
    },
  );
}

async function receive(ctx: Context, source: AsyncIterable<Uint8Array>, signal: AbortSignal) {
  const [head, chunks] = await readSnapshot(source);
  return await ctx.blobs.foreign.snapshots.receive(head, chunks, signal);
}

async function importSnapshot(
  ctx: Context,
  taskName: string,
  slot: number,
  load: () => Promise<ImportedSnapshot>,
  signal: AbortSignal,
): Promise<Static<typeof Sizes>> {
  // The task was stopped or scaled up a moment ago, and this peer's records may lag.
  expectOk(await ctx.driver.readCurrent(), 'snapshot');
  const task = findTask(ctx.driver.peer, taskName);
  const { name, backup: policy } = task.spec;
  if (task.slots[slot] === undefined) throw new TaskOrgError('not_found', `task ${name} has no slot ${slot}`);
  const copies = isOffsiteOnly(task.spec) ? 0 : (policy?.copies ?? DEFAULT_COPIES);
  const stage = async () => replicate(ctx, dataSetOf(name, slot), await load(), copies, signal);
  return await importIntoSlot(ctx, task, slot, { readsData: false, stage });
}

/** Copies the snapshot to other machines, and returns its record. */
async function replicate(
  ctx: Context,
  set: DataSetId,
  snapshot: ImportedSnapshot,
  copies: number,
  signal: AbortSignal,
): Promise<TakenBackup & { holders: NodeId[] }> {
  const before = newestBackup(ctx.driver.peer.state().dataSets.get(set));
  const holders = await ctx.blobs.keepCopies(snapshot.root, { key: set, copies, previous: before?.holders }, signal);
  const lineage = { generation: before?.generation ?? { epoch: 0, g: 0 }, sequence: 1, parent: before?.root ?? null };
  return { ...snapshot, holders, at: ctx.clock.wall(), source: ctx.self, ...lineage };
}
