import { posix } from 'node:path';
import { Readable } from 'node:stream';
import type { FastifyReply } from 'fastify';
import type { TSchema } from 'typebox';
import { isBelow, noSuchPath } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { bytesOf, route, type Routes } from '#services/api/openapi.ts';
import { AS_DOWNLOAD, continued, whileWaited } from '#services/api/streaming.ts';
import { packFiles } from '#services/archive/pack.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import { type BackupService, VolumeParam as params } from '#features/data/backup/service.ts';
import type { FeatureContext } from '#features/context.ts';
import { mountPointsOf } from '#services/api/mount-points.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';
import * as Schemas from './schemas.ts';
import { METHOD_ACTIVITY } from './service/activity.ts';
import { LiveRestores, METHOD_ADD_MISSING } from './service/live-restore.ts';
import { expectInVolume, findPlace, mountsOf } from './service/places.ts';
import { type FilesContext, restorePaths } from './service/restore.ts';
import { Snapshots } from './service/snapshots.ts';
import { hasPictureName } from './text.ts';

const BYTES = 'application/octet-stream';

/** The names of files are as private as their contents. */
const reading = <Query extends TSchema>(summary: string, answer: object, querystring: Query, audit = false) =>
  route('operator', summary, answer, { params, querystring, audit });

function listingRoutes(app: Routes, ctx: FilesContext): void {
  const { snapshots, views, live } = ctx;
  const { peer } = ctx.driver;
  /** Throws invalid_input for a path outside the volumes, or for a cursor of another listing. */
  function findPath(volume: string, query: { readonly path?: string; readonly after?: string }) {
    const place = findPlace(peer, volume, query.path);
    expectInVolume(volume, place.path, query.path);
    if (!isBelow(query.after ?? place.path, place.path))
      throw new TaskOrgError('invalid_input', "after: expected the previous page's next");
    return place;
  }

  app.get(
    '/volumes/:volume/snapshots',
    reading(
      'The backups, branches and off-site snapshots whose files can be read',
      Schemas.Snapshots,
      Schemas.SnapshotsQuery,
    ),
    async ({ params: { volume }, query }, reply) => {
      const { slot } = findPlace(peer, volume);
      const { all, warnings } = await snapshots.all(slot, query.offsite, whileWaited(reply));
      return { set: slot.id, items: all.map(({ view }) => view), warnings };
    },
  );

  app.get(
    '/volumes/:volume/entries',
    reading('List a folder of a snapshot, or without a path its volumes', Schemas.Entries, Schemas.EntriesQuery),
    async ({ params: { volume }, query }, reply) => {
      const signal = whileWaited(reply);
      const { slot, path } = (query.path || '/') === '/' ? findPlace(peer, volume) : findPath(volume, query);
      const snapshot = await snapshots.find(slot, query.backup, signal);
      const lookUp = (at: string) => snapshots.call('lookUp', [snapshot], { path: at }, signal);
      const mounts = mountsOf(peer, views, slot, await snapshots.call('parts', [snapshot], { path }, signal));
      const about = { snapshot: snapshot.view, mounts, mountPoints: mountPointsOf(peer.state(), slot.task) };
      if (path === '') {
        const items = [];
        for (const mount of mounts) items.push(await lookUp(mount.path));
        return { ...about, items: items.filter(Boolean) };
      }
      const entry = await lookUp(path);
      if (entry === undefined) throw noSuchPath(query.path ?? path);
      return { ...about, entry, ...(await snapshots.call('entries', [snapshot], { ...query, path }, signal)) };
    },
  );

  app.get(
    '/volumes/:volume/differences',
    reading('What changed below a path between two snapshots', Schemas.Differences, Schemas.DifferencesQuery),
    async ({ params: { volume }, query }, reply) => {
      const signal = whileWaited(reply);
      const { slot, path } = findPath(volume, query);
      const both = [await snapshots.find(slot, query.from, signal), await snapshots.find(slot, query.to, signal)];
      return await snapshots.call('differences', both, { ...query, path }, signal);
    },
  );

  for (const [method, summary, schema] of [
    ['versions', 'The versions of a file or folder in all snapshots', Schemas.HistoryQuery],
    ['deleted', 'The entries below a path that only earlier snapshots have', Schemas.DeletedQuery],
  ] as const)
    app.get(
      `/volumes/:volume/${method}`,
      reading(summary, Schemas.Versions, schema),
      async ({ params: { volume }, query }, reply) => {
        const signal = whileWaited(reply);
        const { slot, path } = findPath(volume, query);
        const restored = method === 'deleted' ? (await live.activity.of(ctx, slot, signal)).restored : [];
        // The records are read again, because a backup that ends meanwhile takes its paths out of `restored`.
        const { all, warnings } = await snapshots.all(findPlace(peer, volume).slot, query.offsite, signal);
        const found = await snapshots.call(method, all, { ...query, path, restored }, signal);
        return { ...found, warnings: [...warnings, ...found.warnings] };
      },
    );

  app.get(
    '/volumes/:volume/restore-progress',
    route('operator', 'The progress of a restore without a restart', Schemas.RestoreProgress, { params }),
    ({ params: { volume } }, reply) => live.activity.of(ctx, findPlace(peer, volume).slot, whileWaited(reply)),
  );

  async function sendContent(volume: string, query: Schemas.ContentQuery, reply: FastifyReply, onlyPictures = false) {
    const signal = whileWaited(reply);
    const { slot, path } = findPath(volume, query);
    const { backup, maxBytes } = query;
    const items = snapshots.contents(await snapshots.find(slot, backup, signal), path, signal, false, maxBytes);
    const first = await items.next();
    const entry = first.value;
    if (!entry || entry instanceof Uint8Array) throw noSuchPath(query.path);
    if (onlyPictures && !(entry.kind === 'file' && hasPictureName(path)))
      throw new TaskOrgError('invalid_input', `path: ${query.path} is not a picture; use the route content`);
    if (maxBytes && entry.kind !== 'file')
      throw new TaskOrgError('invalid_input', `maxBytes: leave it out, because ${query.path} is not a file`);
    void reply.headers(AS_DOWNLOAD);
    const length = Math.min(entry.sizeBytes, maxBytes ?? entry.sizeBytes);
    if (entry.kind === 'file')
      return await reply.header('content-length', length).send(Readable.from(items, { objectMode: false }));
    const mount = mountsOf(peer, views, slot, [path.split('/', 2).join('/')]).find((one) => one.path === path);
    const top = posix.basename(posix.resolve('/', mount?.name ?? path)) || 'files';
    return await reply.send(packFiles(continued(first, items), (name) => top + name.slice(entry.path.length)));
  }

  for (const [what, summary, answer] of [
    ['content', 'Download a file or a folder of a snapshot', "a file's bytes; a tar archive of anything else"],
    ['picture', 'Read a picture for its thumbnail; many reads share one audit entry', "the file's bytes"],
  ] as const)
    app.get(
      `/volumes/:volume/${what}`,
      reading(summary, bytesOf(BYTES, answer), Schemas.ContentQuery, true),
      ({ params: { volume }, query }, reply) => sendContent(volume, query, reply, what === 'picture'),
    );
}

