import { type Static, Type } from 'typebox';
import { Closed } from '#model/record-schemas.ts';
import { type ApiContext, metaOf } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { DeploymentId } from '#features/applications/compose/model.ts';
import {
  DeployFiles,
  DeployRequest,
  DeployView,
  FilesDeployed,
  StackParams as params,
} from '#features/applications/compose/schemas.ts';
import {
  deployEdit,
  deployFiles,
  editorOf,
  filesContexts,
  type Handover,
} from '#features/applications/compose/service.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { beginEdit } from '../core/commands.ts';
import { activeUpdates, endedUpdates, Timing, UPDATE_DEFAULTS, UpdateRequest, UpdateView } from '../model.ts';
import { viewUpdate } from './routes.ts';

// The two ways to deploy a stack, as updates. They take the same bodies, without the options that start or stop services.

const Options = Closed({
  ...Type.Partial(Timing).properties,
  ...Type.Pick(UpdateRequest, ['force', 'try']).properties,
});
const OPTIONS = { update: Type.Optional(Options) };
const BEGUN = {
  update: Type.Optional(Type.Object(UpdateView.properties, { description: 'absent if no container changes' })),
};

const TaskFields = Type.Pick(DeployRequest, [
  'tasks',
  'services',
  'values',
  'source',
  'project',
  'volumes',
  'mayLeaveData',
  'isPartial',
  'followTags',
  'hasAdoptionChoices',
  'reuseBuilds',
  'removeOrphans',
  'dryRun',
]);
const TasksBody = Closed({ ...TaskFields.properties, ...OPTIONS });
const FilesBody = Closed({ ...Type.Omit(DeployFiles, ['recreate']).properties, ...OPTIONS });

export function editRoutes(app: Routes, api: ApiContext, volumes: VolumeTransfers): void {
  const { state } = api.driver.peer;
  const contextOf = filesContexts(api, volumes);
  async function asUpdate<T extends DeployView>(
    name: string,
    options: Static<typeof Options> | undefined,
    deploy: (handover: Handover) => Promise<T>,
  ): Promise<T & { update?: UpdateView }> {
    const { monitorMs, waitTimeoutMs } = UPDATE_DEFAULTS;
    let id: string | undefined;
    const command: Handover['command'] = (deployment) => {
      id = deployment.id;
      return beginEdit.create(metaOf(api), { deployment, request: { monitorMs, waitTimeoutMs, ...options } });
    };
    const result = await deploy({ command, isGuarded: true });
    const all = [activeUpdates.get(state(), name), ...endedUpdates(state(), name)];
    const begun = id === undefined ? undefined : all.find((one) => one?.edit?.id === id);
    return { ...result, ...(begun && { update: viewUpdate(name, begun, true) }) };
  }

  const querystring = fields({
    id: Type.Optional(Type.String({ ...DeploymentId, description: 'makes it safe to repeat this request' })),
  });
  app.put(
    '/stacks/:name/updates/tasks',
    route(
      'operator',
      'Begin to update a stack to these task documents',
      Type.Object({ ...DeployView.properties, ...BEGUN }),
      {
        params,
        querystring,
        body: TasksBody,
      },
    ),
    (request, reply) => {
      const [{ name }, { update, ...body }] = [request.params, request.body];
      const ctx = contextOf(request, reply, body.project && 'cli');
      return asUpdate(name, update, (handover) =>
        deployEdit({ ...ctx, handover }, name, { ...body, ...request.query }),
      );
    },
  );
  app.put(
    '/stacks/:name/updates/files',
    route(
      'operator',
      'Begin to update a stack to edited Compose files',
      Type.Object({ ...FilesDeployed.properties, ...BEGUN }),
      {
        params,
        body: FilesBody,
      },
    ),
    (request, reply) => {
      const [{ name }, { update, ...body }] = [request.params, request.body];
      const ctx = contextOf(request, reply, editorOf(request));
      return asUpdate(name, update, (handover) => deployFiles({ ...ctx, handover }, name, body));
    },
  );
}
