import { hash } from 'node:crypto';
import type { FastifyRequest } from 'fastify';
import { sameValue } from '#core/state/stable.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { principalOf } from '#features/cluster/api-access/service.ts';
import { presentSeed } from '#features/data/project-volumes/core.ts';
import { isLiveSeed, type KnownVolumes } from '#features/data/project-volumes/document.ts';
import { serviceDataOf } from './left-data.ts';
import { fileParts, presentRevision, type RevisionRecord, revisionsOf, stageFiles } from '../core/revisions.ts';
import { IDENTITY_VERSION, isKeepable, type StoredProject, TOO_LARGE } from '../files-schemas.ts';
import { type FilesRef, type RevisionStep, stackTasks } from '../model.ts';
import type { DeployRequest } from '../schemas.ts';
import { isFromGit } from '../stored-project.ts';
import { openProject, sealProject } from '../sealed-project.ts';

export type Author = Pick<RevisionStep, 'by' | 'origin'>;

/** Without `origin`, a request with a login session is attributed to the page. */
export function authorOf(request: FastifyRequest, origin?: Author['origin']): Author {
  const { name, kind } = principalOf(request);
  return { by: name, origin: origin ?? (kind === 'session' ? 'page' : 'api') };
}

export interface StoredRevision extends RevisionRecord {
  readonly project: StoredProject;
}

/** Decrypts a revision's files. The default is the newest revision that has files. */
export function findStored(
  api: Pick<ApiContext, 'driver' | 'dataKeys'>,
  name: string,
  revision?: number,
): StoredRevision | undefined {
  const state = api.driver.peer.state();
  const record = revisionsOf(state, name).find((one) => one.files && one.revision === (revision ?? one.revision));
  const project = record && openProject(api.dataKeys, record, (key) => fileParts.get(state, key));
  return project && { ...record, project };
}

/** Collects the facts that came from the project's folder or machine, which the stored files do not contain. */
export function deployedFacts(specs: readonly TaskSpec[]): NonNullable<StoredProject['deployed']> {
  const own = specs.filter(({ oneOff }) => !oneOff);
  const volumes = own.flatMap((spec) => spec.volumes);
  const networks = own.flatMap((spec) => spec.networks ?? []);
  return {
    seeds: Object.fromEntries(volumes.flatMap(({ name, seed }) => (seed ? [[name, seed]] : []))),
    images: [...new Set(own.map(({ image }) => image))].sort(),
    dockerNetworks: Object.fromEntries(networks.flatMap(({ name, dockerOn }) => (dockerOn ? [[name, dockerOn]] : []))),
  };
}

/** Maps volumes to seeds. The deployed seed wins over that in `project`, except in a rollback of a bind that is not live. */
export function seedsOf(api: ApiContext, name: string, project?: StoredProject, isRollback = false) {
  const state = api.driver.peer.state();
  const present = deployedFacts(stackTasks(state, name).map(({ spec }) => spec)).seeds;
  const stored = Object.entries(project?.deployed?.seeds ?? {}).filter(
    ([volume, seed]) =>
      state.dataSets.has(dataSetOf(seed, 0)) &&
      (present[volume] === undefined || (isRollback && !isLiveSeed(present[volume]) && !isLiveSeed(seed))),
  );
  const seeds = { ...present, ...Object.fromEntries(stored) };
  return isRollback ? seeds : withPresentSeeds(state, seeds);
}

/** Replaces the seeds of read-only binds by those of their saved edits. */
export const withPresentSeeds = (
  state: ClusterState,
  seeds: Readonly<Record<string, string>>,
): Record<string, string> =>
  Object.fromEntries(Object.entries(seeds).map(([volume, seed]) => [volume, presentSeed(state, seed)]));

