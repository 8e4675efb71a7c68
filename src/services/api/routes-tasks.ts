import { isDeepStrictEqual } from 'node:util';
import { Type } from 'typebox';
import { lostWithSpecs } from '#core/backup/history-loss.ts';
import { whyNeverPlaced } from '#core/master/place-on-cluster.ts';
import { blockedHere } from '#core/master/slots.ts';
import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { CONTAINER_NAME_VERSION } from '#model/container-name.ts';
import { TaskOrgError } from '#model/errors.ts';
import { whySharedTaskStays } from '#model/shared-volumes.ts';
import { type NodeId, type TaskId, taskId, wallMs } from '#model/ids.ts';
import { withoutPins } from '#model/image-pin.ts';
import type { Submission, TaskRecord } from '#model/records.ts';
import { withoutExplicitSignal } from '#model/stop-signal.ts';
import { submissionId } from '#model/submission-id.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { memoryWarnings } from '#model/task-document-warnings.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, expectOk, proposeOrThrow, untilApplied } from './context.ts';
import type { ClusterView } from '#core/master/cluster-view.ts';
import { meetsAnyMachine } from '#core/master/place-on-cluster.ts';
import { whyFoldersStay } from '#core/state/groups.ts';
import { withDefaultExclusivity } from './default-exclusive.ts';
import { withDefaultReplication } from './default-replication.ts';
import { withDefaultRetention } from './default-retention.ts';
import { removeWithData } from './move-to-trash.ts';
import { fields, flag, route, type Routes, TaskDocumentBody, TaskParam } from './openapi.ts';
import { ChangeView, SubmitView, TaskDetail, TaskList, type TaskView, VerdictView, WhyView } from './schemas.ts';
import { RemovalView } from './schemas-trash.ts';
import { checkFinalBackups, expectStopped, whyMayStillRun, stopInOrder, untilGone } from './stop-task.ts';
import { explainNoMajority } from './views-relays.ts';
import { describeRecovery } from './outage-text.ts';
import { isThere } from './task-data.ts';
import { findTask, type Look, listing, look, viewDecisions, viewTask, viewWaiting } from './views.ts';
import { hiddenVolumeWarnings, reusedVolumeWarnings } from './volume-warnings.ts';
import { withDefaultSocketView } from './default-socket-view.ts';
import { socketWarnings } from '#model/task-socket-view.ts';
import { describeFault } from '#model/machine-faults.ts';
import { activeFault, delayFaults } from './fault-view.ts';
import { findTaskOrContainer } from './find-task.ts';
import { withDefaultLoopbackPorts } from './default-loopback-ports.ts';
import { withDefaultPortAddress } from './default-port-address.ts';

/** How long `why` looks for the last output. */
const QUOTE_TIMEOUT_MS = 5000;

/** A submission nobody could settle is given up after this (protocol default). */
export const SUBMISSION_EXPIRY_MS = 24 * 3_600_000;

/**
 * `id`: the client's own. A task that got it before the upgrade is the same task, although it lacks the newer defaults.
 * `before`: the spec that it replaces, by default that of the task with its name.
 */
export function parseTask(ctx: ApiContext, document: unknown, id?: string, before?: TaskSpec): TaskSpec {
  const parsed = parseTaskDocument(document);
  if (!parsed.ok)
    throw new TaskOrgError('invalid_input', 'the task document is not as expected', {
      details: parsed.issues,
      hint: 'nothing was changed; fix the fields and submit again',
    });
  const state = ctx.driver.peer.state();
  const current = before ?? taskNamed(state, parsed.spec.name)?.spec;
  const { containerName: _, ...unnamed } = parsed.spec;
  const given = clusterSupports(state, CONTAINER_NAME_VERSION) ? parsed.spec : unnamed;
  const addressed = withDefaultPortAddress(state, given, before, ctx.enginePortAddress);
  // An edit of a stored document gets no new default.
  const withPorts = before ? addressed : withDefaultLoopbackPorts(state, addressed, document, current);
  const withSocket = withDefaultSocketView(ctx.driver.peer, withPorts, current);
  const view = ctx.driver.clusterView();
  const withData = withDefaultReplication(view, withSocket, document, current);
  const spec = withDefaultExclusivity(view, withData, document, current);
  if (current !== undefined) expectMachineFor(view, spec, current);
  const admitted = ctx.admit(spec);
  const earlier = id === undefined ? undefined : state.tasks.get(taskId(id));
  const asBefore = [withoutExplicitSignal(spec), withoutExplicitSignal(withData)];
  const unchanged = earlier && asBefore.find((one) => sameValue(withoutPins(earlier.spec), one));
  if (unchanged !== undefined) return unchanged;
  return withDefaultRetention(admitted, document);
}

