import { whyNotRunnable } from '#core/state/adoptions.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { dataSetsOfSpecs, presentSpecs, STACK_EVENTS_VERSION } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, expectOk, metaOf } from '#services/api/context.ts';
import { expectNoTestStack } from '#services/api/expect-no-test-stack.ts';
import { expectStoppable, replaceData } from '#services/api/replace-data.ts';
import type { ReplacedData } from '#services/api/schemas-data.ts';
import { type DeployBody, deploymentCommands, revisionsOf } from '#features/applications/compose/core.ts';
import { stacks, stackTasks } from '#features/applications/compose/model.ts';
import {
  expectRestorable,
  type FilesContext,
  stopWavesKeepingEnded,
  storeValues,
} from '#features/applications/compose/service.ts';
import { hasSecret } from '#features/applications/secrets/model.ts';
import { checkAllowed } from '#features/applications/secrets/service.ts';
import { stackVersion } from '#features/applications/stack-updates/core.ts';
import { chooseBackups } from '#features/data/backup/core.ts';
import { restoreTrashEntry } from '#features/data/trash/service.ts';
import { choosePoint, type FoundPoint, historyOf } from '../core/choose.ts';
import { goBack } from '../core/go-back.ts';
import { isSameData, lookUp } from '../core/points.ts';
import type { GoBackRequest, GoBackResult } from '../schemas.ts';
import { lackingIn, type PartsIn, type StackAtPoint, stackAt } from './definition.ts';
import { dataLeftOut, isStoppedByOwner, planRedeployment, type Redeployment, startOrders } from './plan.ts';
import { describeChoice, describeMixedData, describePlan, viewPoint } from './text.ts';

// Takes a stack's files, images and data back to a point of its history. It goes on if the client disconnects.

export interface GoBackContext extends Pick<FilesContext, 'api' | 'author'> {
  readonly partsIn: PartsIn;
  /** Resolves once a machine has the image of each spec. */
  readonly obtainImages: (specs: readonly TaskSpec[]) => Promise<void>;
}

const refusal = (stack: string, why: string, hint: string): TaskOrgError =>
  new TaskOrgError('refused', `stack ${stack} was not changed: ${why}`, { hint });

/** A stack that a chain or a strategy deploys has no revisions, and only its data goes back. */
async function stackToRestore(ctx: GoBackContext, stack: string, point: FoundPoint): Promise<StackAtPoint> {
  const { state, data, version } = point;
  const specs = presentSpecs(state, stack);
  const revisions = revisionsOf(state, stack);
  const isKnown = version.specs !== undefined || revisions.some(({ files }) => files || specs.length > 0);
  if (isKnown && whyNotRunnable(state, stack) === undefined) return await stackAt(ctx.api, stack, point, ctx.partsIn);
  return { specs, data, revision: undefined, notes: [], lacking: await lackingIn(specs, data, ctx.partsIn) };
}

/** Throws unless everything that the specs name exists, or can be stored again. */
async function expectDeployable(
  api: ApiContext,
  state: ClusterState,
  stack: string,
  then: StackAtPoint,
): Promise<void> {
  const hint = 'choose a later point, or add --data-only';
  const seeds = then.specs.flatMap(({ volumes }) => volumes);
  const lost = seeds.find(({ seed }) => seed !== undefined && !state.dataSets.has(dataSetOf(seed, 0)));
  if (lost !== undefined) throw refusal(stack, `the project's files at ${lost.path} of that time are not kept`, hint);
  const storable = [...(await storeValues(api, stack, { tasks: [], values: [...(then.values ?? [])] }, true)).values()];
  const gone = then.specs
    .flatMap(referencesOf)
    .find(({ kind, source }) => !hasSecret(state, kind, source) && !storable.includes(source));
  if (gone !== undefined)
    throw refusal(
      stack,
      `it had the ${gone.kind} ${gone.source} then, which has been removed`,
      `create it again with task-org ${gone.kind} create ${gone.source} FILE`,
    );
}

function commandsOf(ctx: GoBackContext, stack: string, point: FoundPoint, then: StackAtPoint, plan?: Redeployment) {
  const { api, author } = ctx;
  const { state } = api.driver.peer;
  const basis = stackVersion(state(), stack);
  const wasStopped = isStoppedByOwner(state(), stack);
  const choices = then.data.map(({ set, backup }) => ({ set, root: backup.root }));
  return (id = '', unsaved: readonly string[] = []): Command[] => {
    const body = {
      stack,
      basis,
      note: formatTime(point.at),
      choices,
      ...(unsaved.length > 0 && { lacksWrites: true as const }),
    };
    const meta = metaOf(api);
    const hasHistory = clusterSupports(state(), STACK_EVENTS_VERSION) && revisionsOf(state(), stack).length > 0;
    if (plan === undefined) return [hasHistory ? goBack.create(meta, body) : chooseBackups.create(meta, { choices })];
    const deployment = {
      ...startOrders(state(), stack, plan, wasStopped),
      name: stack,
      id,
      specs: plan.specs,
      remove: plan.remove,
      source: stacks.get(state(), stack)?.source ?? 'API',
      revision: { ...author, ...(plan.files && { files: plan.files }) },
    };
    return deploymentCommands(meta, deployment, (last: DeployBody) =>
      goBack.create(meta, { ...body, deployment: last }),
    );
  };
}

