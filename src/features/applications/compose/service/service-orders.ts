import { dataSetOf, newestBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import type { ApiContext } from '#services/api/context.ts';
import { checkFinalBackups, expectStopped, untilGone } from '#services/api/stop-task.ts';
import { look, viewSlot } from '#services/api/views.ts';
import { seedPrefix } from '#features/data/project-volumes/document.ts';
import { isHolder, isStopped, planStart, type StartOrder, stopWaves } from '../core/start-plan.ts';
import type { StackChange } from '../schemas.ts';
import type { Binds, KillRequest, RestartRequest, StopRequest } from './lifecycle-schemas.ts';
import { chooseServices, commitDesire, orderStop } from './lifecycle.ts';
import { type SendSignal, signalName } from './signals.ts';
import { expectNoConflict } from '#services/api/operations.ts';

// `compose stop`, `kill`, `start` and `restart`.

const namesOf = (tasks: readonly TaskRecord[]): string[] => tasks.map(({ spec }) => spec.name);

/** Resolves once they have stopped on every machine in reach, and throws if one does not. */
export async function stopInWaves(api: ApiContext, waves: (readonly TaskRecord[])[], timeout?: number): Promise<void> {
  for (const wave of waves)
    await Promise.all(wave.map((task) => orderStop(api, task, timeout).then(() => untilGone(api, task))));
}

export async function stopServices(api: ApiContext, name: string, request: StopRequest): Promise<StackChange> {
  const { chosen } = chooseServices(api, name, request.services);
  await stopInWaves(api, stopWaves(chosen), request.timeout);
  expectStopped(api, chosen);
  return { tasks: namesOf(chosen), ...(await checkFinalBackups(api, chosen)) };
}

export async function killServices(
  api: ApiContext,
  name: string,
  { services, signal = 'SIGKILL' }: KillRequest,
  sendSignal: SendSignal,
): Promise<StackChange> {
  const which = signalName(signal);
  const { all, chosen } = chooseServices(api, name, services);
  const now = look(api.driver.peer, new Map());
  const holders = chosen.filter((task) => isHolder(all, task));
  const candidates = chosen.filter((task) => !holders.includes(task));
  if (which === 'SIGKILL') {
    const facts = [...api.driver.peer.facts().values()].flatMap((one) => one.copies);
    const isStopping = ({ id }: TaskRecord): boolean =>
      facts.some(({ taskId, state }) => taskId === id && state === 'stopping');
    const killed = candidates.filter((task) => !isStopped(task) || isStopping(task));
    await stopInWaves(api, [killed], 0);
    await stopInWaves(api, [holders]);
    expectStopped(api, candidates);
    return { tasks: namesOf(killed), ...(await checkFinalBackups(api, [...killed, ...holders])) };
  }
  const targets = candidates.flatMap((task) =>
    task.slots
      .filter((slot) => viewSlot(now, task, slot).state === 'running')
      .map(({ slot }) => ({ task, ...api.remote.expectReplica(task, slot) })),
  );
  const signalled = [...new Set(targets.map(({ task }) => task))];
  const warnings = await api.beforeCommand(signalled);
  await Promise.all(targets.map(({ node, replicaId }) => sendSignal(node, replicaId, which)));
  return { tasks: namesOf(signalled), ...(warnings.length > 0 && { warnings }) };
}

export function bindsToStart(api: ApiContext, name: string, services: readonly string[], order: StartOrder): Binds {
  const { all, chosen } = chooseServices(api, name, services);
  return planStart(all, chosen, order).binds;
}

export async function startServices(
  api: ApiContext,
  name: string,
  verb: 'start' | 'restart',
  { services, timeout, noDeps, binds }: RestartRequest,
): Promise<StackChange> {
  const { all, chosen } = chooseServices(api, name, services);
  const starting = chosen.filter((task) => verb === 'restart' || isStopped(task));
  await expectNoConflict(api, `${verb} of stack ${name}`, { kind: 'restart', tasks: starting.map(({ id }) => id) });
  if (binds !== undefined) await expectUploaded(api, name, binds);
  const { steps, warnings } = planStart(all, chosen, { verb, noDeps, binds });
  // The client has reported the edits that are withheld.
  await api.beforeCommand(steps.map(({ task }) => task));
  for (const { task, restart, seeds } of steps)
    await commitDesire(api, `stack ${name}`, task, {
      desired: 'running',
      restart,
      ...(restart && { keepFiles: true }),
      ...(restart && timeout !== undefined && !isHolder(all, task) && { graceMs: timeout * 1000 }),
      ...(seeds.length > 0 && { seeds }),
    });
  return { tasks: namesOf(steps.map(({ task }) => task)), ...(warnings.length > 0 && { warnings }) };
}

/** A service cannot start with a seed that the cluster does not have. */
async function expectUploaded(api: ApiContext, name: string, binds: Binds): Promise<void> {
  await api.driver.readCurrent();
  const { dataSets } = api.driver.peer.state();
  for (const { volume, seed } of binds)
    if (!seed.startsWith(seedPrefix(name)) || newestBackup(dataSets.get(dataSetOf(seed, 0))) === undefined)
      throw new TaskOrgError('invalid_input', `binds: the files for ${volume} were not uploaded for stack ${name}`, {
        hint: 'task-org compose restart uploads them',
      });
}
