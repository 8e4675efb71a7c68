import type { FastifyInstance } from 'fastify';
import { type TSchema, Type } from 'typebox';
import type { ApiContext } from '../../../services/api/context.ts';
import { errors, query } from '../../../services/api/openapi.ts';
import { type OfStack, StackParams as params } from '../schemas.ts';
import {
  Binds,
  KillRequest,
  RemoveRequest,
  RestartRequest,
  ServiceChange,
  StartRequest,
  StopRequest,
} from './lifecycle-schemas.ts';
import { type PartsOf, removeServices } from './remove-services.ts';
import { bindsToStart, killServices, startServices, stopServices } from './service-orders.ts';
import type { SendSignal } from './signals.ts';

export function lifecycleRoutes(app: FastifyInstance, api: ApiContext, sendSignal: SendSignal, partsOf: PartsOf): void {
  const post = <Body>(
    verb: string,
    summary: string,
    body: TSchema,
    act: (name: string, body: Body) => Promise<ServiceChange>,
  ): unknown =>
    app.post<OfStack>(
      `/stacks/:name/${verb}`,
      { schema: { summary, params, body, response: { 200: ServiceChange, ...errors } } },
      (request) => act(request.params.name, request.body as Body),
    );
  post<RestartRequest>('start', 'Start services of a stack in dependency order', StartRequest, (name, body) =>
    startServices(api, name, 'start', body),
  );
  post<RestartRequest>('restart', 'Restart services of a stack in dependency order', RestartRequest, (name, body) =>
    startServices(api, name, 'restart', body),
  );
  post<StopRequest>('stop', 'Stop services of a stack in dependency order', StopRequest, (name, body) =>
    stopServices(api, name, body),
  );
  post<KillRequest>('kill', 'Kill running services of a stack, or send them a signal', KillRequest, (name, body) =>
    killServices(api, name, body, sendSignal),
  );
  post<RemoveRequest>('rm', 'Remove stopped services of a stack; their data stays', RemoveRequest, (name, body) =>
    removeServices(api, name, body, partsOf),
  );

  const querystring = query({
    verb: Type.Enum(['start', 'restart']),
    services: Type.Optional(Type.String({ description: 'separated by commas; all by default' })),
    noDeps: Type.Optional(Type.Boolean()),
  });
  const response = { 200: Type.Object({ items: Binds }), ...errors };
  app.get<OfStack & { Querystring: { verb: 'start' | 'restart'; services?: string; noDeps?: boolean } }>(
    '/stacks/:name/binds',
    {
      schema: { summary: 'List the relative binds that a start or restart can update', params, querystring, response },
    },
    ({ params: { name }, query: { services, ...order } }) => ({
      items: bindsToStart(api, name, services ? services.split(',') : [], order),
    }),
  );
}
