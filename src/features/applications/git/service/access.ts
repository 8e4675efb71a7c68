import { Type } from 'typebox';
import { sameValue } from '#core/state/stable.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { shortList } from '#model/short-list.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf, type Permit } from '#services/api/context.ts';
import { fields, type Routes, route } from '#services/api/openapi.ts';
import { StackParams } from '#features/applications/compose/schemas.ts';
import { missingAccess, presentAccess, principalOf, type StackLookups } from '#features/cluster/api-access/service.ts';
import { setGrant } from '../core/grants.ts';
import { linksOf } from '../core/link-state.ts';
import { Access, type Link, links } from '../model.ts';
import { AccessView } from '../schemas.ts';

// The rights of a push: those of a token for the repository's stacks, and what an operator has granted to the stack.

const ENTRIES_SHOWN = 10;

function scopeOf(state: ClusterState, lookups: StackLookups, stack: string, { repository }: Link) {
  const own = linksOf(state, repository).flatMap(([name, { deployed }]) => (deployed || name === stack ? name : []));
  return { stacks: own, state, lookups };
}

/** Its error lists the access that is missing. */
export function permitOfPush(state: ClusterState, lookups: StackLookups, stack: string, link: Link): Permit {
  const scope = scopeOf(state, lookups, stack, link);
  return (...deployment) => {
    const missing = missingAccess(scope, stack, link.grant?.access ?? [], ...deployment);
    if (missing.length > 0) throw new TaskOrgError('forbidden', shortList(missing, ENTRIES_SHOWN));
  };
}

/** Limited tokens reach none of these routes, so whoever gives a grant could deploy that access too. */
export function grantRoutes(app: Routes, api: ApiContext, lookups: StackLookups): void {
  const { state } = api.driver.peer;
  const accessOf = (stack: string, link: Link): string[] =>
    presentAccess(scopeOf(state(), lookups, stack, link), stack);
  async function commit(stack: string, access: string[], by: string): Promise<object> {
    expectOk(await api.driver.readCurrent(), `stack ${stack}`);
    const link = links.get(state(), stack);
    if (link !== undefined && access.length > 0 && !sameValue(access, accessOf(stack, link)))
      throw new TaskOrgError('refused', `access: this is not the present access of stack ${stack}`, {
        hint: `review it again with task-org git grant ${stack}`,
      });
    await commitAndApply(api, `stack ${stack}`, setGrant.create(metaOf(api), { stack, access, by }));
    return {};
  }

  app.get(
    '/git/stacks/:name/access',
    route('operator', 'What a stack now uses beyond the rights of a push', AccessView, { params: StackParams }),
    async ({ params: { name } }): Promise<AccessView> => {
      await api.driver.readCurrent();
      const link = links.get(state(), name);
      if (link === undefined)
        throw new TaskOrgError('not_found', `stack ${name} follows no repository`, {
          hint: 'task-org git ls lists those that do',
        });
      return { access: accessOf(name, link), isLinked: link.isClaimed === true };
    },
  );
  app.put(
    '/git/stacks/:name/grant',
    route(
      'operator',
      "Let commits keep a stack's present access; any image that is pushed inherits it",
      Type.Object({}),
      {
        params: StackParams,
        body: fields({ access: Access }),
      },
    ),
    (request) => commit(request.params.name, request.body.access, principalOf(request).name),
  );
  app.delete(
    '/git/stacks/:name/grant',
    route('operator', "Revoke a stack's grant", Type.Object({}), { params: StackParams }),
    (request) => commit(request.params.name, [], principalOf(request).name),
  );
}
