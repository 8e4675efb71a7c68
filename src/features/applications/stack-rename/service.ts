import { RENAME_VERSION, renamedStacks } from '#core/state/renamed-stacks.ts';
import { trashContents } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { hasEnded, isActive } from '#model/records.ts';
import { expectOk, expectVersion } from '#services/api/context.ts';
import { route } from '#services/api/openapi.ts';
import { replaceData } from '#services/api/replace-data.ts';
import { isThere } from '#services/api/task-data.ts';
import type { FeatureService } from '#services/feature-service.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { StackParams } from '#features/applications/compose/schemas.ts';
import { stopWavesKeepingEnded, unprotectedVolumes } from '#features/applications/compose/service.ts';
import { targets } from '#features/data/offsite/model.ts';
import { renamedTasksRefusal } from './core/commands.ts';
import { existsAsStack, setsOfStack, whyNotRenamed } from './core/obstacles.ts';
import { RenameRequest, RenameView } from './model.ts';
import type { NewNames } from './service/names.ts';
import { fetchIndexes, newNamesOf, type RenameContext, renameCommands, renamedSpec } from './service/prepare.ts';

/** Other stacks, and containers of plain Docker, join a network by its name. */
function whyNetworkStays(state: ClusterState, { from, resource }: NewNames): string | undefined {
  const attachments = [...state.tasks.values()].flatMap(({ spec }) =>
    (spec.networks ?? []).map((network) => ({ spec, ...network })),
  );
  const own = attachments.filter(({ spec, name }) => spec.stack === from && resource(name) !== name);
  const shared = attachments.find(
    ({ spec, name, dockerOn }) =>
      own.some((one) => one.name === name) && (spec.stack !== from || dockerOn !== undefined),
  );
  if (shared === undefined) return undefined;
  return `its network ${shared.name} is used outside the stack; first give that network name: ${shared.name} in the Compose file`;
}

function whyNotNow(ctx: RenameContext, names: NewNames): string | undefined {
  const { peer } = ctx.driver;
  const state = peer.state();
  // It holds backups that need their new names, and may have writes that it could not deliver under the former ones.
  const absent = [...state.peers.values()].find(({ nodeId, witness }) => !witness && !isThere(peer)(nodeId));
  if (absent !== undefined) return `${absent.name} does not answer; try again once it is back, or removed`;
  const [unprotected] = unprotectedVolumes(ctx, names.from);
  if (unprotected !== undefined) return `its volume ${unprotected.volume} has no backups; deploy it with backups first`;
  const specs = stackTasks(state, names.from).map(({ spec }) => renamedSpec(ctx, names, spec));
  return whyNetworkStays(state, names) ?? renamedTasksRefusal(state, names.from, specs)?.reason;
}

function whatStays(state: ClusterState, from: string): string[] {
  const inTrash = trashContents(state).some(({ name }) => name === from || name.startsWith(`${from}-`));
  return [
    ...(targets.all(state).size > 0
      ? [`earlier off-site snapshots keep the former name: task-org restore --stack ${from} --offsite lists them`]
      : []),
    ...(inTrash ? ['what is in the trash keeps the former name: task-org restore --trash lists it'] : []),
  ];
}

async function rename(ctx: RenameContext, from: string, { to, dryRun }: RenameRequest): Promise<RenameView> {
  const { state } = ctx.driver.peer;
  const what = `rename of stack ${from}`;
  const running = (): string[] =>
    stackTasks(state(), to).flatMap((task) => (task.desired === 'running' && !hasEnded(task) ? task.spec.name : []));
  expectOk(await ctx.driver.readCurrent(), what);
  expectVersion(ctx, RENAME_VERSION, 'renaming a stack');
  // A client repeats the request if the first answer was lost.
  if (renamedStacks.get(state(), from)?.to === to) return { tasks: running(), warnings: [] };
  if (!existsAsStack(state(), from))
    throw new TaskOrgError('not_found', `there is no stack ${from}`, { hint: 'task-org compose ls lists the stacks' });
  const names = await newNamesOf(ctx, from, to);
  const obstacle = whyNotRenamed(state(), from, to) ?? whyNotNow(ctx, names);
  if (obstacle !== undefined) throw new TaskOrgError('refused', `stack ${from} was not renamed: ${obstacle}`);
  const tasks = stackTasks(state(), from);
  const warnings = whatStays(state(), from);
  if (dryRun) return { tasks: tasks.filter(isActive).map(({ spec }) => names.task(spec.name)), warnings };
  const signal = AbortSignal.timeout(LIMITS.dataWorkMs);
  const ofSlots = tasks.flatMap(({ spec, slots }) =>
    spec.backup ? slots.map(({ slot }) => dataSetOf(spec.name, slot)) : [],
  );
  await replaceData(ctx, {
    what,
    kind: 'rollout',
    ahead: async () => void (await fetchIndexes(ctx, from, signal)),
    stop: stopWavesKeepingEnded(tasks),
    sets: [...new Set([...ofSlots, ...setsOfStack(state(), from).map(({ id }) => id)])],
    readsData: true,
    stage: (id, unsaved) => {
      if (id === undefined || unsaved.length > 0)
        throw new TaskOrgError('refused', `stack ${from} was not renamed: ${unsaved[0]}`);
      return renameCommands(ctx, names, id, signal);
    },
  });
  return { tasks: running(), warnings };
}

export const createStackRenameService = (deps: Pick<RenameContext, 'blobs' | 'partsIn'>): FeatureService => ({
  routes: (app, api) =>
    void app.post(
      '/stacks/:name/rename',
      route('operator', 'Give a stack another name, with its data and history; its services restart', RenameView, {
        params: StackParams,
        body: RenameRequest,
      }),
      ({ params, body }) => rename({ ...api, ...deps }, params.name, body),
    ),
});