/** A running replica stays where it is while no machine meets its new constraints, so the update would seem to succeed. */
function expectMachineFor(view: ClusterView, spec: TaskSpec, current: TaskSpec): void {
  if (sameValue(spec.constraints, current.constraints) || spec.mode === 'global' || meetsAnyMachine(view, spec)) return;
  throw new TaskOrgError(
    'refused',
    `no live machine meets the constraints of ${spec.name}: ${spec.constraints.join(', ')}`,
    {
      hint: 'nothing was changed; task-org node ls lists the machines',
    },
  );
}

async function removeWithoutData(ctx: ApiContext, task: TaskRecord, isChecked: boolean): Promise<RemovalView> {
  const warnings = task.spec.backup === undefined ? [] : await stopInOrder(ctx, task, isChecked);
  const change = await proposeOrThrow(ctx, `rm ${task.spec.name}`, { type: 'task.remove', taskId: task.id });
  return { ...change, ...(warnings.length > 0 && { warnings }) };
}

function makeSubmission(ctx: ApiContext, spec: TaskSpec, id: string | undefined): Submission {
  const nonce = Buffer.from(ctx.random.bytes(16)).toString('base64url');
  const expiresAt = wallMs(ctx.clock.wall() + SUBMISSION_EXPIRY_MS);
  return {
    id: id === undefined ? submissionId(spec, nonce, expiresAt) : taskId(id),
    spec,
    nonce,
    expiresAt,
    from: ctx.self,
  };
}

/** As it would come back from the records. */
const stored = (spec: TaskSpec): unknown => JSON.parse(JSON.stringify(spec));

/** Whether the master may be looking for a machine for it: also while it runs, and is to move. */
const waits = (ctx: ApiContext, task: TaskRecord): boolean =>
  task.desired === 'running' &&
  task.slots.some(
    ({ state }) =>
      state.kind === 'pending' ||
      state.kind === 'closed' ||
      'move' in state ||
      (state.kind === 'assigned' && !isThere(ctx.driver.peer)(state.node)) ||
      (state.kind === 'assigned' && ctx.driver.peer.state().peers.get(state.node)?.availability === 'drain'),
  );

