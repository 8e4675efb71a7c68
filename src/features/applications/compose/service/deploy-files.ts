import { documentWorker } from '#adapters/worker/documents.ts';
import { inheritPins } from '#core/state/apply-image-pins.ts';
import { adoptions } from '#core/state/adoptions.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type ApiContext, expectOk } from '#services/api/context.ts';
import { newestSeed } from '#features/data/project-volumes/core.ts';
import { deployedTasks, namedVolumesOf, storedVolumes } from '#features/data/project-volumes/document.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { importedPaths } from '../core/bind-imports.ts';
import { commonDevices, folderLinksOf } from '../core/shared-folders.ts';
import { presentRevision, type RevisionRecord } from '../core/revisions.ts';
import { stackNetwork } from '../core/stack-networks.ts';
import type { DeployFiles, StoredProject } from '../files-schemas.ts';
import { stacks, stackTasks } from '../model.ts';
import type { ComposeText, DeployRequest, DeployView, FilesDeployed } from '../schemas.ts';
import { withClusterVerdicts } from '../translate/mount-verdicts.ts';
import type { composeReaders } from '../worker.ts';
import { deploy, type Handover } from './deploy.ts';
import { resolveSpecs } from './specs.ts';
import { knownVolumes } from './stack-data.ts';
import { type Author, deployedFacts, findStored, type StoredRevision, seedsOf } from './stored-files.ts';

// Deploys Compose files that come without a folder.

const read = documentWorker<typeof composeReaders>('compose');

export interface FilesContext {
  readonly api: ApiContext;
  readonly volumes: VolumeTransfers;
  readonly author: Author;
  readonly signal: AbortSignal;
  readonly handover?: Handover;
}

/** A pasted project gets a directory that does not exist, and that differs from every path in its files. */
const pastedProject = (name: string, files: StoredProject['files']): StoredProject => ({
  directory: `/task-org/projects/${name}`,
  files,
  ...{ composeFiles: [], envFiles: [], profiles: [], storage: [] },
  ...{ variables: {}, hostPaths: {}, resources: {}, binds: {} },
});

export const noFiles = (name: string, revision?: number): TaskOrgError =>
  new TaskOrgError(
    'not_found',
    `the cluster has no files of stack ${name}${revision ? `, revision ${revision}` : ''}`,
    {
      hint: 'check the name with task-org compose ls; task-org up stores the files, and task-org history lists how far back they are kept',
    },
  );

/** Changes only what the files change: images are not resolved again, and a stopped service stays so. */
export async function deployFiles(ctx: FilesContext, name: string, body: DeployFiles): Promise<FilesDeployed> {
  const { api } = ctx;
  const { files, variables = {}, basis = null, from, replication: chosen, ...options } = body;
  expectOk(await api.driver.readCurrent(), `stack ${name}`);
  const base = findStored(api, name, from);
  if (from !== undefined && base === undefined) throw noFiles(name, from);
  const tasks = stackTasks(api.driver.peer.state(), name).filter(({ spec }) => !spec.oneOff);
  const isRollback = from !== undefined && from !== presentRevision(api.driver.peer.state(), name);
  const { edit: _, replication: before, ...kept } = base?.project ?? pastedProject(name, files);
  const replication = chosen === 'default' ? undefined : (chosen ?? before);
  const stored = {
    ...kept,
    ...(replication && { replication }),
    files,
    variables,
    composeFiles: mainFiles(kept.composeFiles, files),
  };
  const stopped = tasks.filter(({ desired }) => desired === 'stopped').map(({ spec }) => spec.name);
  const keepStopped = stopped.length > 0 && stopped.length < tasks.length && { keepStopped: stopped };
  const images = keepingImages(api, isRollback ? base?.pins : undefined);
  const request = {
    ...options,
    ...keepStopped,
    reuseBuilds: true,
    source: stacks.get(api.driver.peer.state(), name)?.source ?? (ctx.author.origin === 'page' ? 'page' : 'API'),
  };
  return await deployStored({ ...ctx, api: { ...api, images } }, name, stored, request, { basis, isRollback });
}

/** Deploys a project that a client has translated. Only the services in `followTags` get another image under the same tag. */
export function deployEdit(
  { api, volumes, author, handover }: FilesContext,
  name: string,
  { id, basis, ...request }: DeployRequest & { readonly id?: string; readonly basis?: number },
): Promise<DeployView> {
  const resolve: ApiContext['images']['resolve'] = (spec, before) =>
    (request.followTags?.includes(spec.service ?? '') ? api.images : keepingImages(api, [])).resolve(spec, before);
  const revision = { author, isPartial: request.isPartial, ...(basis !== undefined && { basis }) };
  return deploy({ ...api, images: { resolve } }, name, { ...request, ...(id && { id }), revision, handover }, volumes);
}

/** Serves `POST /stacks`, which acts like `up` in a folder with these files. */
export async function deployText(ctx: FilesContext, body: ComposeText): Promise<FilesDeployed> {
  const { compose, env, name: _, profiles = [], replication, ...options } = body;
  const name = await read('name', body, {});
  const files: StoredProject['files'] = [{ path: 'compose.yaml', role: 'compose', text: compose }];
  if (env !== undefined) files.push({ path: '.env', role: 'env', text: env });
  const stored = { ...pastedProject(name, files), profiles, ...(replication && { replication }) };
  expectOk(await ctx.api.driver.readCurrent(), `stack ${name}`);
  return await deployStored(ctx, name, stored, options, { isRollback: false });
}

