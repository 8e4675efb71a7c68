import { type TSchema, Type } from 'typebox';
import type { ApiContext } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { StackChange, StackParams as params } from '../schemas.ts';
import {
  Binds,
  KillRequest,
  RemoveRequest,
  RestartRequest,
  StackRemoval,
  StartRequest,
  StopRequest,
} from './lifecycle-schemas.ts';
import { type PartsOf, removeServices } from './remove-services.ts';
import { bindsToStart, killServices, startServices, stopServices } from './service-orders.ts';
import type { SendSignal } from './signals.ts';

export function lifecycleRoutes(app: Routes, api: ApiContext, sendSignal: SendSignal, partsOf: PartsOf): void {
  const order = <Body extends TSchema>(summary: string, body: Body) =>
    route('operator', summary, StackChange, { params, body });
  app.post('/stacks/:name/start', order('Start services of a stack in dependency order', StartRequest), (request) =>
    startServices(api, request.params.name, 'start', request.body),
  );
  app.post(
    '/stacks/:name/restart',
    order('Restart services of a stack in dependency order', RestartRequest),
    (request) => startServices(api, request.params.name, 'restart', request.body),
  );
  app.post('/stacks/:name/stop', order('Stop services of a stack in dependency order', StopRequest), (request) =>
    stopServices(api, request.params.name, request.body),
  );
  app.post(
    '/stacks/:name/kill',
    order('Kill running services of a stack, or send them a signal', KillRequest),
    (request) => killServices(api, request.params.name, request.body, sendSignal),
  );
  app.post(
    '/stacks/:name/rm',
    route('operator', 'Remove stopped services of a stack; their data stays', StackRemoval, {
      params,
      body: RemoveRequest,
    }),
    (request) => removeServices(api, request.params.name, request.body, partsOf),
  );

  const querystring = fields({
    verb: Type.Enum(['start', 'restart']),
    services: Type.Optional(Type.String({ description: 'separated by commas; all by default' })),
    noDeps: Type.Optional(Type.Boolean()),
  });
  app.get(
    '/stacks/:name/binds',
    route('operator', 'List the relative binds that a start or restart can update', Type.Object({ items: Binds }), {
      params,
      querystring,
    }),
    ({ params: { name }, query: { services, ...order } }) => ({
      items: bindsToStart(api, name, services ? services.split(',') : [], order),
    }),
  );
}