export function taskRoutes(app: Routes, ctx: ApiContext): void {
  const { peer } = ctx.driver;
  const ended = (t: TaskView): boolean => t.desired !== 'running' || t.state === 'finished';
  /** Whether it is assigned to a machine that cannot run it. */
  const isStuck = (task: TaskRecord): boolean =>
    task.slots.some((slot) => {
      if (slot.state.kind !== 'assigned') return false;
      if (activeFault(peer, slot.state.node, task.spec)) return true;
      const facts = peer.facts().get(slot.state.node);
      return facts?.runtimes.includes(task.spec.runtime) === false || blockedHere(facts, task, slot) !== undefined;
    });
  /** One task, with every machine's reason when it waits. */
  const lookAtOne = async (task: TaskRecord): Promise<Look> => {
    const answers = await Promise.all([
      waits(ctx, task) || isStuck(task) ? ctx.waiting(task.id) : new Map(),
      (task.spec.backup ?? task.spec.binds) === undefined ? new Map() : ctx.data.looks(),
      ctx.views.ask(task),
    ]);
    return { ...look(peer, ...answers), taskFields: ctx.views.taskFields() };
  };

  app.get(
    '/tasks',
    route('viewer', 'Tasks', TaskList, {
      querystring: fields({
        all: flag('include stopped and finished tasks'),
      }),
    }),
    async (request) => {
      const waiting = [...peer.state().tasks.values()].some((task) => waits(ctx, task)) ? ctx.waiting(null) : new Map();
      const answers = await Promise.all([waiting, ctx.data.looks(), ctx.views.ask()]);
      const l = { ...look(peer, ...answers), taskFields: ctx.views.taskFields() };
      const items = [...peer.state().tasks.values()].map((t) => viewTask(l, t));
      const shown = request.query.all === false ? items.filter((t) => !ended(t)) : items;
      return { ...listing(ctx, shown), ...ctx.views.problemFields() };
    },
  );

  submitRoutes(app, ctx);

  // Any other parameter is ignored.
  const inspecting = {
    params: TaskParam,
    querystring: Type.Object({ containerName: flag("also by a container's name") }),
  };
  app.get('/tasks/:task', route('viewer', 'Inspect a task', TaskDetail, inspecting), async (request) => {
    const task = (request.query.containerName ? findTaskOrContainer : findTask)(peer, request.params.task);
    const l = await lookAtOne(task);
    return {
      ...viewTask(l, task),
      spec: task.spec,
      decisions: viewDecisions(peer, task),
      waiting: viewWaiting(l, task),
    };
  });

  app.put(
    '/tasks/:task',
    route('operator', 'Update a task; an unchanged document has no effect', ChangeView, {
      params: TaskParam,
      body: TaskDocumentBody,
    }),
    async (request) => {
      const task = findTask(peer, request.params.task);
      const spec = await ctx.images.resolve(parseTask(ctx, request.body, undefined, task.spec), task.spec);
      if (isDeepStrictEqual(stored(spec), stored(task.spec)))
        return { index: peer.state().applied, copies: 0, changed: false };
      await ctx.verify(spec);
      const endsHistory = lostWithSpecs(peer.state(), [spec], ctx.clock.wall());
      const warnings = [
        ...hiddenVolumeWarnings(task, spec),
        ...ctx.views.warnings(spec),
        ...socketWarnings(spec),
        ...endsHistory,
      ];
      const change = await proposeOrThrow(ctx, `task ${task.spec.name}`, {
        type: 'task.update',
        taskId: task.id,
        spec,
      });
      return { ...change, ...(warnings.length > 0 && { warnings }), ...(endsHistory.length > 0 && { endsHistory }) };
    },
  );

  const desire = (verb: string, summary: string, desired: 'running' | 'stopped', restart: boolean): void => {
    app.post(`/tasks/:task/${verb}`, route('operator', summary, ChangeView, { params: TaskParam }), async (request) => {
      const task = findTaskOrContainer(peer, request.params.task);
      const warnings = desired === 'running' ? await ctx.beforeCommand([task]) : [];
      const pins = restart ? (await ctx.images.resolve(task.spec, task.spec)).imagePins : undefined;
      const changed = await proposeOrThrow(ctx, `${verb} ${task.spec.name}`, {
        type: 'task.desire',
        taskId: task.id,
        desired,
        restart,
        ...(restart && { keepFiles: true }),
        ...(pins && { repin: { image: task.spec.image, pins } }),
      });
      if (warnings.length > 0) return { ...changed, warnings };
      if (desired === 'stopped') expectStopped(ctx, [task]);
      if (desired === 'running' || task.spec.backup === undefined) return changed;
      await Promise.all([untilApplied(ctx, changed.index), untilGone(ctx, task)]);
      return { ...changed, ...(await checkFinalBackups(ctx, [task])) };
    });
  };
  desire(
    'stop',
    'Stop a task; record and volumes stay. Of one with data, the last backup is waited for',
    'stopped',
    false,
  );
  desire('start', 'Run a stopped task again', 'running', false);
  desire('restart', 'Stop and start a task where it is', 'running', true);

  app.delete(
    '/tasks/:task',
    route('operator', 'Remove a task; its data stays, and the next task of that name finds it', RemovalView, {
      params: TaskParam,
      querystring: fields({
        force: flag('also a running one'),
        volumes: flag('its data too, which goes to the trash: backups, branches, and what machines have'),
      }),
    }),
    async (request) => {
      const task = findTask(peer, request.params.task);
      const stays = whySharedTaskStays(task, request.query.volumes === true) ?? whyFoldersStay(peer.state(), [task]);
      if (stays !== undefined) throw new TaskOrgError('refused', stays);
      const view = viewTask(look(peer, new Map()), task);
      const hasExited = view.slots.every(
        ({ state, exitCode }) => state === 'finished' || (state === 'failed' && exitCode !== null),
      );
      if (!ended(view) && !hasExited && request.query.force !== true) {
        throw new TaskOrgError(
          'refused',
          `task ${task.spec.name} is ${view.state === 'pending' ? 'pending' : ['failed', 'backoff'].includes(view.state) ? 'still being retried' : 'running'}`,
          {
            hint: `task-org stop ${task.spec.name} first, or task-org rm -f ${task.spec.name}`,
          },
        );
      }
      const removal =
        request.query.volumes === true
          ? await removeWithData(ctx, task)
          : await removeWithoutData(ctx, task, request.query.force !== true);
      const mayRun = whyMayStillRun(ctx, [task]);
      if (mayRun === undefined) return removal;
      return { ...removal, warnings: [...(removal.warnings ?? []), mayRun], isIncomplete: true };
    },
  );

  app.get(
    '/tasks/:task/why',
    route('viewer', 'The recorded decisions, and why it waits or is slow', WhyView, { params: TaskParam }),
    async (request) => {
      const task = findTask(peer, request.params.task);
      const [l, measured, lastOutput] = await Promise.all([
        lookAtOne(task),
        ctx.views.measureWhy(task),
        ctx.logs.lastOutput({ taskId: task.id }, AbortSignal.timeout(QUOTE_TIMEOUT_MS)),
      ]);
      const view = viewTask(l, task);
      const cause = (isStuck(task) ? viewWaiting(l, task)?.reason : undefined) ?? view.error;
      const faults = new Set(
        view.slots.flatMap(({ node, nodeId, fault }) =>
          [...(fault ? [fault] : []), ...(nodeId === null ? [] : delayFaults(peer, nodeId as NodeId))].map(
            (one) => `${node}: ${describeFault(one)}`,
          ),
        ),
      );
      const failoverWaits = view.slots.flatMap(({ failoverWait }) => failoverWait ?? []);
      const recovery = describeRecovery(view);
      const noMajority = explainNoMajority(peer, task.spec, ctx.views.problemFields().tieBreaker);
      return {
        id: task.id,
        name: task.spec.name,
        now: cause ? `${view.state}: ${cause}` : recovery ? `recovering: ${recovery}` : view.state,
        rejections: (viewWaiting(l, task)?.rejections ?? []).map((r) => r.reason),
        ...(failoverWaits.length > 0 && { failoverWaits }),
        ...(noMajority !== undefined && { noMajority }),
        ...(faults.size > 0 && { faults: [...faults] }),
        ...(view.data?.error && { backup: view.data.error }),
        ...(view.hostPathBackups && { hostPathBackups: view.hostPathBackups }),
        ...l.views.whyFields(task, l.waiting.get(task.id)?.rejections ?? []),
        ...measured,
        decisions: viewDecisions(peer, task),
        ...(lastOutput && { lastOutput }),
      };
    },
  );

  app.get(
    '/submissions/:id',
    route('viewer', 'Status of a submission', VerdictView, { params: Type.Object({ id: Type.String() }) }),
    (request) => {
      const id = request.params.id as TaskId;
      const verdict = peer.state().verdicts.get(id);
      if (verdict) return { id, verdict: verdict.verdict, reason: verdict.reason, cause: verdict.cause };
      if (peer.state().tasks.has(id)) return { id, verdict: 'accepted', reason: '' };
      return { id, verdict: peer.pending().has(id) ? 'pending' : 'unknown', reason: '' };
    },
  );
}

