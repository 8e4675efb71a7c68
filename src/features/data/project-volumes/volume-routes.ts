import { rename } from 'node:fs/promises';
import { basename, dirname, join } from 'node:path';
import { type Static, Type } from 'typebox';
import { DEFAULT_COPIES } from '#core/backup/recovery-estimate.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { type DataSetId, dataSetOf, newestBackup, partsOfDataSet } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isImageVolumePart, MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { SlotNumber } from '#model/record-schemas.ts';
import { holdsVolume } from '#model/task-mounts.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';
import { type ApiContext, expectOk, metaOf } from '#services/api/context.ts';
import { bytesOf, fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { replaceData } from '#services/api/replace-data.ts';
import { ReplacedData } from '#services/api/schemas-data.ts';
import { itemsOf } from '#services/api/schemas.ts';
import { TAR_TYPE, whileWaited, withBody } from '#services/api/streaming.ts';
import { type UnpackOptions, unpackFiles, whatIsAt } from '#services/archive/unpack.ts';
import { importCommand, importRefusal, type StagedBackup } from '#features/data/backup/core.ts';
import type { MountContext } from './context.ts';
import { MAX_IMPORTED_VOLUMES } from './model.ts';
import { locateVolumes, newestOf, partsIn, replaceParts, stageParts } from './stored-volumes.ts';
import { liveHolder } from './transfer-plan.ts';

const Name = Type.String({ pattern: NAME_PATTERN });
const Target = fields({
  task: Name,
  slot: SlotNumber,
  volume: Name,
  group: Type.Optional(
    Type.String({ pattern: NAME_PATTERN, description: "for a volume of the image of a group's member" }),
  ),
});
export type Target = Static<typeof Target>;
const Place = Type.Object({
  path: Type.Optional(Type.String({ description: 'its name in an import' })),
  hasData: Type.Boolean(),
  importedAt: Type.Optional(
    Type.Number({ description: 'epoch ms; 0 if it started empty, absent if that is not known' }),
  ),
});
export type Place = Static<typeof Place>;
const NAME = NAME_PATTERN.slice(1, -1);
const PATH = `${NAME}\\.(0|[1-9]\\d{0,2})/volume/(${MEMBER_VOLUMES}/${NAME}\\.\\d{1,3}/)?${NAME}`;

/** Keeps owners and extended attributes. The attributes need native bindings, which are loaded on demand. */
export const EXACT: UnpackOptions = {
  owner: 'kept',
  setXattr: async (path, xattr) => (await import('#storage/snapshots/tree.ts')).setKeptXattr(path, xattr),
};

export function volumeRoutes(app: Routes, ctx: MountContext, api: ApiContext): void {
  app.post(
    '/mounts/import-places',
    route('operator', 'Where volumes are stored, and whether they have data', itemsOf(Place), {
      body: fields({ project: Type.Optional(Name), volumes: Type.Array(Target, { maxItems: 2048 }) }),
    }),
    async ({ body: { project, volumes } }, reply) => {
      expectOk(await api.driver.readCurrent(), 'import');
      const [items, signal] = [[] as Place[], whileWaited(reply)];
      for (const target of volumes) items.push(await placeOf(ctx, project, target, signal));
      return { items };
    },
  );
  app.put(
    '/mounts/imports',
    route('operator', 'Upload several volumes, all or none; tasks that have them restart', ReplacedData, {
      querystring: fields({
        paths: Type.String({
          pattern: `^${PATH}(,${PATH}){0,${MAX_IMPORTED_VOLUMES - 1}}$`,
          description: `up to ${MAX_IMPORTED_VOLUMES} from /mounts/import-places, separated by commas`,
        }),
        replace: flag('also volumes that have data, which is kept as an undo point'),
      }),
      body: bytesOf(TAR_TYPE, 'a tar archive with a directory at each of the paths'),
    }),
    (request, reply) =>
      withBody(request, TAR_TYPE, (source) =>
        ctx.blobs.inScratch([], (_, dir) => importAll(ctx, api, { ...request.query, source, dir }, whileWaited(reply))),
      ),
  );
  const params = Type.Object({ task: Name, volume: Name });
  app.put(
    '/mounts/volumes/:task/:volume',
    route('operator', 'Upload a volume for a task that does not exist yet', Type.Object({}), {
      params,
      body: bytesOf(TAR_TYPE, 'a tar archive of one file or directory'),
    }),
    (request, reply) =>
      withBody(request, TAR_TYPE, async (source) => {
        const signal = whileWaited(reply);
        const { task, volume } = request.params;
        const part = `volume/${volume}`;
        if (ctx.peer.state().taskNames.has(task))
          throw new TaskOrgError('refused', `task ${task} exists`, {
            hint: `add --replace to replace its volume ${volume}, or remove it first: task-org rm ${task}`,
          });
        if ((await partsIn(ctx, newestOf(ctx, task), signal)).includes(part)) throw alreadyExists(task, volume);
        const create = async (path: string): Promise<void> => {
          await unpackFiles(source, dirname(path), { ...EXACT, top: basename(path) }, signal);
          if ((await whatIsAt(dirname(path), [volume])) !== 'directory')
            throw new TaskOrgError('invalid_input', 'expected an archive of one directory');
        };
        await replaceParts(ctx, task, new Map([[part, create]]), signal);
        return {};
      }),
  );
}

/** Data that exists is replaced where it is, because the next deployment takes it from there. */
async function placeOf(
  ctx: MountContext,
  project: string | undefined,
  target: Target,
  signal: AbortSignal,
): Promise<Place> {
  const state = ctx.peer.state();
  const { task, slot, volume } = target;
  const deployed = taskNamed(state, task)?.spec;
  const isOfImage = isImageVolumePart(`volume/${volume}`);
  let holder = (deployed ?? target).group ?? task;
  const hasHolder = (): boolean => holdsVolume(taskNamed(state, holder)?.spec ?? { volumes: [] }, volume);
  if (!isOfImage && !hasHolder() && project !== undefined) {
    const moved = Object.fromEntries(ctx.movedVolumes(state, task));
    holder =
      liveHolder(state, project, volume)?.name ??
      (await locateVolumes(ctx, project, [volume], moved)).get(volume) ??
      task;
  }
  const isOfMember = isOfImage && holder !== task;
  const set = dataSetOf(holder, isOfMember ? 0 : slot);
  const path = isOfMember ? `volume/${MEMBER_VOLUMES}/${task}.${slot}/${volume}` : `volume/${volume}`;
  const hasData = (isOfImage ? deployed !== undefined : hasHolder()) || (await isStored(ctx, set, path, signal));
  const { importedAt } = state.dataSets.get(set) ?? { importedAt: 0 };
  return { hasData, path: `${set}/${path}`, ...(importedAt !== undefined && { importedAt }) };
}

async function isStored(ctx: MountContext, set: DataSetId, path: string, signal: AbortSignal): Promise<boolean> {
  const backup = newestBackup(ctx.peer.state().dataSets.get(set));
  const parts = await partsIn(ctx, backup, signal);
  if (backup === undefined || !parts.some((part) => path.startsWith(`${part}/`))) return parts.includes(path);
  await ctx.blobs.get(backup, signal);
  for await (const _ of ctx.blobs.trees.walk(backup.root, path, signal)) return true;
  return false;
}

interface Upload {
  readonly paths: string;
  readonly replace?: boolean;
  readonly source: AsyncIterable<Uint8Array>;
  /** An empty directory to unpack into. */
  readonly dir: string;
}

/** The tasks keep running until the whole archive has arrived. */
async function importAll(
  ctx: MountContext,
  api: ApiContext,
  { source, dir, replace, ...query }: Upload,
  signal: AbortSignal,
): Promise<ReplacedData> {
  const paths = [...new Set(query.paths.split(','))];
  const bySet = Map.groupBy(paths, (path) => path.split('/')[0] as DataSetId);
  const sets = [...bySet.keys()];
  await unpackFiles(source, dir, EXACT, signal);
  for (const path of paths)
    if ((await whatIsAt(dir, path.split('/'))) !== 'directory')
      throw new TaskOrgError('invalid_input', `the archive has no directory ${path}`);
  expectOk(await api.driver.readCurrent(), 'import');
  const state = ctx.peer.state();
  for (const path of paths) {
    const [set, , , member = set] = path.split('/');
    const user = taskNamed(state, partsOfDataSet(member as DataSetId).taskName);
    if (user !== undefined && dataLocation(state, user).leftBehind.length > 0)
      throw new TaskOrgError('refused', `nothing was imported: the present data of ${user.spec.name} has no backup`, {
        hint: 'copy what you need with task-org compose cp, run task-org down, and import again',
      });
  }
  const planned = sets.map((set) => ({ set }));
  const refusal = importRefusal(state, planned, false);
  if (refusal !== undefined) throw new TaskOrgError('refused', `nothing was imported: ${refusal.reason}`);
  const stage = async () => {
    const staged: StagedBackup[] = [];
    for (const [set, own] of bySet) {
      const changes = new Map(
        own.map((path) => [path.slice(set.length + 1), (to: string) => rename(join(dir, path), to)]),
      );
      for (const path of replace ? [] : changes.keys())
        if (await isStored(ctx, set, path, signal)) throw alreadyExists(set, basename(path));
      const imported = own.some((path) => isImageVolumePart(`volume/${basename(path)}`)) ? 'image-volumes' : 'volumes';
      staged.push({ set, imported, ...(await stageParts(ctx, set, changes, signal)) });
    }
    // The earlier copies are renewed, because holders keep unrecorded chunks for only ten minutes.
    for (const [i, one] of staged.slice(0, -1).entries()) {
      const placement = { key: one.set, copies: DEFAULT_COPIES, previous: one.holders };
      staged[i] = { ...one, holders: await ctx.blobs.keepCopies(one.root, placement, signal) };
    }
    return [importCommand(metaOf(api), staged)];
  };
  const tasks = new Set(sets.flatMap((set) => ownerOf(ctx.peer.state(), set)?.task ?? []));
  return await replaceData(api, {
    what: 'import of Docker volumes',
    kind: 'import',
    stop: [[...tasks]],
    sets,
    readsData: true,
    stage,
  });
}

const alreadyExists = (task: string, volume: string): TaskOrgError =>
  new TaskOrgError('already_exists', `${task} already has data in ${volume}`, {
    hint: 'to replace it, use volume import-docker --replace or up --replace-volumes',
  });
