import { Type } from 'typebox';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import { Null } from '#model/record-schemas.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { StackParams } from '#features/applications/compose/schemas.ts';
import { principalOf, webhookRoutes } from '#features/cluster/api-access/service.ts';
import { approve, importLink, setPolicy, unlink } from '../core/links.ts';
import { putRepository, removeRepository, requestPoll } from '../core/repositories.ts';
import { viewLink, viewLinkInDetail } from '../core/views.ts';
import { openDifference } from '../credentials.ts';
import { fetchStates, Link, links, Policy, RepositoryName, repositories } from '../model.ts';
import { Approval, GitView, LinkDetail, NewRepository, RepositoryChange, RepositoryView } from '../schemas.ts';
import { checkPolicy, failedAddition, viewRepository, withChange } from './settings.ts';

const params = Type.Object({ name: RepositoryName });
const Done = Type.Object({});

export function gitRoutes(app: Routes, api: ApiContext): void {
  const { state } = api.driver.peer;
  const commit = async (what: string, command: Command): Promise<object> => {
    expectOk(await api.driver.readCurrent(), what);
    await commitAndApply(api, what, command);
    return {};
  };
  function findRepository(name: string) {
    const repository = repositories.get(state(), name);
    if (repository !== undefined) return repository;
    throw new TaskOrgError('not_found', `no repository ${name}`, { hint: 'task-org git ls lists them' });
  }
  async function put(name: string, change: RepositoryChange, isNew: boolean): Promise<RepositoryView> {
    const what = `repository ${name}`;
    expectOk(await api.driver.readCurrent(), what);
    const before = isNew ? failedAddition(state(), name) : findRepository(name);
    const replaces = before && fetchStates.get(state(), name)?.version;
    const repository = await withChange(api, name, before, change);
    await commitAndApply(
      api,
      what,
      putRepository.create(metaOf(api), { repository, ...(replaces !== undefined && { replaces }) }),
    );
    return viewRepository(state(), api.dataKeys, repository);
  }

  app.get(
    '/git',
    route('viewer', 'List the repositories that are followed, and their stacks', GitView),
    (): GitView => {
      const byName = <T>(table: ReadonlyMap<string, T>) => [...table].sort(([a], [b]) => a.localeCompare(b));
      return {
        repositories: byName(repositories.all(state())).map(([, repository]) =>
          viewRepository(state(), api.dataKeys, repository),
        ),
        items: byName(links.all(state())).map(([stack, link]) => viewLink(state(), stack, link)),
      };
    },
  );
  app.post(
    '/git/repositories',
    route('admin', 'Follow a repository', RepositoryView, { body: NewRepository }),
    ({ body: { name, ...change } }) => put(name, change, true),
  );
  app.post(
    '/git/repositories/:name',
    route('admin', "Change a repository's settings", RepositoryView, { params, body: RepositoryChange }),
    (request) => put(request.params.name, request.body, false),
  );
  app.delete(
    '/git/repositories/:name',
    route('admin', 'Stop following a repository; its stacks keep running', Done, { params }),
    ({ params: { name } }) => commit(`repository ${name}`, removeRepository.create(metaOf(api), { name })),
  );
  webhookRoutes(app, (hooks) =>
    hooks.post(
      '/git/repositories/:name/poll',
      route('viewer', "Poll now. The body is ignored, so a git server's webhook can call this", Done, { params }),
      ({ params: { name } }) => commit(`repository ${name}`, requestPoll.create(metaOf(api), { name })),
    ),
  );

  const ofStack = { params: StackParams };
  app.get(
    '/git/stacks/:name',
    route('operator', "A stack's commits, and what the latest would change", LinkDetail, ofStack),
    async ({ params: { name } }): Promise<LinkDetail> => {
      await api.driver.readCurrent();
      const link = links.get(state(), name);
      if (link === undefined)
        throw new TaskOrgError('not_found', `stack ${name} follows no repository`, {
          hint: 'task-org git ls lists those that do',
        });
      const difference = link.difference && openDifference(api.dataKeys, name, link.difference);
      return { ...viewLinkInDetail(state(), name, link), ...(difference && { difference }) };
    },
  );
  app.post(
    '/git/stacks/:name/approve',
    route('operator', 'Let a held or failed commit be deployed', Done, { ...ofStack, body: Approval }),
    (request) => {
      const [{ name: stack }, { digest, ...choices }] = [request.params, request.body];
      return commit(
        `stack ${stack}`,
        approve.create(metaOf(api), { stack, digest, choices, by: principalOf(request).name }),
      );
    },
  );
  app.put(
    '/git/stacks/:name/policy',
    route('admin', "Set when a stack's commits are deployed; null follows the repository again", Done, {
      ...ofStack,
      body: fields({ policy: Null(Policy) }),
    }),
    ({ params: { name: stack }, body: { policy } }) => {
      checkPolicy(policy ?? {}, api.clock.wall());
      return commit(`stack ${stack}`, setPolicy.create(metaOf(api), { stack, policy }));
    },
  );
  app.delete(
    '/git/stacks/:name',
    route('operator', 'Keep a stack that git no longer has, and stop reporting it', Done, ofStack),
    ({ params: { name: stack } }) => commit(`stack ${stack}`, unlink.create(metaOf(api), { stack })),
  );
  app.post(
    '/import/git-stacks',
    route('admin', "Import a stack's link from an export; an existing one is kept", Done, {
      body: fields({ stack: StackParams.properties.name, link: Type.Omit(Link, ['difference']) }),
    }),
    ({ body }) => commit(`stack ${body.stack}`, importLink.create(metaOf(api), body)),
  );
}
