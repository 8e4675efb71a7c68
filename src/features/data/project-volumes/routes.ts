import { chmod, mkdir } from 'node:fs/promises';
import { join } from 'node:path';
import { type Static, Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { bytesOf, fields, route, type Routes } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { TAR_TYPE, whileWaited, withBody } from '#services/api/streaming.ts';
import { packFiles } from '#services/archive/pack.ts';
import { readTar, type TarEntry } from '#services/archive/tar-reader.ts';
import { commit } from '#services/commit.ts';
import { bindRoutes } from './bind-routes.ts';
import type { MountContext } from './context.ts';
import { Conflicts, conflictRecords, newestSeed, removeSeeds, Seed } from './core.ts';
import { seedPrefix } from './document.ts';
import { DeployedTask, deployedTasks } from './grouping.ts';
import { MAX_ENTRIES } from './manifest.ts';
import { volumesWithData } from './project-data.ts';
import { checksumsOf, SEED_PART } from './seed-files.ts';
import { baseOf, storeSeed } from './seed-upload.ts';
import { SHIPPED_LIMITS, SHIPPED_PREFIX } from './model.ts';
import { arrangeVolumes, newestOf, replaceParts } from './stored-volumes.ts';

const MAX_MOUNTS = 2048;
const Name = Type.String({ pattern: NAME_PATTERN });
const Project = Type.Object({ project: Name });
const Wanted = fields({
  seeds: Type.Array(Seed, { maxItems: MAX_MOUNTS }),
  volumes: Type.Array(fields({ task: Name, volume: Name, backedUp: Type.Boolean() }), {
    maxItems: MAX_MOUNTS,
  }),
});
const Missing = Type.Object({ seeds: Type.Array(Seed), volumes: Type.Array(Name) });
export type Missing = Static<typeof Missing>;
export type ConflictView = Static<typeof Conflicts>;
const body = bytesOf(TAR_TYPE, 'a tar archive of one file or directory');

/** A return to earlier files is uploaded again: only their present times tell a reverted edit from an older copy of the project. */
function needsUpload(ctx: MountContext, project: string, seed: string): boolean {
  const state = ctx.peer.state();
  if (newestOf(ctx, seed) === undefined) return true;
  if (!seed.startsWith(seedPrefix(project))) return false;
  const isMounted = [...state.tasks.values()].some(({ spec }) => spec.volumes.some((one) => one.seed === seed));
  return !isMounted && newestSeed(state, seed) !== seed;
}

export function projectRoutes(app: Routes, ctx: MountContext, api: ApiContext): void {
  const isCurrent = async (): Promise<boolean> => (await api.driver.readCurrent()).ok;
  const expectCurrent = async (): Promise<void> => {
    if (!(await isCurrent())) throw new TaskOrgError('no_quorum', 'no master answers; try again', { retryable: true });
  };
  bindRoutes(app, ctx, api, expectCurrent);
  app.get(
    '/mounts/projects/:project',
    route('operator', 'Names of the volumes in which a project has data', itemsOf(Type.String()), { params: Project }),
    async ({ params }, reply) => {
      await expectCurrent();
      return { items: await volumesWithData(ctx, params.project, whileWaited(reply)) };
    },
  );
  app.get(
    '/mounts/projects/:project/tasks',
    route('operator', "A project's services and the owners of its groups, with their volumes", itemsOf(DeployedTask), {
      params: Project,
    }),
    async ({ params }) => {
      await expectCurrent();
      const tasks = [...ctx.peer.state().tasks.values()].filter(({ spec }) => spec.stack === params.project);
      return { items: deployedTasks(tasks) };
    },
  );
  app.post(
    '/mounts/projects/:project',
    route(
      'operator',
      "Give a project's stored volumes to the tasks that will hold them; returns what the cluster lacks",
      Missing,
      { params: Project, body: Wanted },
    ),
    async ({ params, body: { seeds, volumes }, permit }, reply) => {
      await expectCurrent();
      return {
        // This would also take data that no stack has left. For a limited token, only the deployment moves volumes.
        volumes: permit
          ? volumes.map(({ volume }) => volume)
          : await arrangeVolumes(ctx, params.project, volumes, whileWaited(reply)),
        seeds: seeds.filter((seed) => needsUpload(ctx, params.project, seed)),
      };
    },
  );
  app.delete(
    '/mounts/projects/:project',
    route('operator', "Remove a project's uploaded files that no task uses", Type.Object({}), { params: Project }),
    async ({ params }) => {
      const meta = { by: ctx.peer.self, at: ctx.clock.wall() };
      await commit(ctx, 'removing project files', removeSeeds.create(meta, { prefix: seedPrefix(params.project) }));
      return {};
    },
  );
  app.get(
    '/mounts/conflicts',
    route('viewer', 'The last delivery to each bind, and local edits that were not delivered', Type.Array(Conflicts)),
    async () => {
      await isCurrent();
      const state = ctx.peer.state();
      return [...conflictRecords.all(state).values()].filter(({ taskId }) => state.tasks.has(taskId));
    },
  );
}

/** Refuses at the header of the entry that passes a limit. The first entry is the files' directory. */
export async function* withinLimits(entries: AsyncIterable<TarEntry>, seed: string): AsyncGenerator<TarEntry> {
  const isShipped = seed.startsWith(SHIPPED_PREFIX);
  const limits = isShipped ? SHIPPED_LIMITS : { entries: MAX_ENTRIES - 1, bytes: Number.POSITIVE_INFINITY };
  let [count, bytes] = [-1, 0];
  for await (const entry of entries) {
    bytes += entry.sizeBytes;
    if (++count > limits.entries || bytes > limits.bytes) {
      const limit = isShipped ? `${limits.entries} files or ${formatBytes(limits.bytes)}` : `${MAX_ENTRIES} files`;
      throw new TaskOrgError('too_large', `${entry.name} takes the files over the limit of ${limit}`, {
        hint: `use an image or a ${isShipped ? 'data set' : 'named volume'}`,
      });
    }
    yield entry;
  }
}

/** As if a missing folder had been uploaded. */
export function storeEmptySeed(ctx: MountContext, seed: string, signal: AbortSignal): Promise<void> {
  const create = async (path: string): Promise<void> => {
    await mkdir(join(path, SEED_CONTENT), { recursive: true });
    await chmod(join(path, SEED_CONTENT), 0o755);
  };
  return replaceParts(ctx, seed, new Map([[SEED_PART, create]]), signal);
}

export function uploadRoutes(app: Routes, ctx: MountContext): void {
  const params = Type.Object({ seed: Seed });
  app.get(
    '/mounts/seeds/:seed',
    route('operator', 'Download the uploaded files of a relative bind', body, { params }),
    async ({ params: { seed } }, reply) => {
      const [backup, signal] = [newestOf(ctx, seed), whileWaited(reply)];
      if (backup === undefined) throw new TaskOrgError('not_found', `the cluster does not have the files ${seed}`);
      await ctx.blobs.get(backup, signal);
      const items = ctx.blobs.trees.walk(backup.root, `${SEED_PART}/${SEED_CONTENT}`, signal);
      return await reply.type(TAR_TYPE).send(packFiles(items, (name) => name.slice(SEED_PART.length + 1)));
    },
  );
  app.get(
    '/mounts/seeds/:seed/base',
    route('operator', 'The contents that an upload of changes may leave out', itemsOf(Type.String()), { params }),
    async ({ params: { seed } }, reply) => {
      const base = baseOf(ctx, seed);
      const files = (base && (await checksumsOf(ctx, base, whileWaited(reply)))) ?? [];
      return { items: [...files.values()].flatMap(({ content, sizeBytes }) => (sizeBytes ? content : [])) };
    },
  );
  for (const [suffix, summary] of [
    ['', 'Upload the files of a relative bind'],
    ['/changes', 'Upload the files of a relative bind, with placeholders for known contents'],
  ] as const)
    app.put(
      `/mounts/seeds/:seed${suffix}`,
      route('operator', summary, Type.Object({}), { params, body }),
      (request, reply) =>
        withBody(request, TAR_TYPE, async (source) => {
          const { seed } = request.params;
          await storeSeed(ctx, seed, withinLimits(readTar(source), seed), suffix !== '', whileWaited(reply));
          return {};
        }),
    );
}
