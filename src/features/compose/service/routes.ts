import { Type } from 'typebox';
import { documentWorker } from '../../../adapters/worker/documents.ts';
import { adoptions } from '../../../core/state/adoptions.ts';
import type { ApiContext } from '../../../services/api/context.ts';
import { fields, flag, route, type Routes } from '../../../services/api/openapi.ts';
import { listOf } from '../../../services/api/schemas.ts';
import { whileWaited } from '../../../services/api/streaming.ts';
import { listing, look } from '../../../services/api/views.ts';
import { deployedTasks, storedVolumes } from '../../mounts/document.ts';
import type { VolumeTransfers } from '../../mounts/service.ts';
import { NetworkName } from '../../../model/task-spec.ts';
import { stackNetwork } from '../core/stack-networks.ts';
import { DeploymentId, StackNetwork, stackTasks } from '../model.ts';
import {
  ComposeText,
  DeployRequest,
  DeployView,
  StackChange,
  StackDetail,
  StackParams as params,
  StackView,
} from '../schemas.ts';
import { withShareVerdicts } from '../translate/shares.ts';
import type { composeReaders } from '../worker.ts';
import { adoptionRoutes } from './adoption.ts';
import { stackBackupRoutes } from './backups.ts';
import { bindImportRoutes } from './bind-imports.ts';
import { definitionRoutes } from './definition-routes.ts';
import { deploy } from './deploy.ts';
import { timeout } from './lifecycle-schemas.ts';
import { findStack, takeDown } from './lifecycle.ts';
import { viewStack } from './views.ts';

const read = documentWorker<typeof composeReaders>('compose');

export function stackRoutes(app: Routes, api: ApiContext, volumes: VolumeTransfers): void {
  readRoutes(app, api);
  stackBackupRoutes(app, api, volumes.partsIn);
  bindImportRoutes(app, api);
  adoptionRoutes(app, api);
  deployRoutes(app, api, volumes);
  definitionRoutes(app, api, volumes);
  const querystring = fields({
    volumes: flag('also delete its data and backups'),
    timeout,
  });
  app.delete(
    '/stacks/:name',
    route('operator', 'Stop and remove a stack; its data stays', StackChange, { params, querystring }),
    (request) => takeDown(api, request.params.name, request.query.volumes === true, request.query.timeout),
  );
}

function readRoutes(app: Routes, api: ApiContext): void {
  const { peer } = api.driver;
  app.get('/stacks', route('viewer', 'List stacks', listOf(StackView)), () => {
    const now = look(peer, new Map());
    const items = [...Map.groupBy(peer.state().tasks.values(), ({ spec }) => spec.stack)]
      .flatMap(([name, tasks]) => (name === undefined ? [] : viewStack(now, name, tasks)))
      .map(({ tasks: _tasks, ...stack }) => stack)
      .sort((a, b) => a.name.localeCompare(b.name));
    return listing(api, items);
  });
  app.get(
    '/stacks/:name',
    route('viewer', 'Show a stack and its tasks', StackDetail, { params }),
    async ({ params: { name } }) => {
      const isWaiting = findStack(api, name).some(({ slots }) =>
        slots.some(({ state }) => state.kind === 'pending' || state.kind === 'closed'),
      );
      const [waiting, views] = await Promise.all([isWaiting ? api.waiting(null) : new Map(), api.views.ask()]);
      return viewStack(look(peer, waiting, new Map(), views), name, findStack(api, name));
    },
  );
  app.get(
    '/stacks/:name/networks/:network',
    route('viewer', 'How a deployment of this stack would treat a network', StackNetwork, {
      params: Type.Object({ ...params.properties, network: NetworkName }),
    }),
    ({ params: { name, network } }) => stackNetwork(peer.state(), name, network),
  );
}

function deployRoutes(app: Routes, api: ApiContext, volumes: VolumeTransfers): void {
  const querystring = fields({
    id: Type.Optional(Type.String({ ...DeploymentId, description: 'makes it safe to repeat this request' })),
  });
  app.put(
    '/stacks/:name',
    route('operator', 'Deploy task documents as a stack, all or none', DeployView, {
      params,
      querystring,
      body: DeployRequest,
    }),
    ({ params, body, query, permit }) => deploy({ ...api, permit }, params.name, { ...body, ...query }, volumes),
  );
  app.post(
    '/stacks',
    route('operator', 'Deploy the text of a Compose file that needs no other files', DeployView, { body: ComposeText }),
    async ({ body }, reply): Promise<DeployView> => {
      const state = api.driver.peer.state();
      const { name, tasks, services, values, warnings, mounts, holdings } = await read('stack', body, {
        deployedIn: (stack) => deployedTasks(stackTasks(state, stack)),
        networkOf: (stack, network) => stackNetwork(state, stack, network),
        choicesOf: (stack) => adoptions.get(state, stack)?.choices,
      });
      const request = {
        ...body,
        tasks: tasks.map(({ document }) => document),
        services,
        values,
        hasAdoptionChoices: true,
      };
      const result = await deploy(api, name, request, volumes, () =>
        volumes.arrange(name, storedVolumes(holdings), whileWaited(reply)),
      );
      return { ...result, warnings: [...warnings, ...result.warnings], mounts: withShareVerdicts(mounts, result) };
    },
  );
}