/** Keeps the earlier list of Compose files if all still exist. Otherwise a standard name wins over the first file. */
function mainFiles(before: string[], files: StoredProject['files']): string[] {
  if (before.length > 0 && before.every((path) => files.some((file) => file.path === path))) return before;
  const paths = files.flatMap(({ path, role }) => (role === 'compose' ? path : []));
  return paths.some((path) => /^(docker-)?compose\.ya?ml$/.test(path)) ? [] : paths.slice(0, 1);
}

const keepingImages = ({ images, driver }: ApiContext, earlier: RevisionRecord['pins']): ApiContext['images'] => ({
  resolve: async (spec, before) => {
    // Even a rollback keeps the present image of an unchanged tag, because that image may have migrated the data.
    if (taskNamed(driver.peer.state(), spec.name)?.spec.image === spec.image) return spec;
    const pins = earlier?.find(({ task, tag }) => task === spec.name && tag === spec.image)?.pins;
    return pins === undefined ? await images.resolve(spec, before) : { ...spec, imagePins: pins };
  },
});

/** Describes what a rollback does to files that the editor does not show. `next` and `now` map volumes to seeds. */
function otherFiles(
  present: StoredProject | undefined,
  { binds, resources, deployed }: StoredProject,
  next: Readonly<Record<string, string>>,
  now: Readonly<Record<string, string>>,
): string[] {
  const changed = Object.keys(resources).filter((path) => resources[path] !== present?.resources[path]);
  const kept: string[] = [];
  for (const [volume, path] of Object.entries(binds))
    if (next[volume] !== deployed?.seeds[volume]) kept.push(`${path} keeps its present files`);
    else if (next[volume] !== (now[volume] ?? next[volume])) changed.push(path);
  return [...changed.map((path) => `${path} returns to its content in that revision`), ...kept];
}

/** Translates stored files as a deployment of the present stack. */
async function readStored(
  api: ApiContext,
  name: string,
  stored: StoredProject,
  { isRollback, removeOrphans }: { readonly isRollback: boolean; readonly removeOrphans?: boolean | undefined },
) {
  const state = api.driver.peer.state();
  const tasks = stackTasks(state, name);
  const facts = deployedFacts(tasks.map(({ spec }) => spec));
  const seeds = seedsOf(api, name, stored, isRollback);
  const edit = {
    name,
    stored,
    seeds,
    knownVolumes: await knownVolumes(api, name),
    removeOrphans,
    deployed: deployedTasks(tasks),
    choices: adoptions.get(state, name)?.choices,
    importedBinds: importedPaths(state, name),
    folderLinks: folderLinksOf(state, name, api.self),
    commonDevices: commonDevices(state, api.driver.peer.facts()),
    hostBinds: tasks.flatMap(({ spec }) => spec.binds ?? []).map(({ source }) => source),
    images: [...facts.images, ...(stored.deployed?.images ?? [])],
    dockerNetworks: { ...stored.deployed?.dockerNetworks, ...facts.dockerNetworks },
  };
  const stack = await read('stack', edit, {
    networkOf: (network) => stackNetwork(state, name, network),
    newestSeed: (seed) => newestSeed(state, seed),
  });
  if (isRollback) stack.warnings.push(...otherFiles(findStored(api, name)?.project, stack.project, seeds, facts.seeds));
  return stack;
}

/** The specs that a revision's files and images give, and the secrets and configs that they name. Nothing is stored. */
export async function specsOfRevision(api: ApiContext, { stack, project, pins }: StoredRevision) {
  const { tasks, values } = await readStored(api, stack, project, { isRollback: true, removeOrphans: true });
  const resolve: ApiContext['images']['resolve'] = async (spec, before) => {
    const imagePins = pins?.find(({ task, tag }) => task === spec.name && tag === spec.image)?.pins;
    if (imagePins !== undefined) return { ...spec, imagePins };
    return before?.image === spec.image ? inheritPins(before, spec) : await api.images.resolve(spec);
  };
  const request = { tasks: tasks.map(({ document }) => document), values, dryRun: true };
  const unchecked = { ...api, images: { resolve }, verify: async () => {}, permit: undefined };
  return { specs: await resolveSpecs(unchecked, stack, request), values };
}

async function deployStored(
  { api, volumes, author, signal, handover }: FilesContext,
  name: string,
  stored: StoredProject,
  options: Omit<DeployRequest, 'tasks'>,
  { isRollback, ...basis }: { readonly isRollback: boolean; readonly basis?: number | null },
): Promise<FilesDeployed> {
  const state = api.driver.peer.state();
  const translated = await readStored(api, name, stored, { isRollback, removeOrphans: options.removeOrphans });
  const { project, services, values, holdings, emptySeeds, warnings, ...stack } = translated;
  const documents = stack.tasks.map(({ document }) => document);
  const request = {
    ...options,
    tasks: documents,
    services,
    values,
    project,
    volumes: namedVolumesOf(translated),
    hasAdoptionChoices: true,
    handover,
  };
  const before = presentRevision(state, name);
  const result = await deploy(api, name, { ...request, revision: { author, ...basis } }, volumes, async () => {
    for (const seed of emptySeeds) await volumes.storeEmptySeed(seed, signal);
    // A limited token skips this step, which could give it data that belongs to no stack.
    if (api.permit === undefined) await volumes.arrange(name, storedVolumes(holdings), signal);
  });
  const revision = presentRevision(api.driver.peer.state(), name);
  return {
    ...result,
    changed: result.changed || (!options.dryRun && basis.basis !== undefined && revision !== before),
    warnings: [...warnings, ...result.warnings],
    mounts: withClusterVerdicts(stack.mounts, result),
    revision,
    unsetVariables: [...stack.unsetVariables.keys()],
  };
}
