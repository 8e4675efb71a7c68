import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { FastifyRequest } from 'fastify';
import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { type CheckResult, ORIGINAL_FAULTS } from '#model/machine-faults.ts';
import { shortList } from '#model/short-list.ts';
import type { ApiContext } from '#services/api/context.ts';
import { findTaskOrContainer } from '#services/api/find-task.ts';
import { route } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import type { FeatureService, Leftover } from '#services/feature-service.ts';
import { isLocalRequest } from '#features/cluster/api-access/service.ts';
import type { FeatureContext } from '#features/context.ts';
import {
  CheckQuery,
  DirectoryQuery,
  FILES,
  FolderView,
  isMount,
  ListQuery,
  METHOD_SERVE,
  MountRequest,
  UnmountQuery,
} from './model.ts';
import type { GuardDeps } from './service/deletions.ts';
import type { Folders } from './service/folders.ts';
import { readFolders } from './service/list-file.ts';
import { FlushRequest, METHOD_SYNC } from './sync/model.ts';
import { SyncProcess } from './sync/sync-process.ts';
import type { SourceDeps } from './service/source.ts';

const CHECK_MS = 10_000;
const Unmounted = Type.Object({
  items: Type.Array(FolderView),
  keptIn: Type.Optional(Type.String({ description: 'where the outdated original of a bind is now' })),
});

/** Only root may use the socket of a peer that runs as root. */
function expectLocal(request: FastifyRequest): void {
  if (!isLocalRequest(request))
    throw new TaskOrgError('forbidden', "only this machine's own socket may name the path of a bind", {
      hint: 'run this on that machine as root, without --host or a context',
    });
}

/** Reports what the owner has to look at: files that the cluster may lack, and containers that cannot see a folder. */
async function checkFolders(folders: Folders): Promise<CheckResult> {
  await folders.settle();
  const [error] = folders.errors();
  if (error !== undefined)
    return {
      affects: [],
      cause: `a live folder is not complete: ${error}`.slice(0, 400),
      remedy: "see the peer's log",
    };
  const kept = folders.list().flatMap(({ keptIn }) => (keptIn !== undefined && existsSync(keptIn) ? keptIn : []));
  if (kept.length === 0) return 'healthy';
  return {
    affects: [],
    cause: `${shortList(kept, 2)} has files that were changed before their folder became live, and that no service sees`,
    remedy: 'copy those that you want into the folder beside it, and delete that directory',
  };
}

/** Shows directories of tasks' volumes at paths of this machine. See README.md. */
export function createLiveFolderService(ctx: FeatureContext, sources: SourceDeps & GuardDeps): FeatureService {
  let folders: Promise<Folders> | undefined;
  const syncProcess = new SyncProcess(ctx.dataDir);
  const started = Promise.withResolvers<ApiContext>();
  const open = (api: ApiContext): Promise<Folders> =>
    (folders ??= import('./service/folders.ts').then(({ Folders }) => new Folders(ctx, api, sources, syncProcess)));
  const list = async () => ({ items: (await folders)?.list() ?? [] });
  return {
    checks: [
      {
        kind: ORIGINAL_FAULTS.files,
        everyMs: CHECK_MS,
        raiseAfterMs: 0,
        run: async () => (folders === undefined ? 'healthy' : await checkFolders(await folders)),
      },
      {
        kind: 'synced-folders',
        everyMs: CHECK_MS,
        raiseAfterMs: 0,
        run: async () => (await folders)?.synced.check() ?? 'healthy',
      },
    ],
    beforeCommand: async ({ spec: { stack } }) => {
      const errors = stack === undefined ? undefined : await (await folders)?.synced.flush(stack, false);
      return errors?.map(({ message }) => message) ?? [];
    },
    // A container that binds a directory above a live folder must not start before that is mounted.
    preStart: async (replica) => {
      if (replica.spec.binds !== undefined && existsSync(join(ctx.dataDir, FILES.list)))
        await (await open(await started.promise)).untilMounted();
      return replica;
    },
    routes: (app, api) => {
      const [answer, querystring] = [itemsOf(FolderView), DirectoryQuery];
      app.get(
        '/live-folders',
        route('viewer', "The live folders of this peer's machine", answer, { querystring: ListQuery }),
        async ({ query }) => {
          if (folders !== undefined && !query.quick)
            await folders.then(() => import('./service/relay.ts')).then(({ checkRelays }) => checkRelays(ctx));
          return await list();
        },
      );
      app.get(
        '/live-folders/check',
        route('admin', 'Fail unless a directory may become a live folder', answer, { querystring: CheckQuery }),
        async ({ query: { directory, ...user } }) => await (await open(api)).check(directory, user).then(list),
      );
      app.post(
        '/live-folders',
        route('admin', "Mount a task's directory on an empty one of this peer's machine", answer, {
          body: MountRequest,
        }),
        async (request) => {
          if (request.body.volume !== undefined) expectLocal(request);
          return await (await open(api)).mount(request.body).then(list);
        },
      );
      app.post(
        '/live-folders/flush',
        route('admin', "Wait until a stack's synchronized folders agree with their volumes", answer, {
          body: FlushRequest,
        }),
        async ({ body: { stack, task, fill = false } }) => {
          const name = task === undefined ? stack : findTaskOrContainer(ctx.driver.peer, task).spec.stack;
          const [error] = (name !== undefined && (await (await folders)?.synced.flush(name, fill))) || [];
          if (error !== undefined) throw error;
          return await list();
        },
      );
      app.delete(
        '/live-folders',
        route('admin', 'Unmount a live folder', Unmounted, { querystring: UnmountQuery }),
        async ({ query }) => {
          const keptIn = await (await open(api)).unmount(query.directory, query.inPlace);
          return { ...(await list()), ...(keptIn && { keptIn }) };
        },
      );
      app.delete(
        '/live-folders/original',
        route('admin', 'Delete the files that a bind had before it became a live folder', answer, { querystring }),
        async (request) => {
          expectLocal(request);
          return await (await open(api)).removeOriginal(request.query.directory).then(list);
        },
      );
    },
    onStream: (from, method, ...rest) => {
      if (method === METHOD_SERVE)
        return import('./service/serve.ts').then(({ serveFolder }) => serveFolder(ctx, sources, from, ...rest));
      if (method !== METHOD_SYNC) return undefined;
      const [, stream, signal] = rest;
      return import('./sync/serve.ts').then(({ serveVolumes }) =>
        serveVolumes(ctx, sources, syncProcess, stream, signal),
      );
    },
    start: async (api) => {
      started.resolve(api);
      if (existsSync(join(ctx.dataDir, FILES.list))) await open(api);
    },
    onRemoved: async () => {
      for (const { directory } of (await list()).items) await (await folders)?.unmount(directory);
    },
    stop: async () => {
      (await folders)?.stop();
      syncProcess.stop();
    },
  };
}

/** Lists the live folders that an uninstall must release. The peer's processes must have ended. */
export function liveFolderLeftovers(dataDir: string): Leftover[] {
  const folders = readFolders(dataDir);
  const remove = async (): Promise<void> => {
    const { release } = await import('./fuse/mount-point.ts');
    for (const folder of folders.filter(isMount)) release(folder);
    await (await import('./service/boot-unit.ts')).keepBootUnit(dataDir, false);
    await rm(join(dataDir, FILES.list));
  };
  return folders.length === 0
    ? []
    : [{ name: `live folders ${folders.map((one) => one.directory).join(', ')}`, remove }];
}
