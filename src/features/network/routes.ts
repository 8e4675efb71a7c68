import type { FastifyInstance } from 'fastify';
import { Type } from 'typebox';
import type { CommandDescriptor } from '../../core/state/types.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { CLOSED, Labels } from '../../model/record-schemas.ts';
import { NetworkName } from '../../model/task-spec.ts';
import { type ApiContext, expectOk } from '../../services/api/context.ts';
import { errors } from '../../services/api/openapi.ts';
import { ChangeView, listOf } from '../../services/api/schemas.ts';
import { listing } from '../../services/api/views.ts';
import { configure, createNetwork, removeNetwork } from './core/commands.ts';
import type { Service } from './core/directory.ts';
import { NetworkConfig } from './model.ts';
import { NetworkStatus, NetworkView, viewNetworks, viewStatus } from './views.ts';

const params = Type.Object({ name: NetworkName });
const NewNetwork = Type.Object({ name: NetworkName, labels: Type.Optional(Labels) }, CLOSED);
const changed = { 200: ChangeView, ...errors };

export function networkRoutes(
  app: FastifyInstance,
  { driver, self, clock }: ApiContext,
  directory: () => Service[],
): void {
  const { peer } = driver;
  const propose = async <T>(command: CommandDescriptor<T>, body: T): Promise<ChangeView> => ({
    ...expectOk(await driver.propose(command.create({ by: self, at: clock.wall() }, body)), 'network'),
    changed: true,
  });

  app.get(
    '/network',
    {
      schema: { summary: 'Settings and machines of the service network', response: { 200: NetworkStatus, ...errors } },
    },
    () => viewStatus(peer.state(), peer.facts(), directory()),
  );
  app.post<{ Body: NetworkConfig }>(
    '/network',
    { schema: { summary: 'Change settings of the service network', body: NetworkConfig, response: changed } },
    ({ body }) => {
      if (Object.keys(body).length === 0)
        throw new TaskOrgError('invalid_input', 'give a domain, range, transport or port');
      return propose(configure, { values: body, overwrite: true });
    },
  );
  app.get(
    '/networks',
    { schema: { summary: 'List networks', response: { 200: listOf(NetworkView), ...errors } } },
    () => listing({ driver, clock }, viewNetworks(peer.state(), directory())),
  );
  app.post<{ Body: { name: string; labels?: Record<string, string> } }>(
    '/networks',
    { schema: { summary: 'Create a network', body: NewNetwork, response: changed } },
    ({ body }) => propose(createNetwork, { labels: {}, ...body }),
  );
  app.get<{ Params: { name: string } }>(
    '/networks/:name',
    { schema: { summary: 'A network with its tasks', params, response: { 200: NetworkView, ...errors } } },
    ({ params: { name } }) => {
      const view = viewNetworks(peer.state(), directory()).find((one) => one.name === name);
      if (view === undefined)
        throw new TaskOrgError('not_found', `no network ${name}`, { hint: 'task-org network ls lists them' });
      return view;
    },
  );
  app.delete<{ Params: { name: string } }>(
    '/networks/:name',
    { schema: { summary: 'Remove an unused network', params, response: changed } },
    ({ params: { name } }) => propose(removeNetwork, { name }),
  );
}