async function carryOut(
  ctx: GoBackContext,
  stack: string,
  point: FoundPoint,
  then: StackAtPoint,
  plan: Redeployment | undefined,
): Promise<ReplacedData> {
  const { api } = ctx;
  const state = api.driver.peer.state();
  const targets = then.data.map(({ set, backup }) => ({ set, root: backup.root }));
  // The last writes of the services that are removed belong to the undo point too.
  const present = dataSetsOfSpecs(presentSpecs(state, stack)).filter((set) => ownerOf(state, set));
  return await replaceData(api, {
    what: `restore of stack ${stack}`,
    kind: 'restore',
    stop: stopWavesKeepingEnded(stackTasks(state, stack)),
    sets: [...new Set([...present, ...targets.map(({ set }) => set)])],
    targets,
    readsData: false,
    stack: { isOneInstant: !point.isMixed },
    ahead: async () => {
      if (plan === undefined) return;
      await ctx.obtainImages(
        plan.steps.flatMap(({ action, changed, spec }) =>
          action === 'create' || changed.includes('image') ? spec : [],
        ),
      );
      await storeValues(api, stack, { tasks: [], values: [...(then.values ?? [])] }, false);
    },
    stage: commandsOf(ctx, stack, point, then, plan),
  });
}

const lastEventIn = (points: readonly FoundPoint[]): FoundPoint | undefined =>
  points.findLast(({ isEvent }) => isEvent);

/** Brings the entry back, which starts the stack as it was deleted. Returns the point of whatever had its name. */
async function leaveTrash(api: ApiContext, stack: string, id: string): Promise<{ undo?: string; warnings: string[] }> {
  const { trash, warnings = [] } = await restoreTrashEntry(api, id, false);
  const replaced = historyOf(api.driver.peer.state(), stack).filter((one) => trash && one.trash?.id === trash.id);
  const undo = lastEventIn(replaced)?.id;
  return { ...(undo && { undo }), warnings };
}

/** Throws not_found or refused, and then has changed nothing. */
export async function goBackTo(ctx: GoBackContext, stack: string, request: GoBackRequest): Promise<GoBackResult> {
  const { api } = ctx;
  const { dryRun, ...choice } = request;
  expectOk(await api.driver.readCurrent(), `stack ${stack}`);
  const present = api.driver.peer.state();
  expectNoTestStack(present, stack);
  const point = choosePoint(present, stack, choice);
  const { state, trash } = point;
  const then = await stackToRestore(ctx, stack, point);
  if (then.lacking.length > 0)
    throw refusal(
      stack,
      `the volume ${then.lacking[0]} is in no backup of that time, and would be empty`,
      `task-org history ${stack} lists its points`,
    );
  const isDataOnly = then.specs.length === 0 || whyNotRunnable(state, stack) !== undefined;
  const plan = isDataOnly ? undefined : planRedeployment(state, stack, then, api.clock.wall());
  if (plan !== undefined) await expectDeployable(api, state, stack, then);
  if (trash !== undefined) await restoreTrashEntry(api, trash.id, true);
  else {
    expectStoppable(stackTasks(state, stack));
    for (const { set, backup } of then.data) expectRestorable(api, stack, set, backup);
    if (plan !== undefined) checkAllowed(api, plan.specs);
  }
  const result = {
    point: viewPoint(point, then),
    changes: [
      describeChoice(stack, point, choice.atMs),
      ...describePlan(present, stack, point, then, plan, api.clock.wall()),
    ],
    warnings: [...describeMixedData(present, stack, point), ...then.notes, ...dataLeftOut(state, stack)],
    undo: null,
    items: [],
  };
  if (dryRun) return result;
  if (trash === undefined) {
    const before = lastEventIn(historyOf(state, stack).filter((one) => one.trash === undefined));
    const wasDown = presentSpecs(state, stack).length === 0;
    const { items, warnings = [] } = await carryOut(ctx, stack, point, then, plan);
    const after = lastEventIn(historyOf(api.driver.peer.state(), stack).filter((one) => one.trash === undefined));
    const hasUndo = wasDown ? after?.id !== point.id : after?.id !== before?.id;
    return { ...result, items, warnings: [...result.warnings, ...warnings], undo: (hasUndo && after?.id) || null };
  }
  const { undo, warnings } = await leaveTrash(api, stack, trash.id);
  const { event } = point.version;
  const isComplete = event?.index === Number(trash.id) && isSameData(point.data, lookUp(state, event.data));
  const rest = isComplete ? result : await goBackTo(ctx, stack, { point: point.id });
  return { ...rest, changes: result.changes, warnings: [...warnings, ...rest.warnings], undo: undo ?? rest.undo };
}
