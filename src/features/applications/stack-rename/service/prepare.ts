import { adoptions } from '#core/state/adoptions.ts';
import { digestOf } from '#core/state/stable.ts';
import { eventsOf, specsOfEvent } from '#core/state/stack-events.ts';
import { type BackupRecord, type ChunkId, partsOfDataSet, volumesAmong } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import type { Command } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { LIMITS } from '#model/limits.ts';
import { referencesOf, SECRET_KINDS } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import type { BlobService } from '#storage/blobs/types.ts';
import { importedPaths, revisionsOf } from '#features/applications/compose/core.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { declaredNames, findStored, stageProject, withStoredNames } from '#features/applications/compose/service.ts';
import { SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { openEnv, sealEnv, secretValue, storeSecret } from '#features/applications/secrets/service.ts';
import { seedPrefix } from '#features/data/project-volumes/document.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { renameStack, stageRename } from '../core/commands.ts';
import { setsOfStack, taskNamesOf } from '../core/obstacles.ts';
import type { Replacement } from '../model.ts';
import { NewNames } from './names.ts';

// Stores everything that a stack has under its new name. None of it has an effect until the last command is applied.

const MEMBERS_PART = `volume/${MEMBER_VOLUMES}`;

export interface RenameContext extends ApiContext {
  readonly blobs: BlobService;
  readonly partsIn: VolumeTransfers['partsIn'];
}

/** The present specs, and those of the stack's history. */
function allSpecs({ driver }: ApiContext, stack: string): TaskSpec[] {
  const state = driver.peer.state();
  const earlier = eventsOf(state, stack).flatMap((event) => specsOfEvent(state, stack, event));
  return [...new Set([...stackTasks(state, stack).map(({ spec }) => spec), ...earlier])];
}

const storedRevisions = (api: ApiContext, stack: string) =>
  revisionsOf(api.driver.peer.state(), stack).flatMap(({ revision }) => findStored(api, stack, revision) ?? []);

const backupsOf = ({ driver }: ApiContext, stack: string): BackupRecord[] =>
  setsOfStack(driver.peer.state(), stack).flatMap(({ backups, branches }) => [...backups, ...branches]);

export async function newNamesOf(api: ApiContext, from: string, to: string): Promise<NewNames> {
  const state = api.driver.peer.state();
  const projects = storedRevisions(api, from).map(({ project }) => project);
  const adopted = adoptions.get(state, from)?.choices?.binds.map(({ path }) => path) ?? [];
  const declared: string[] = [];
  for (const project of projects) declared.push(...(await declaredNames(to, project)));
  const paths = [...adopted, ...importedPaths(state, from)];
  return new NewNames({
    from,
    to,
    specs: allSpecs(api, from),
    tasks: taskNamesOf(state, from),
    projects,
    paths,
    declared,
  });
}

/** Fetches what `renameBackups` reads, and returns the parts of each backup. */
export async function fetchIndexes(ctx: RenameContext, stack: string, signal: AbortSignal) {
  const parts = new Map<ChunkId, readonly string[]>();
  for (const backup of backupsOf(ctx, stack)) {
    parts.set(backup.root, await ctx.partsIn(backup, signal));
    if (parts.get(backup.root)?.includes(MEMBERS_PART)) await ctx.blobs.getIndex(backup, signal);
  }
  return parts;
}

/** Gives each backup an index with the new names, on all of its holders. They have the content already. */
async function renameBackups(ctx: RenameContext, names: NewNames, signal: AbortSignal) {
  const { trees } = ctx.blobs;
  const parts = await fetchIndexes(ctx, names.from, signal);
  const volumes = volumesAmong([...new Set([...parts.values()].flat())]);
  const renamed = await trees.rename(
    {
      roots: [...parts.keys()],
      parts: new Map(volumes.map((volume) => [`volume/${volume}`, `volume/${names.volume(volume)}`])),
      folders: { part: MEMBERS_PART, from: `${names.from}-`, to: `${names.to}-` },
    },
    signal,
  );
  const missing = new Map<NodeId, Set<ChunkId>>();
  for (const { root, holders } of backupsOf(ctx, names.from))
    for (const holder of holders.filter((node) => node !== ctx.self && ctx.driver.peer.state().peers.has(node)))
      missing.set(holder, new Set([...(missing.get(holder) ?? []), ...(renamed.get(root)?.chunks ?? [])]));
  await Promise.all([...missing].map(([holder, chunks]) => ctx.blobs.push([...chunks], holder, signal)));
  return { volumes, roots: [...renamed].map(([from, { root }]): Replacement => ({ kind: 'root', from, to: root })) };
}

/** Returns their new names by `KIND/NAME`. The newest come last, since storing one deletes old unused versions. */
async function storeSecrets(api: ApiContext, names: NewNames): Promise<Map<string, string>> {
  const state = api.driver.peer.state();
  const stored = new Map<string, string>();
  const present = stackTasks(state, names.from).flatMap(({ spec }) => referencesOf(spec).map(({ source }) => source));
  for (const kind of SECRET_KINDS) {
    const own = [...SECRET_TABLES[kind].all(state).values()]
      .filter(({ stack }) => stack === names.from)
      .sort((a, b) => Number(present.includes(a.name)) - Number(present.includes(b.name)) || a.createdAt - b.createdAt);
    for (const { name, versionOf } of own) {
      if (versionOf === undefined || names.resource(versionOf) === versionOf) continue;
      const data = secretValue(state, api.dataKeys, kind, name).toString('base64');
      const body = { name: names.resource(versionOf), data, stack: names.to, versioned: true };
      stored.set(`${kind}/${name}`, (await storeSecret(api, kind, body)).name);
    }
  }
  return stored;
}

export function renamedSpec(api: ApiContext, names: NewNames, spec: TaskSpec, secrets = new Map<string, string>()) {
  const env = sealEnv(api.dataKeys, names.to, openEnv(api.dataKeys, names.from, spec.env));
  const renamed = names.spec(spec);
  return { ...(secrets.size > 0 ? withStoredNames(renamed, secrets) : renamed), env };
}

function inParts(items: readonly Replacement[]): Replacement[][] {
  const parts: Replacement[][] = [];
  let sizeBytes = Number.POSITIVE_INFINITY;
  for (const item of items) {
    const { length } = encodeCbor(item);
    if (sizeBytes + length > LIMITS.taskSpecBytes) {
      parts.push([]);
      sizeBytes = 0;
    }
    parts.at(-1)?.push(item);
    sizeBytes += length;
  }
  return parts;
}

/** The stack's tasks have stopped, and their last writes are backed up. Returns the commands to propose in order. */
export async function renameCommands(ctx: RenameContext, names: NewNames, id: string, signal: AbortSignal) {
  const { from, to } = names;
  const { roots, volumes: backedUp } = await renameBackups(ctx, names, signal);
  const secrets = await storeSecrets(ctx, names);
  const specs = allSpecs(ctx, from);
  const stored = new Map(storedRevisions(ctx, from).map(({ files, project }) => [files?.id ?? '', project]));
  const projects = [...stored].map(([id, project]) => ({ id, ...stageProject(ctx, to, names.project(project)) }));
  const volumes = [
    ...backedUp,
    ...specs.flatMap((spec) => spec.volumes.flatMap(({ name, from: folder }) => (folder === undefined ? name : []))),
    ...[...stored.values()].flatMap(({ binds }) => Object.keys(binds)),
  ];
  const sets = [...ctx.driver.peer.state().dataSets.keys()].map((set) => partsOfDataSet(set).taskName);
  const seeds = [...sets, ...specs.flatMap((spec) => spec.volumes.flatMap(({ seed }) => seed ?? []))];
  const changed = (kind: 'volume' | 'seed', all: readonly string[]): Replacement[] =>
    [...new Set(all)].flatMap((name) =>
      names[kind](name) === name ? [] : { kind, from: name, to: names[kind](name) },
    );
  const parts = inParts([
    ...roots,
    ...changed('volume', volumes),
    ...changed(
      'seed',
      seeds.filter((name) => name.startsWith(seedPrefix(from))),
    ),
    ...[...secrets].map(([former, name]): Replacement => ({ kind: 'secret', from: former, to: name })),
    ...specs.map(
      (spec): Replacement => ({ kind: 'spec', from: digestOf(spec), to: renamedSpec(ctx, names, spec, secrets) }),
    ),
    ...projects.map(({ id: former, files }): Replacement => ({ kind: 'files', from: former, to: files })),
  ]);
  const commands: Command[] = [
    ...projects.flatMap(({ staging }) => staging),
    ...parts.map((items, part) => stageRename.create(metaOf(ctx), { id, part, items })),
    renameStack.create(metaOf(ctx), { from, to, id, parts: parts.length }),
  ];
  return commands;
}