export function createBackupFileService(
  deps: FeatureContext,
  blobs: AgentBlobs,
  offsite: OffsiteReader,
  backup: BackupService,
): FeatureService {
  const snapshots = new Snapshots(blobs, offsite);
  const live = new LiveRestores(deps, blobs, snapshots, backup);
  return {
    onRequest: (method, payload, signal) => {
      if (method === METHOD_ACTIVITY) return live.started.promise.then((api) => live.activity.answer(api, payload));
      return method === METHOD_ADD_MISSING ? blobs.paths.writing(() => live.answer(payload, signal)) : undefined;
    },
    start: (api) => live.started.resolve(api),
    stop: () => live.close(),
    routes: (app, api) => {
      const ctx = { ...api, blobs, snapshots, live };
      listingRoutes(app, ctx);
      app.post(
        '/volumes/:volume/restore-files',
        route(
          'operator',
          'Put files or folders of snapshots back; by default running tasks restart',
          Schemas.RestorePlan,
          {
            params,
            body: Schemas.RestoreRequest,
          },
        ),
        ({ params: { volume }, body }, reply) => {
          // A confirmed restore goes on when a phone locks its screen or a command is interrupted.
          const signal = body.dryRun ? whileWaited(reply) : AbortSignal.timeout(LIMITS.dataWorkMs);
          return blobs.paths.writing(() => restorePaths(ctx, volume, body, signal));
        },
      );
    },
  };
}
