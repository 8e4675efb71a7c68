import type { FastifyReply, FastifyRequest } from 'fastify';
import { Type } from 'typebox';
import { definitionVersion } from '#core/state/definition-version.ts';
import { renamedStacks } from '#core/state/renamed-stacks.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { nodeId } from '#model/ids.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { whileWaited } from '#services/api/streaming.ts';
import { nodeName } from '#services/api/views.ts';
import { principalOf } from '#features/cluster/api-access/service.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { importRevision, presentRevision, RevisionRecord, revisionsOf } from '../core/revisions.ts';
import { commonDevices, folderLinksOf, stacksUsing } from '../core/shared-folders.ts';
import {
  DeployFiles,
  IDENTITY_VERSION,
  ProjectView,
  RevisionList,
  StackFiles,
  StackIdentity,
  StoredProject,
} from '../files-schemas.ts';
import { stacks, stackTasks } from '../model.ts';
import { ComposeText, FilesDeployed, StackParams as params } from '../schemas.ts';
import { deployFiles, deployText, type FilesContext, noFiles } from './deploy-files.ts';
import { knownVolumes, unprotectedVolumes } from './stack-data.ts';
import {
  type Author,
  authorOf,
  findStored,
  type StoredRevision,
  seedsOf,
  stageProject,
  withPresentSeeds,
} from './stored-files.ts';

const querystring = fields({
  revision: Type.Optional(Type.Integer({ minimum: 1, description: 'by default the newest that has files' })),
});

export const filesContexts =
  (api: ApiContext, volumes: VolumeTransfers) =>
  (request: FastifyRequest, reply: FastifyReply, origin?: Author['origin']): FilesContext => ({
    api: { ...api, permit: request.permit },
    volumes,
    author: authorOf(request, origin),
    signal: whileWaited(reply),
  });

/** Files that come without a token were edited in the page. */
export const editorOf = (request: FastifyRequest): Author['origin'] =>
  principalOf(request).kind === 'token' ? 'api' : 'page';

