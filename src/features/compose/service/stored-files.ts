import { hash } from 'node:crypto';
import type { FastifyRequest } from 'fastify';
import { sameValue } from '../../../core/state/stable.ts';
import { dataSetOf } from '../../../model/backups.ts';
import { clusterSupports } from '../../../model/cluster-version.ts';
import type { Command } from '../../../model/commands.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import { LIMITS } from '../../../model/limits.ts';
import type { TaskSpec } from '../../../model/task-spec.ts';
import { type ApiContext, metaOf } from '../../../services/api/context.ts';
import { principalOf } from '../../access/service.ts';
import { isLiveSeed } from '../../mounts/document.ts';
import {
  type FilesRef,
  fileParts,
  presentRevision,
  REVISIONS_VERSION,
  type RevisionRecord,
  type RevisionStep,
  revisionsOf,
  stageFiles,
} from '../core/revisions.ts';
import { isKeepable, type StoredProject, TOO_LARGE } from '../files-schemas.ts';
import { stackTasks } from '../model.ts';
import { openProject, sealProject } from '../sealed-project.ts';

export type Author = Pick<RevisionStep, 'by' | 'origin'>;

/** Without `origin`, a session is the page's. */
export function authorOf(request: FastifyRequest, origin?: Author['origin']): Author {
  const { name, kind } = principalOf(request);
  return { by: name, origin: origin ?? (kind === 'session' ? 'page' : 'api') };
}

export interface StoredRevision extends RevisionRecord {
  readonly project: StoredProject;
}

/** By default the newest that has files. */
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

/** What stored files cannot say themselves, since it came from the project's folder or machine. */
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

/** By volume: the deployed seed, or else the one in `project`. With `isRollback` the other way round, except for live folders. */
export function seedsOf(api: ApiContext, name: string, project?: StoredProject, isRollback = false) {
  const state = api.driver.peer.state();
  const present = deployedFacts(stackTasks(state, name).map(({ spec }) => spec)).seeds;
  const stored = Object.entries(project?.deployed?.seeds ?? {}).filter(
    ([volume, seed]) =>
      state.dataSets.has(dataSetOf(seed, 0)) &&
      (present[volume] === undefined || (isRollback && !isLiveSeed(present[volume]) && !isLiveSeed(seed))),
  );
  return { ...present, ...Object.fromEntries(stored) };
}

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

/** What a deployment of `specs` records. `isNew`: the files differ from the present revision's, so there is something to commit. */
export function planRevision(
  api: ApiContext,
  name: string,
  specs: readonly TaskSpec[],
  given: StoredProject | undefined,
  request: RevisionRequest | undefined,
): { step?: RevisionStep; staging: Command[]; isNew: boolean } {
  const state = api.driver.peer.state();
  if (request === undefined || !clusterSupports(state, REVISIONS_VERSION)) return { staging: [], isNew: false };
  const { author, basis, isPartial } = request;
  const step = { ...author, ...(basis !== undefined && { basis }), ...(isPartial && { isPartial }) };
  if (given === undefined) return { step, staging: [], isNew: false };
  if (!isKeepable(given)) throw new TaskOrgError('too_large', `stack ${name} was not changed: ${TOO_LARGE}`);
  const [last, present] = [findStored(api, name), presentRevision(state, name)];
  const others = stackTasks(state, name).flatMap(({ spec }) =>
    specs.some((one) => one.name === spec.name) ? [] : spec,
  );
  const isEdited = !sameValue([given.files, given.variables], [last?.project.files, last?.project.variables]);
  const own = isEdited ? { revision: present + 1, at: api.clock.wall(), by: author.by } : last?.project.edit;
  const edit = author.origin === 'cli' ? given.edit : own;
  const project = { ...given, deployed: deployedFacts([...others, ...specs]), ...(edit && { edit }) };
  // A job that deploys from a new folder each time changes nothing by that alone.
  if (last?.files && sameValue({ ...project, directory: '' }, { ...last.project, directory: '' }))
    return { step: { ...step, files: last.files }, staging: [], isNew: last.revision !== present };
  const { files, staging } = stageProject(api, name, project);
  return { step: { ...step, files }, staging, isNew: true };
}
