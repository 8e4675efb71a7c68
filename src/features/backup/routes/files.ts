import { basename, dirname, join } from 'node:path';
import { Type } from 'typebox';
import { captureChange } from '../service/import-files.ts';
import type { BackupRecord, ChunkId, DataPart } from '../../../model/backups.ts';
import { inBackup } from '../../../model/data-paths.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { isActive } from '../../../model/records.ts';
import type { Xattr } from '../../../ports/data-trees.ts';
import { packFiles } from '../../../services/archive/pack.ts';
import { unpackFiles, whatIsAt } from '../../../services/archive/unpack.ts';
import type { ApiContext } from '../../../services/api/context.ts';
import { bytesOf, fields, flag, route, type Routes } from '../../../services/api/openapi.ts';
import { saveLastWrites } from '../../../services/api/last-writes.ts';
import { untilGone } from '../../../services/api/stop-task.ts';
import {
  continued,
  jsonLine,
  NDJSON_TYPE,
  streamOf,
  TAR_TYPE,
  whileWaited,
  withBody,
} from '../../../services/api/streaming.ts';
import { VolumeParam } from './volumes.ts';
import { findBackup, findSlot, type SlotData } from '../../../services/api/views-data.ts';
import { ImportView } from '../schemas.ts';
import type { BackupApiContext } from './context.ts';
import { importIntoSlot } from './import-slot.ts';
import { expectOwnData } from './own-data.ts';

// Copies files out of and into backups. Chunks that this peer lacks are fetched from the holders first.

const Path = Type.Optional(
  Type.String({
    maxLength: 4096,
    description:
      'as the task sees it (/data/file), or as changes name it (volume/data/file, work/file); all when absent',
  }),
);

const Archive = flag('with a path, also keep owners, hard links, extended attributes and the times of directories');

// Loaded on demand, because it brings the native bindings into this thread.
const setXattr = async (path: Buffer, xattr: Xattr): Promise<void> =>
  (await import('../../../storage/snapshots/tree.ts')).setKeptXattr(path, xattr);

export function fileRoutes(app: Routes, ctx: BackupApiContext): void {
  const { peer } = ctx.driver;
  const { ctx: data } = ctx.data;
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
      for (const backup of [newest, other]) await data.blobs.get(backup, signal);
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
      const path = request.query.path === undefined ? '' : inBackup(slot.task, request.query.path);
      const signal = whileWaited(reply);
      await data.blobs.get(backup, signal);
      const isExact = request.query.path === undefined || request.query.archive;
      const items = data.trees.walk(backup.root, isExact ? { exact: path } : path, signal)[Symbol.asyncIterator]();
      const first = await items.next();
      if (first.done === true && path !== '') throw noSuchFile(slot.id, path, backup);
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

interface PutQuery {
  readonly path?: string;
  readonly archive?: boolean;
  readonly contents?: boolean;
}

async function putFiles(
  ctx: BackupApiContext,
  { id, task, slot }: SlotData,
  query: PutQuery,
  source: AsyncIterable<Uint8Array>,
  signal: AbortSignal,
): Promise<ImportView> {
  if (task === undefined)
    throw new TaskOrgError('refused', `the task of ${id} was removed`, { hint: 'run one of that name first' });
  expectOwnData(task);
  const path = query.path === undefined ? undefined : inBackup(task, query.path);
  const change = (parts: readonly DataPart[], dir: string): Promise<void> =>
    path === undefined ? replaceAll(source, parts, dir, signal) : putAt(source, parts, path, query, signal);
  const readsData = path !== undefined;
  const overwrites = async (before: ChunkId, after: ChunkId): Promise<boolean> => {
    for await (const batch of ctx.data.ctx.trees.changes(before, after, signal))
      if (batch.some((one) => one.change !== 'added')) return true;
    return false;
  };
  return await importIntoSlot(ctx, task, slot, {
    readsData,
    stage: async () => {
      const backup = await captureChange(ctx.data.ctx, task, slot, { onNewest: readsData, change }, signal);
      return { ...backup, isAddition: backup.parent === null || !(await overwrites(backup.parent, backup.root)) };
    },
  });
}

const noSuchFile = (id: string, path: string, { root }: BackupRecord): TaskOrgError =>
  new TaskOrgError('not_found', `${id} has no ${path} in backup ${root.slice(-12)}`, {
    hint: 'what was written since the newest backup is not in it: task-org backup now TASK',
  });

async function putAt(
  source: AsyncIterable<Uint8Array>,
  parts: readonly DataPart[],
  path: string,
  { archive, contents }: PutQuery,
  signal: AbortSignal,
): Promise<void> {
  const part = parts.find((p) => path === p.name || path.startsWith(`${p.name}/`));
  if (part === undefined)
    throw new TaskOrgError('invalid_input', `${path} is in no part of the data`, {
      hint: `parts: ${parts.map((p) => p.name).join(', ')}`,
    });
  const names = path.slice(part.name.length).split('/').filter(Boolean);
  const there = await whatIsAt(part.path, names);
  const into = there === 'directory' ? names : names.slice(0, -1);
  if ((await whatIsAt(part.path, into)) !== 'directory')
    throw new TaskOrgError('refused', `${[part.name, ...into].join('/')} is no directory in the backup`);
  const at = join(part.path, ...names);
  const kept = archive ? ({ owner: 'required', allTimes: true, setXattr } as const) : {};
  if (there === 'directory' && !contents) await unpackFiles(source, at, kept, signal);
  else await unpackFiles(source, dirname(at), { ...kept, top: basename(at) }, signal);
}

async function replaceAll(
  source: AsyncIterable<Uint8Array>,
  parts: readonly DataPart[],
  dir: string,
  signal: AbortSignal,
): Promise<void> {
  const known = new Set(parts.map((p) => p.name));
  const isKnown = (name: string): boolean =>
    [...known].some((part) => name === part || name.startsWith(`${part}/`) || part.startsWith(`${name}/`));
  await unpackFiles(source, dir, { owner: 'kept', accepts: isKnown, setXattr }, signal);
}
