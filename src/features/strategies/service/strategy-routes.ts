import type { FastifyInstance } from 'fastify';
import { Type } from 'typebox';
import type { ApiContext } from '../../../services/api/context.ts';
import { documentBody, errors } from '../../../services/api/openapi.ts';
import { listOf } from '../../../services/api/schemas.ts';
import { listing } from '../../../services/api/views.ts';
import { controlStrategy } from '../core/strategy-commands.ts';
import { Name, StrategyDocument } from '../model/documents.ts';
import { membersOf, sorted, strategies } from '../model/records.ts';
import { StartRequest, StrategyDetail, StrategyView } from '../schemas.ts';
import {
  commit,
  current,
  findStrategy,
  OPERATOR,
  Removed,
  readConstraints,
  removeStoredValues,
  VIEWER,
} from './requests.ts';
import { viewStrategy, viewStrategyDetail } from './views.ts';

type Named = { Params: { name: string } };

export function strategyRoutes(app: FastifyInstance, api: ApiContext): void {
  const { peer } = api.driver;
  const view = (name: string): StrategyDetail =>
    viewStrategyDetail(api.driver.clusterView(), findStrategy(peer.state(), name));
  const control = async (name: string, call: 'start' | 'serve' | 'stop' | 'remove', body: StartRequest = {}) => {
    findStrategy(await current(api), name);
    const order = { name, call, constraints: readConstraints(body.constraints), data: body.data ?? null };
    await commit(api, `strategy ${name}`, controlStrategy, order);
  };
  const params = Type.Object({ name: Name });
  const response = { 200: StrategyDetail, ...errors };
  app.get(
    '/strategies',
    { ...VIEWER, schema: { summary: 'List strategies', response: { 200: listOf(StrategyView), ...errors } } },
    () =>
      listing(
        api,
        sorted(strategies.all(peer.state())).map((strategy) => viewStrategy(api.driver.clusterView(), strategy)),
      ),
  );
  app.get<Named>(
    '/strategies/:name',
    { ...VIEWER, schema: { summary: 'Show a strategy, its architectures and its switches', params, response } },
    ({ params: { name } }) => view(name),
  );
  app.post(
    '/strategies',
    {
      ...OPERATOR,
      schema: {
        summary: 'Define a strategy, or replace a stopped one',
        body: documentBody(StrategyDocument),
        response,
      },
    },
    async ({ body }) => view(await (await import('./configure.ts')).define(api, body)),
  );
  app.post<Named & { Body: StartRequest }>(
    '/strategies/:name/start',
    {
      ...OPERATOR,
      schema: {
        summary: 'Deploy the best architecture that can run, and watch it',
        params,
        body: StartRequest,
        response,
      },
    },
    ({ params: { name }, body }) => control(name, 'start', body).then(() => view(name)),
  );
  for (const [call, summary] of [
    ['serve', "Start the serve phase, and open the strategy's name and port"],
    ['stop', "Undeploy all of a strategy's architectures; volumes stay"],
  ] as const)
    app.post<Named>(
      `/strategies/:name/${call}`,
      { ...OPERATOR, schema: { summary, params, response } },
      ({ params: { name } }) => control(name, call).then(() => view(name)),
    );
  app.delete<Named>(
    '/strategies/:name',
    { ...OPERATOR, schema: { summary: 'Remove a stopped strategy', params, response: { 200: Removed, ...errors } } },
    async ({ params: { name } }) => {
      const owned = membersOf(findStrategy(await current(api), name)).map(({ instance }) => instance);
      await control(name, 'remove');
      await removeStoredValues(api, owned);
      return { name };
    },
  );
}
