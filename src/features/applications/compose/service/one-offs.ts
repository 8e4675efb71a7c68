import { pinnedMachines } from '#core/state/host-pins.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { ownSpec } from '#core/state/volume-holds.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { writtenHostPaths } from '#model/host-access.ts';
import { type TaskId, taskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { isReproducible } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { look, viewTask } from '#services/api/views.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { checkAllowed } from '#features/applications/secrets/service.ts';
import { findVolumeSource } from '../core/one-off-volumes.ts';
import { createOneOff, oneOffRefusal } from '../core/one-offs.ts';
import { usersOf } from '../core/volume-holds.ts';
import { stackTasks } from '../model.ts';
import type { RunRequest, RunStatus, RunView } from '../run-schemas.ts';
import { withServiceImage } from './service-images.ts';
import { planRegrouping } from './regroup.ts';
import { planMachineTies } from './machine-ties.ts';
import { resolveSpecs, storeValues } from './specs.ts';
import { endCauseOf } from '#model/released/causes.ts';
import type { Bind } from '#model/task-container.ts';

/** A replica that was restarted less long ago may be about to crash again. */
const STEADY_MS = 10_000;

function replicaOf({ driver: { peer } }: ApiContext, { id, slots }: TaskRecord): ReplicaFact | undefined {
  const state = slots[0]?.state;
  const facts = state?.kind === 'assigned' ? peer.facts().get(state.node) : undefined;
  return facts?.copies.find((c) => c.taskId === id);
}

function keepsCrashing(api: ApiContext, task: TaskRecord): boolean {
  const { state, restarts = 0, startedAt } = replicaOf(api, task) ?? {};
  if (state === 'running') return restarts > 1 && api.clock.wall() - (startedAt ?? 0) < STEADY_MS;
  return state === 'backoff' || restarts > 0;
}

export async function runOneOff(
  api: ApiContext,
  volumes: VolumeTransfers,
  stack: string,
  request: RunRequest,
): Promise<RunView> {
  const { peer } = api.driver;
  const id = taskId(request.id);
  if (!(await api.driver.readCurrent()).ok)
    throw new TaskOrgError('no_master', `stack ${stack}: no master answers`, { retryable: true });
  if (peer.state().tasks.has(id) || peer.state().verdicts.has(id))
    return { hasImage: true, usesHolder: false, warnings: [], ...holdOf(api, id) };
  // The client reports the edits that are withheld.
  await api.beforeCommand(stackTasks(peer.state(), stack));
  // A command with volumes runs where those are.
  const tasks =
    request.holder === undefined
      ? (await planMachineTies(api, stack, { tasks: [request.task] })).tasks
      : [request.task, request.holder];
  const documents = { ...request, tasks };
  const [given, proposed] = await resolveSpecs(api, stack, documents);
  if (given?.service === undefined || given.stack !== stack || (proposed && proposed.stack !== stack))
    throw new TaskOrgError('invalid_input', `task: expected a service of stack ${stack}`);
  const state = peer.state();
  const { group, holder, usesProposed, warnings } = findVolumeSource(state, given, proposed, (task) =>
    keepsCrashing(api, task),
  );
  // The holder would start with empty volumes, while the data is kept under another task's name.
  const change = { stack, specs: holder ? [holder] : [], remove: [] };
  const [move] = (holder && (await planRegrouping(api, volumes, change, [request.holder]))?.moves) ?? [];
  if (move !== undefined)
    throw new TaskOrgError('refused', `the data of ${given.service} has yet to move from ${move.from} to ${move.to}`, {
      hint: `task-org compose up --no-start ${given.service} moves it`,
    });
  const spec = await oneOffSpec(api, given, given.service, group, request.attached === true);
  checkAllowed(api, [spec]);
  const body = { id, spec, ...(holder && { holder: withImageOf(holder, spec) }) };
  const refusal = oneOffRefusal(peer.state(), body);
  if (refusal !== undefined)
    throw new TaskOrgError(refusal.code === 'name_in_use' ? refusal.code : 'refused', refusal.reason);
  if (!request.dryRun) {
    await storeValues(api, stack, documents, false);
    await commitAndApply(api, spec.name, createOneOff.create(metaOf(api), body));
  }
  const hasImage = spec.imagePins !== undefined;
  return { hasImage, usesHolder: usesProposed, warnings: [...warnings], ...holdOf(api, id) };
}

/** A holder's image is fetched like any other, and that of a service that was never deployed may not have been built yet. */
const withImageOf = (holder: TaskSpec, { image, imagePins }: TaskSpec): TaskSpec =>
  holder.runtime === 'docker' && holder.imagePins === undefined
    ? { ...holder, image, ...(imagePins && { imagePins }) }
    : holder;

function holdOf({ driver }: ApiContext, id: TaskId): { hold?: string } {
  const state = driver.peer.state();
  const owner = taskNamed(state, state.tasks.get(id)?.spec.group ?? '');
  return owner?.spec.volumesOnly ? { hold: owner.spec.name } : {};
}

async function oneOffSpec(
  api: ApiContext,
  given: TaskSpec,
  service: string,
  group: string | undefined,
  attached: boolean,
): Promise<TaskSpec> {
  const state = api.driver.peer.state();
  const { service: _, group: _group, backup: _backup, replication: _replication, imagePins: _pins, ...own } = given;
  const { domains: _domains, ...rest } = own;
  const deployed = stackTasks(state, given.stack ?? '')
    .map((task) => ownSpec(state, task))
    .find((one) => one.service === service);
  const [pin] = deployed ? pinnedMachines(state, deployed) : [];
  const withShare = (bind: Bind): Bind => {
    const { shared, mountedFrom } = deployed?.binds?.find(({ source }) => source === bind.source) ?? {};
    return { ...bind, ...(shared && { shared }), ...(mountedFrom && { mountedFrom }) };
  };
  const spec: TaskSpec = {
    ...rest,
    ...(given.binds && { binds: given.binds.map(withShare) }),
    oneOff: { service, ...(attached && { attached }) },
    ...(group !== undefined && { group }),
    volumes: given.volumes.map((volume) => {
      const { seed: _seed, ...shared } = volume;
      return isReproducible(volume) ? volume : shared;
    }),
    constraints: [...given.constraints.slice(0, 31), ...(pin && group === undefined ? [`node.id==${pin}`] : [])],
    replicas: 1,
    restart: { ...given.restart, policy: 'no' },
    onPartition: 'stop',
    onNodeLoss: writtenHostPaths(given).length > 0 ? given.onNodeLoss : 'reschedule',
  };
  // The version that `up` would give the service.
  return await withServiceImage(api, spec, deployed?.imagePins && deployed);
}

/** Also knows how a task with `autoRemove` ended. */
export async function runStatus(api: ApiContext, id: TaskId, hold: string | undefined): Promise<RunStatus> {
  const { peer } = api.driver;
  const holder = taskNamed(peer.state(), hold ?? '');
  const isHeld = holder?.spec.volumesOnly === true && usersOf(peer.state(), holder).length === 0;
  const ended = (exitCode: number | null, message: string): RunStatus => ({
    state: 'ended',
    ...(exitCode !== null && { exitCode }),
    message,
    isStuck: false,
    isHeld,
  });
  const task = peer.state().tasks.get(id);
  if (task === undefined) {
    const verdict = peer.state().verdicts.get(id);
    if (verdict === undefined) throw new TaskOrgError('not_found', `no one-off task ${id}`);
    const end = endCauseOf(verdict);
    return ended(
      end?.kind === 'finished' ? 0 : end?.kind === 'failed' ? end.exitCode : null,
      verdict.reason || 'removed',
    );
  }
  const state = task.slots[0]?.state;
  if (state?.kind === 'finished' || state?.kind === 'failed') return ended(state.exitCode, state.error);
  if (task.desired === 'stopped') return ended(null, 'stopped');
  const owner = taskNamed(peer.state(), task.spec.group ?? '');
  const cause = owner !== undefined && replicaOf(api, owner)?.state !== 'running' ? owner : task;
  const waiting = cause.slots[0]?.state.kind === 'assigned' ? new Map() : await api.waiting(cause.id);
  const [view] = viewTask(look(peer, waiting), cause).slots;
  const own = replicaOf(api, task)?.state;
  return {
    state: own === 'running' || own === 'stopping' ? 'started' : 'waiting',
    message: view?.error && cause !== task ? `${cause.spec.name}: ${view.error}` : (view?.error ?? ''),
    ...(view?.cause && { cause: view.cause }),
    isStuck: ['pending', 'backoff', 'failed', 'lost'].includes(view?.state ?? ''),
    isHeld,
  };
}