const SubmitQuery = fields({
  id: Type.Optional(
    Type.String({ pattern: '^[A-Za-z0-9_.-]{1,64}$', description: 'own id; the same id twice is one task' }),
  ),
});

function submitRoutes(app: Routes, ctx: ApiContext): void {
  app.post(
    '/tasks',
    route('operator', "Submit a task and wait for the master's verdict", SubmitView, {
      body: TaskDocumentBody,
      querystring: SubmitQuery,
    }),
    async (request) => {
      const { id } = request.query;
      const submission = makeSubmission(ctx, await ctx.images.resolve(parseTask(ctx, request.body, id)), id);
      await ctx.verify(submission.spec);
      const { peer } = ctx.driver;
      const endsHistory = lostWithSpecs(peer.state(), [submission.spec], ctx.clock.wall());
      const { index } = expectOk(await ctx.driver.submit(submission), `task ${submission.spec.name}`);
      const ofReplication = [
        ...ctx.views.warnings(submission.spec),
        ...(await ctx.views.creationWarnings([submission.spec])),
      ];
      const warnings = [
        ...reusedVolumeWarnings(peer.state().tasks.values(), submission.spec),
        ...ofReplication,
        ...endsHistory,
        ...socketWarnings(submission.spec),
        ...memoryWarnings(submission.spec).map(({ path, message }) => `${path}: ${message}`),
      ].concat(whyNeverPlaced(ctx.driver.clusterView(), submission.spec) ?? []);
      return {
        id: submission.id,
        name: submission.spec.name,
        status: 'accepted',
        index,
        ...(warnings.length > 0 ? { warnings, replicationWarnings: ofReplication } : {}),
        ...(endsHistory.length > 0 && { endsHistory }),
      };
    },
  );
  app.post(
    '/publish',
    route(
      'operator',
      'Publish a task on the gossip topic without waiting; GET /v1/submissions/{id} has the verdict',
      SubmitView,
      {
        body: TaskDocumentBody,
        querystring: SubmitQuery,
      },
    ),
    async (request) => {
      const { id } = request.query;
      const submission = makeSubmission(ctx, parseTask(ctx, request.body, id), id);
      await ctx.verify(submission.spec);
      // Kept durably here, spread on the topic; the verdict comes with the log, whenever there is a master.
      void ctx.driver.submit(submission);
      return { id: submission.id, name: submission.spec.name, status: 'published', index: 0 };
    },
  );
}
