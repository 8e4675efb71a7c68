import { type Static, Type } from 'typebox';
import { clusterSupports } from '#model/cluster-version.ts';
import { Str } from '#model/record-schemas.ts';
import { ISOLATION_VERSION, isolationId } from '#model/task-isolation.ts';
import { Ipv4 } from '#model/task-spec.ts';
import { hasEnded } from '#model/records.ts';
import { type ApiContext, commitAndApply, expectOk, metaOf, proposeOrThrow } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { changeWithheld, isWithheld, withheld, WithheldChange } from '#features/network/service-network/core.ts';
import { whoAnswers } from '#features/network/service-network/service.ts';
import { claimsOf, MAX_PROBED, Members } from './manifest.ts';

// The peer's side of restore-guard.ts.

const Probed = Type.Object({
  isOwn: Type.Boolean({ description: 'this is the exported cluster' }),
  answers: Type.Array(Type.String(), { description: 'who answered, a sentence each' }),
  inUse: Type.Array(Type.String(), {
    description: 'the floating addresses, domain names, stacks and tasks of this cluster',
  }),
  canIsolate: Type.Optional(Type.Boolean()),
  withheld: Type.Record(Type.String(), Type.String(), { description: 'what earlier restores left to which cluster' }),
});
export type Probed = Static<typeof Probed>;

export function guardRoutes(app: Routes, ctx: ApiContext): void {
  app.post(
    '/import/probe',
    route('admin', "Check whether an export's cluster or a holder of its floating addresses answers", Probed, {
      body: fields({ clusterId: Str(128), members: Members, addresses: Type.Array(Ipv4, { maxItems: MAX_PROBED }) }),
    }),
    async ({ body: { clusterId, members, addresses } }) => {
      expectOk(await ctx.driver.readCurrent(), 'restore');
      const state = ctx.driver.peer.state();
      const inUse = [...state.tasks.values()]
        .flatMap(({ spec }) => [...claimsOf(spec), isolationId(spec)])
        .filter((id) => !isWithheld(state, id));
      const others = members.filter(({ nodeId }) => !state.peers.has(nodeId));
      const free = addresses.filter((address) => !inUse.includes(address));
      const isOwn = clusterId === ctx.clusterId;
      const answers = isOwn ? [] : await whoAnswers(others, free);
      const canIsolate = clusterSupports(state, ISOLATION_VERSION);
      return { isOwn, answers, inUse, canIsolate, withheld: Object.fromEntries(withheld.all(state)) };
    },
  );
  app.post(
    '/import/withheld',
    route('admin', 'Leave addresses, names and stacks to another cluster, or take them over', Type.Object({}), {
      body: WithheldChange,
    }),
    async ({ body }) => {
      await commitAndApply(ctx, 'restore', changeWithheld.create(metaOf(ctx), body));
      // Their containers were created without ports and privileges.
      for (const { id: taskId, spec, desired } of [...ctx.driver.peer.state().tasks.values()].filter(
        (one) => !hasEnded(one),
      ))
        if (desired === 'running' && !spec.oneOff && body.remove.includes(isolationId(spec)))
          await proposeOrThrow(ctx, `restart ${spec.name}`, {
            type: 'task.desire',
            taskId,
            desired,
            restart: true,
            keepFiles: true,
          });
      return {};
    },
  );
}