export function filesRoutes(app: Routes, api: ApiContext, volumes: VolumeTransfers): void {
  const contextOf = filesContexts(api, volumes);
  // The files are served even without a master, because they are needed most when machines are lost.
  const expectStored = async (name: string, revision: number | undefined): Promise<StoredRevision> => {
    await api.driver.readCurrent();
    const stored = findStored(api, name, revision);
    if (stored === undefined) throw noFiles(name, revision);
    return stored;
  };
  app.get(
    '/stacks/:name/revisions',
    route('viewer', "A stack's last revisions, and the last edit in the page that its files include", RevisionList, {
      params,
    }),
    async ({ params: { name } }) => {
      await api.driver.readCurrent();
      return listRevisions(api, name);
    },
  );
  app.get(
    '/stacks/:name/identity',
    route('operator', "A stack's named volumes, and the folders that it was deployed from", StackIdentity, { params }),
    async ({ params: { name }, permit }) => {
      const { peer } = api.driver;
      await api.driver.readCurrent();
      if (!clusterSupports(peer.state(), IDENTITY_VERSION))
        throw new TaskOrgError('not_found', 'the identity of a stack is kept once all machines are upgraded');
      const folders = Object.entries(findStored(api, name)?.project.deployed?.folders ?? {});
      // A token that is limited to stacks learns only of the folders that its stack has.
      const folderLinks = folderLinksOf(peer.state(), name, peer.self).filter(
        ({ folder }) => permit === undefined || stacksUsing(peer.state(), folder, peer.self).includes(name),
      );
      const renamedTo = renamedStacks.get(peer.state(), name)?.to;
      return {
        ...(renamedTo !== undefined && { renamedTo }),
        ...(folderLinks.length > 0 && { folderLinks }),
        commonDevices: commonDevices(peer.state(), peer.facts()),
        volumes: await knownVolumes(api, name),
        unprotected: [...new Set(unprotectedVolumes(api, name).map(({ volume }) => volume))],
        folders: folders.map(([node, id]) => ({
          machine: nodeName(peer, nodeId(node)),
          id,
          isHere: node === peer.self,
        })),
      };
    },
  );
  app.get(
    '/stacks/:name/files',
    route('operator', "A revision's Compose files and variables", StackFiles, { params, querystring }),
    async (request, reply): Promise<StackFiles> => {
      const { name } = request.params;
      const stored = await expectStored(name, request.query.revision);
      const latest = presentRevision(api.driver.peer.state(), name);
      const outdated = await whyOutdated(contextOf(request, reply), stored, latest);
      const { files, variables, replication } = stored.project;
      return {
        revision: stored.revision,
        latest,
        files,
        variables,
        ...(replication && { replication }),
        ...(outdated && { outdated }),
      };
    },
  );
  app.get(
    '/stacks/:name/project',
    route('operator', "All that is stored of a revision's project, with its secrets", ProjectView, {
      params,
      querystring,
      audit: true,
    }),
    async ({ params: { name }, query }) => {
      const { revision, project } = await expectStored(name, query.revision);
      const seeds = seedsOf(api, name, project, query.revision !== undefined);
      if (query.revision !== undefined || project.deployed === undefined) return { revision, project, seeds };
      // Saved edits count as part of the present revision, so that git notices them.
      const deployed = {
        ...project.deployed,
        seeds: withPresentSeeds(api.driver.peer.state(), project.deployed.seeds),
      };
      return { revision, project: { ...project, deployed }, seeds };
    },
  );
  app.put(
    '/stacks/:name/files',
    route(
      'operator',
      'Deploy edited Compose files, unless the stack was deployed since they were read',
      FilesDeployed,
      {
        params,
        body: DeployFiles,
      },
    ),
    (request, reply) => deployFiles(contextOf(request, reply, editorOf(request)), request.params.name, request.body),
  );
  app.post(
    '/stacks',
    route('operator', 'Deploy the text of a Compose file that needs no other files', FilesDeployed, {
      body: ComposeText,
    }),
    (request, reply) => deployText(contextOf(request, reply), request.body),
  );
  app.post(
    '/import/stack-revisions',
    route('admin', "Import a stack's revision from an export; later ones are kept", Type.Object({}), {
      body: fields({ record: RevisionRecord, project: Type.Optional(StoredProject) }),
    }),
    async ({ body: { record, project } }) => {
      const { files, staging = [] } = (project && stageProject(api, record.stack, project)) ?? {};
      for (const command of [...staging, importRevision.create(metaOf(api), { ...record, ...(files && { files }) })])
        await commitAndApply(api, `stack ${record.stack}`, command);
      return {};
    },
  );
}

function listRevisions(api: ApiContext, name: string): RevisionList {
  const state = api.driver.peer.state();
  const items = revisionsOf(state, name).map(({ revision, at, by, origin, files }) => ({
    ...{ revision, at, by, origin },
    hasFiles: files !== undefined,
  }));
  // A revision has no record if a controller or an earlier release deployed it.
  const { revision = 0, updatedAt: at = 0 } = stacks.get(state, name) ?? {};
  if (revision > (items[0]?.revision ?? 0)) items.unshift({ revision, at, by: '', origin: 'api', hasFiles: false });
  const edit = findStored(api, name)?.project.edit;
  return {
    items,
    keepsFiles: true,
    ...(edit && { edit: { revision: edit.revision, at: edit.at, by: edit.by } }),
  };
}

/** Explains how the newest files differ from what runs. It uses a dry run, since tasks also change outside deployments. */
async function whyOutdated(ctx: FilesContext, stored: StoredRevision, basis: number): Promise<string | undefined> {
  const { stack, revision, definition, project } = stored;
  const state = ctx.api.driver.peer.state();
  const tasks = stackTasks(state, stack);
  const isNewest = revisionsOf(state, stack).find(({ files }) => files)?.revision === revision;
  if (!isNewest || tasks.length === 0 || definition === definitionVersion(tasks)) return undefined;
  const { files, variables } = project;
  const plan = await deployFiles(ctx, stack, { files, variables, basis, dryRun: true }).catch(() => undefined);
  const names = plan?.steps.flatMap(({ action, service, task }) =>
    action === 'update' || action === 'create' ? service || task : [],
  );
  if (names?.length === 0) return undefined;
  const what = names?.join(', ') ?? 'the stack';
  return definition === undefined && revision === basis
    ? `Only a part of these files was deployed. Deploying them also changes ${what}.`
    : `These files differ from what runs: their update was rolled back, or the stack was changed without them. Deploying them changes ${what}.`;
}
