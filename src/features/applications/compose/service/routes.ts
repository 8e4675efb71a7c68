import { Type } from 'typebox';
import type { ApiContext } from '#services/api/context.ts';
import { fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { listOf } from '#services/api/schemas.ts';
import { listing, look } from '#services/api/views.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { NetworkName } from '#model/task-spec.ts';
import { revisions } from '../core/revisions.ts';
import { stackNetwork } from '../core/stack-networks.ts';
import { DeploymentId, StackNetwork } from '../model.ts';
import { DeployRequest, DeployView, StackDetail, StackParams as params, StackView } from '../schemas.ts';
import { adoptionRoutes } from './adoption.ts';
import { stackBackupRoutes } from './backups.ts';
import { bindImportRoutes } from './bind-imports.ts';
import { definitionRoutes } from './definition-routes.ts';
import { deploy } from './deploy.ts';
import { filesRoutes } from './files-routes.ts';
import { DownRequest, StackRemoval, timeout } from './lifecycle-schemas.ts';
import { findStack } from './lifecycle.ts';
import { namedVolumeRoutes } from './named-volume-routes.ts';
import { hasKeptData } from './stack-data.ts';
import { authorOf } from './stored-files.ts';
import { takeDown, takeDownServices, takeDownWithData } from './take-down.ts';
import { viewStack } from './views.ts';

export function stackRoutes(app: Routes, api: ApiContext, volumes: VolumeTransfers): void {
  readRoutes(app, api);
  stackBackupRoutes(app, api, volumes.partsIn);
  bindImportRoutes(app, api);
  adoptionRoutes(app, api);
  deployRoutes(app, api, volumes);
  definitionRoutes(app, api, volumes);
  filesRoutes(app, api, volumes);
  namedVolumeRoutes(app, api, volumes);
  const querystring = fields({
    volumes: flag('also delete its data and backups, which go to the trash'),
    unprotected: flag('with volumes: also delete those without backups, for good'),
    timeout,
  });
  app.delete(
    '/stacks/:name',
    route('operator', 'Stop and remove a stack; its data stays', StackRemoval, { params, querystring }),
    ({ params: { name }, query }) =>
      query.volumes ? takeDownWithData(api, volumes, name, query) : takeDown(api, name, false, query.timeout),
  );
  app.post(
    '/stacks/:name/down',
    route('operator', 'Stop and remove a stack, and move only the named data to the trash', StackRemoval, {
      params,
      body: DownRequest,
    }),
    ({ params: { name }, body }) =>
      body.services === undefined
        ? takeDownWithData(api, volumes, name, { ...body, named: body })
        : takeDownServices(api, volumes, name, body),
  );
}

const StackList = Type.Object({
  ...listOf(StackView).properties,
  removed: Type.Optional(Type.Array(Type.String(), { description: 'stacks that are down, and whose files are kept' })),
  withoutData: Type.Optional(Type.Array(Type.String(), { description: 'those of them that would start empty' })),
});

function readRoutes(app: Routes, api: ApiContext): void {
  const { peer } = api.driver;
  app.get('/stacks', route('viewer', 'List stacks', StackList), () => {
    const now = look(peer, new Map());
    const items = [...Map.groupBy(peer.state().tasks.values(), ({ spec }) => spec.stack)]
      .flatMap(([name, tasks]) => (name === undefined ? [] : viewStack(now, name, tasks)))
      .map(({ tasks: _tasks, ...stack }) => stack)
      .sort((a, b) => a.name.localeCompare(b.name));
    const names = new Set(
      [...revisions.all(peer.state()).values()].flatMap(({ stack, files }) => (files ? stack : [])),
    );
    const removed = [...names].filter((name) => !items.some((one) => one.name === name)).sort();
    const withoutData = removed.filter((name) => !hasKeptData(api, name));
    return { ...listing(api, items), ...(removed.length > 0 && { removed, withoutData }) };
  });
  app.get(
    '/stacks/:name',
    route('viewer', 'Show a stack and its tasks', StackDetail, {
      params,
      querystring: fields({ quick: flag("leave out estimates, and what only the tasks' machines know of their data") }),
    }),
    async ({ params: { name }, query: { quick = false } }) => {
      const isWaiting = findStack(api, name).some(({ slots }) =>
        slots.some(({ state }) => state.kind === 'pending' || state.kind === 'closed'),
      );
      const [waiting, views] = await Promise.all([
        isWaiting ? api.waiting(null) : new Map(),
        quick ? api.views : api.views.ask(),
      ]);
      const now = { ...look(peer, waiting, new Map(), views), taskFields: views.taskFields(quick) };
      return viewStack(now, name, findStack(api, name));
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
    (request) => {
      const { params, body, query, permit } = request;
      const revision = { author: authorOf(request, body.project && 'cli'), isPartial: body.isPartial };
      return deploy({ ...api, permit }, params.name, { ...body, ...query, revision }, volumes);
    },
  );
}
