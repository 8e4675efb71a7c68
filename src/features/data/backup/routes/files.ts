import { Type } from 'typebox';
import { type BackupRecord, type ChunkId, newestBackup } from '#model/backups.ts';
import { inBackup } from '#model/data-paths.ts';
import { PART_OF_DATABASE } from '#model/databases.ts';
import { ignoreNotFound, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { inHostPathSet } from '#model/host-path-backups.ts';
import { wholeBackupWarning } from '#model/offsite-only.ts';
import { isActive } from '#model/records.ts';
import { setNewest } from '#model/set-newest.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { packFiles } from '#services/archive/pack.ts';
import type { ApiContext } from '#services/api/context.ts';
import { bytesOf, fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { saveLastWrites } from '#services/api/last-writes.ts';
import { untilGone } from '#services/api/stop-task.ts';
import {
  continued,
  jsonLine,
  NDJSON_TYPE,
  streamOf,
  TAR_TYPE,
  whileWaited,
  withBody,
} from '#services/api/streaming.ts';
import { VolumeParam } from './volumes.ts';
import { findBackup, findSlot, type SlotData } from '#services/api/views-data.ts';
import { ImportView } from '../schemas.ts';
import { backUpSlot } from './backup-now.ts';
import type { BackupApiContext } from './context.ts';
import { expectOwnData } from './own-data.ts';
import { putFiles } from './uploads.ts';

// Copies files out of and into backups.

const Path = Type.Optional(
  Type.String({
    maxLength: 4096,
    description:
      'as the task sees it (/data/file), or as changes name it (volume/data/file, work/file); all when absent',
  }),
);

const Archive = flag('with a path, also keep owners, hard links, extended attributes and the times of directories');

const FAILURES_REMEMBERED = 16;

export function fileRoutes(app: Routes, ctx: BackupApiContext): void {
  const { peer } = ctx.driver;
  const { ctx: data } = ctx.data;
  /** By download, the chunks at which it failed. A response that has begun cannot give a reason, so the next request does. */
  const unreadable = new Map<string, readonly ChunkId[]>();
  app.addContentTypeParser(TAR_TYPE, (_request, payload, done) => done(null, payload));

  app.get(
    '/volumes/:volume/changes',
    route(
      'operator',
      'Compare a backup or branch with the newest backup, as JSON lines',
      bytesOf(NDJSON_TYPE, '{path, change: added | removed | changed, sizeBytes, wasBytes}'),
      { params: VolumeParam, querystring: fields({ backup: Type.String() }) },
    ),
    async (request, reply) => {
      const slot = findSlot(peer, request.params.volume);
      const signal = whileWaited(reply);
      const other = findBackup(slot, request.query.backup);
      const newest = findBackup(slot, undefined);
      for (const backup of [newest, other]) await data.blobs.getIndex(backup, signal);
      const changes = data.trees.changes(newest.root, other.root, signal);
      return await reply.type(NDJSON_TYPE).send(await streamOf(changes, (batch) => batch.map(jsonLine).join('')));
    },
  );

  app.get(
    '/volumes/:volume/files',
    route(
      'operator',
      'Files of a backup (default: the newest) as a tar stream',
      bytesOf(TAR_TYPE, 'the last component of the path, and all below it'),
      {
        description:
          'Without a path, the archive keeps hard links, holes and extended attributes. If it may lack the last writes of a stopped task, the header x-task-org-warning says why, percent-encoded.',
        params: VolumeParam,
        querystring: fields({ path: Path, backup: Type.Optional(Type.String()), archive: Archive }),
      },
    ),
    async (request, reply) => {
      const warning = !request.query.backup && (await checkNewest(ctx, findSlot(peer, request.params.volume)));
      if (warning) reply.header('x-task-org-warning', encodeURIComponent(warning));
      const slot = findSlot(peer, request.params.volume);
      const backup = findBackup(slot, request.query.backup);
      const path =
        request.query.path === undefined ? '' : inBackup(slot.task, inHostPathSet(slot.id, request.query.path));
      const signal = whileWaited(reply);
      // A whole backup arrives sooner through the store, which fetches from all holders at once.
      if (path === '') await data.blobs.get(backup, signal);
      const key = `${backup.root} ${path}`;
      const fetch = (ids: readonly ChunkId[]): Promise<Uint8Array[]> =>
        readChunks(ctx, backup, ids, signal).catch((error: unknown) => {
          setNewest(unreadable, key, ids, FAILURES_REMEMBERED);
          throw error;
        });
      if (unreadable.has(key)) await fetch(unreadable.get(key) ?? []);
      const isExact = request.query.path === undefined || request.query.archive;
      const items = ctx.blobs.paths.contents({ root: backup.root, fetch }, path, signal, isExact);
      const first = await items.next();
      if (first.done === true && path !== '') throw noSuchFile(slot, path, backup);
      const above = path.slice(0, path.lastIndexOf('/') + 1).length;
      return await reply.type(TAR_TYPE).send(packFiles(continued(first, items), (name) => name.slice(above)));
    },
  );

  app.put(
    '/volumes/:volume/files',
    route('operator', 'Copy files into the data of a stopped task', ImportView, {
      description:
        'With a path as `docker cp` does: into it when it is a directory, else under that name. Without: all data is replaced by that of an archive made without a path.',
      params: VolumeParam,
      querystring: fields({
        path: Path,
        archive: Archive,
        contents: flag("the archive's top directory becomes the path, even if that is a directory"),
        wholeDatabases: flag('a database in the archive replaces the present one, whose other files are deleted'),
        partOfDatabase: flag(PART_OF_DATABASE),
      }),
      body: bytesOf(TAR_TYPE, 'a tar archive'),
    }),
    async (request, reply) => {
      const signal = whileWaited(reply);
      return await withBody(request, TAR_TYPE, (source) =>
        putFiles(ctx, findSlot(peer, request.params.volume), request.query, source, signal),
      );
    },
  );
}

/** The newest backup of a task that does not run is taken for its data. Throws or returns a warning if it may lack the last writes. */
export async function checkNewest(ctx: ApiContext, { id, task }: SlotData): Promise<string | undefined> {
  expectOwnData(task);
  if (isActive(task)) return undefined;
  const unchecked = `no master answers, so this copy may lack the last writes of ${id}; see task-org cluster status`;
  if (ctx.driver.peer.leader() === null) return unchecked;
  if (task !== undefined) await untilGone(ctx, task);
  const [warning] = await saveLastWrites(ctx, id, {
    ...(task?.desired === 'stopped' && { ifUnsaved: 'name an older backup with --backup' }),
    outcome: 'this copy lacks them; copy again once that machine has backed them up',
  });
  return (await ctx.driver.readCurrent()).ok ? warning : unchecked;
}

/** Brings the newest backup up to date for a plan. Returns a warning if that fails. */
export async function refreshNewest(ctx: ApiContext, slot: SlotData): Promise<string[]> {
  if (slot.task !== undefined && isOffsiteOnly(slot.task.spec)) return [wholeBackupWarning(slot.task.spec.name)];
  const saved = isActive(slot.task) ? backUpSlot(ctx, slot, {}).then(() => undefined) : checkNewest(ctx, slot);
  const unsaved = await saved.catch((error: unknown) => toTaskOrgError(error).message);
  return unsaved ? [`files that changed since the newest backup may be replaced too: ${unsaved}`] : [];
}

/** A holder fetches the chunks that are damaged on it again. Any other machine stores nothing. */
async function readChunks(
  { blobs, self }: BackupApiContext,
  backup: BackupRecord,
  ids: readonly ChunkId[],
  signal: AbortSignal,
): Promise<Uint8Array[]> {
  if (backup.holders.includes(self)) {
    const local = await blobs.read(ids, [], signal).catch(ignoreNotFound);
    if (local !== undefined) return local;
    // This fails if any chunk of the backup is lost, which need not be one of these.
    await blobs.get(backup, signal).catch(() => {});
  }
  return await blobs.read(ids, backup.holders, signal);
}

const noSuchFile = ({ id, set }: SlotData, path: string, { root }: BackupRecord): TaskOrgError =>
  new TaskOrgError('not_found', `${id} has no ${path} in backup ${root.slice(-12)}`, {
    hint:
      root === newestBackup(set)?.root
        ? 'what was written since the newest backup is not in it: task-org backup now TASK'
        : 'task-org volume files TASK:PATH --versions lists the backups that have it',
  });