export function stageProject(api: ApiContext, name: string, project: StoredProject) {
  const sealed = sealProject(api.dataKeys, name, project);
  const size = LIMITS.taskSpecBytes;
  const files: FilesRef = { id: hash('sha256', sealed).slice(0, 32), parts: Math.ceil(sealed.length / size) };
  const staging = Array.from({ length: files.parts }, (_, part) =>
    stageFiles.create(metaOf(api), { id: files.id, part, data: sealed.slice(part * size, (part + 1) * size) }),
  );
  return { files, staging };
}

export interface RevisionRequest extends Pick<RevisionStep, 'basis'> {
  readonly author: Author;
  readonly isPartial?: boolean | undefined;
}

interface Deployment extends Pick<DeployRequest, 'project' | 'services' | 'folder'> {
  /** Also those of earlier deployments. */
  readonly volumes: KnownVolumes | undefined;
}

/** What later deployments need to recognise the stack's data and its folder, also after `down`. */
function identityFacts(
  self: string,
  specs: readonly TaskSpec[],
  { volumes = {}, services = [], folder, isPartial }: Deployment & Pick<RevisionRequest, 'isPartial'>,
  earlier: StoredProject['deployed'],
): Pick<NonNullable<StoredProject['deployed']>, 'volumes' | 'services' | 'folders'> {
  const present = serviceDataOf(specs);
  const down = (earlier?.services ?? []).filter(
    ({ service }) => (isPartial || services.includes(service)) && !present.some((one) => one.service === service),
  );
  return {
    volumes,
    services: [...present, ...down].sort((a, b) => (a.service < b.service ? -1 : 1)),
    folders: { ...earlier?.folders, ...(folder !== undefined && { [self]: folder }) },
  };
}

/** A CI job that deploys from a new folder each time must add no revision. */
const withoutFolder = ({ deployed, ...project }: StoredProject): object => ({
  ...project,
  directory: '',
  deployed: { ...deployed, folders: Object.keys(deployed?.folders ?? {}).sort() },
});

/** Plans the revision for a deployment. `isNew` is true if the files differ from those of the present revision. */
export function planRevision(
  api: ApiContext,
  name: string,
  specs: readonly TaskSpec[],
  { project: given, ...deployment }: Deployment,
  request: RevisionRequest | undefined,
): { step?: RevisionStep; staging: Command[]; isNew: boolean } {
  const state = api.driver.peer.state();
  if (request === undefined) return { staging: [], isNew: false };
  const { author, basis, isPartial } = request;
  const step = { ...author, ...(basis !== undefined && { basis }), ...(isPartial && { isPartial }) };
  if (given === undefined) return { step, staging: [], isNew: false };
  if (!isKeepable(given)) throw new TaskOrgError('too_large', `stack ${name} was not changed: ${TOO_LARGE}`);
  const [last, present] = [findStored(api, name), presentRevision(state, name)];
  const others = stackTasks(state, name).flatMap(({ spec }) =>
    specs.some((one) => one.name === spec.name) ? [] : spec,
  );
  const isEdited = !sameValue([given.files, given.variables], [last?.project.files, last?.project.variables]);
  const earlier = last?.project.edit;
  // A commit leaves an edit of the variables in place, so a folder that lacks it still gets its warning.
  const keepsEdit =
    !isEdited || (isFromGit(author.by) && earlier !== undefined && !isFromGit(earlier.by) && !earlier.folder);
  const own = keepsEdit ? earlier : { revision: present + 1, at: api.clock.wall(), by: author.by };
  const edit = author.origin === 'cli' ? given.edit : own;
  const all = [...others, ...specs];
  const identity =
    clusterSupports(state, IDENTITY_VERSION) &&
    identityFacts(api.driver.peer.self, all, { ...deployment, isPartial }, last?.project.deployed);
  const project = { ...given, deployed: { ...deployedFacts(all), ...identity }, ...(edit && { edit }) };
  if (last?.files && sameValue(withoutFolder(project), withoutFolder(last.project)))
    return { step: { ...step, files: last.files }, staging: [], isNew: last.revision !== present };
  const { files, staging } = stageProject(api, name, project);
  return { step: { ...step, files }, staging, isNew: true };
}
