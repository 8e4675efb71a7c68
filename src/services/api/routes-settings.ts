import { Type } from 'typebox';
import { SHRINK_VOTERS_SETTING } from '#core/consensus/voters.ts';
import { Closed } from '#model/closed.ts';
import { LIMITS } from '#model/limits.ts';
import { type ApiContext, expectOk, proposeOrThrow } from './context.ts';
import { fields, flag, route, type Routes } from './openapi.ts';
import { ChangeView, itemsOf } from './schemas.ts';
import { REPLICATION_SETTING } from '#core/state/default-protection.ts';

// Small values that people and programs keep in the cluster's log: on every peer, agreed on, at most LIMITS.settings of them
// together with the cluster's own. The cluster's own settings are not reachable by key: every key begins with `user.`.

const VALUE_CHARACTERS = 4096;
const Params = Type.Object({ key: Type.String({ pattern: '^user\\.[A-Za-z0-9_./-]{1,123}$' }) });
const Body = fields({
  value: Type.String({ maxLength: VALUE_CHARACTERS, description: 'empty: the setting is removed' }),
});

const OWN = 'user.';

export function settingRoutes(app: Routes, ctx: ApiContext): void {
  app.put(
    '/cluster/settings',
    route('admin', 'Change settings of the whole cluster', ChangeView, {
      body: Closed(
        {
          shrinkVoters: flag('leave one voter while only two machines are up'),
          replication: Type.Optional(
            Type.Enum(['sync', 'none'], { description: 'for tasks that do not choose; sync at first' }),
          ),
        },
        { minProperties: 1 },
      ),
    }),
    async ({ body: { shrinkVoters, replication } }) => {
      const set = (key: string, value: string) =>
        proposeOrThrow(ctx, 'cluster configure', { type: 'setting.set', key, value });
      const change = replication && (await set(REPLICATION_SETTING, replication));
      return shrinkVoters === undefined ? change : set(SHRINK_VOTERS_SETTING, shrinkVoters ? 'on' : '');
    },
  );

  app.get(
    '/settings',
    route(
      'operator',
      "The values kept in the cluster's log, as this peer has applied them",
      itemsOf(Type.Object({ key: Type.String(), value: Type.String() })),
      { errors: {} },
    ),
    () => ({
      items: [...ctx.driver.peer.state().settings]
        .filter(([key]) => key.startsWith(OWN))
        .map(([key, value]) => ({ key, value })),
    }),
  );

  app.get(
    '/settings/:key',
    route(
      'operator',
      'Read one value (linearizable); empty if unset',
      Type.Object({ key: Type.String(), value: Type.String() }),
      { params: Params },
    ),
    async ({ params: { key } }) => {
      expectOk(await ctx.driver.readCurrent(), 'setting');
      return { key, value: ctx.driver.peer.state().settings.get(key) ?? '' };
    },
  );

  app.put(
    '/settings/:key',
    route(
      'operator',
      `Keep a small value in the cluster's log (${LIMITS.settings} settings in all); answered when it is committed`,
      ChangeView,
      { params: Params, body: Body },
    ),
    (request) =>
      proposeOrThrow(ctx, 'setting', { type: 'setting.set', key: request.params.key, value: request.body.value }),
  );
}
