import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { ApiContext } from '#services/api/context.ts';
import { route } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import type { FeatureService, Leftover } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import { CheckQuery, DirectoryQuery, FILES, FolderView, METHOD_SERVE, MountRequest } from './model.ts';
import type { ComposeFileOf } from './service/deletions.ts';
import type { Folders } from './service/folders.ts';
import { readFolders } from './service/list-file.ts';

/** Shows directories of tasks' volumes at paths of this machine. See README.md. */
export function createLiveFolderService(
  ctx: FeatureContext,
  withDataRoot: (replica: DesiredReplica) => DesiredReplica,
  fileOf: ComposeFileOf,
): FeatureService {
  let folders: Promise<Folders> | undefined;
  const open = (api: ApiContext): Promise<Folders> =>
    (folders ??= import('./service/folders.ts').then(({ Folders }) => new Folders(ctx, api, fileOf)));
  const list = async () => ({ items: (await folders)?.list() ?? [] });
  return {
    routes: (app, api) => {
      const [answer, querystring] = [itemsOf(FolderView), DirectoryQuery];
      app.get('/live-folders', route('viewer', "The live folders of this peer's machine", answer), list);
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
        async ({ body }) => await (await open(api)).mount(body).then(list),
      );
      app.delete(
        '/live-folders',
        route('admin', 'Unmount a live folder', answer, { querystring }),
        async ({ query }) => await (await open(api)).unmount(query.directory).then(list),
      );
    },
    onStream: (_from, method, ...rest) =>
      method === METHOD_SERVE
        ? import('./service/serve.ts').then(({ serveFolder }) => serveFolder(ctx, withDataRoot, ...rest))
        : undefined,
    start: async (api) => {
      if (existsSync(join(ctx.dataDir, FILES.list))) await open(api);
    },
    onRemoved: async () => {
      for (const { directory } of (await list()).items) await (await folders)?.unmount(directory);
    },
    stop: async () => (await folders)?.stop(),
  };
}

/** Lists the live folders that an uninstall must release. The peer's processes must have ended. */
export function liveFolderLeftovers(dataDir: string): Leftover[] {
  const folders = readFolders(dataDir);
  const remove = async (): Promise<void> => {
    folders.forEach((await import('./fuse/mount-point.ts')).release);
    await rm(join(dataDir, FILES.list));
  };
  return folders.length === 0
    ? []
    : [{ name: `live folders ${folders.map((one) => one.directory).join(', ')}`, remove }];
}
