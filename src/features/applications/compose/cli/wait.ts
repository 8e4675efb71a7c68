import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { replicaCauseOf } from '#model/released/causes.ts';
import { escapeLine } from '#model/terminal-text.ts';
import { note, printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import type { DeployView, ServiceView } from '../schemas.ts';
import { fetchStack } from './project.ts';
import { checkIngressPorts, HostPortWatch } from './published-ports.ts';
import { canRedraw, statusLines } from './status-lines.ts';

const POLL_MS = 100;
/** How long a service may be without a machine, or keep crashing, before the command gives up. */
const STUCK_MS = 60_000;
/** How long `--wait` waits for images to reach the machines that would take over. */
const IMAGE_COPY_MS = 60_000;
/** How long updates get to notice that a service has failed. Their old replicas may have to stop first. */
const DEPENDENTS_MS = 15_000;
const STUCK_STATES = ['pending', 'backoff', 'failed', 'lost'];

export const stateWithHealth = ({ state, health }: ServiceView['slots'][number]): string =>
  state === 'running' && health !== 'none' ? `running (${health})` : state;

function describe({ slots, node, error, state, update }: ServiceView): string {
  if (update?.status === 'updating' || update?.status === 'rolling-back') {
    const check = slots.some(({ health }) => health === 'starting') ? ', waiting for a health check to pass' : '';
    return `${update.status}, ${update.updated} of ${slots.length} replicas${check}${error && `: ${error}`}`;
  }
  const states = [...new Set(slots.map(stateWithHealth))].join(', ') || state;
  return `${states}${node && ` on ${node}`}${error && `: ${error}`}`;
}

interface WaitOptions {
  readonly healthy?: boolean;
  /** A service that has exited fails the wait only if another one needs it. */
  readonly mayExit?: boolean;
  /** Tasks that others wait for to complete. They are awaited also if those others run already. */
  readonly jobs?: readonly string[];
  readonly quietPull?: boolean | undefined;
  /** The caller prints meanwhile, so lines cannot be updated in place. */
  readonly sharesTerminal?: boolean;
  readonly timeoutMs?: number | undefined;
  /** Of the deployment that is awaited, to tell its updates from earlier ones. */
  readonly steps?: DeployView['steps'];
}

function hasFailedUpdate({ name, update }: ServiceView, steps: DeployView['steps']): boolean {
  if (update === undefined) return false;
  const isNew = steps.some(({ task, revision }) => task === name && revision < update.revision);
  return update.status === 'paused' || (isNew && ['rolling-back', 'rolled-back', 'failed'].includes(update.status));
}

/** An earlier update of the service has failed, and this deployment may have repaired the cause in another service. */
const mayRecover = ({ name, update, slots }: ServiceView, steps: DeployView['steps']): boolean =>
  update?.status === 'paused' &&
  update.updated === slots.length &&
  steps.some(({ task, action }) => task === name && action === 'unchanged');

const isReturning = ({ update, progress, unhealthyDependency }: ServiceView): boolean =>
  update?.status === 'rolling-back' && progress === 'waiting' && unhealthyDependency === undefined;

/** Names every failure: the first to end is often a dependent's, which does not say what happened to the data. */
const updatesFailed = (tasks: readonly ServiceView[]): TaskOrgError =>
  new TaskOrgError(
    'runtime_failed',
    tasks
      .map(({ name, update }) =>
        escapeLine(`update of ${name} ${update?.status.replace('-', ' ')}: ${update?.message}`),
      )
      .join('\n'),
    { hint: tasks.map(({ name }) => `task-org history ${name}`).join('; ') },
  );

const UNHEALTHY_NOTE =
  'It is left running and may still be converting its data; the deployment continues once a check passes';

/** As in Docker, a failed `post_start` fails the command that started the service, which keeps running. */
function checkHooks(tasks: readonly ServiceView[], steps: DeployView['steps']): void {
  const started = tasks.filter(
    ({ name }) => !steps.some(({ task, action }) => task === name && action === 'unchanged'),
  );
  const failed = started.find(({ slots }) => slots.some((slot) => replicaCauseOf(slot)?.kind === 'hook-failed'));
  if (failed !== undefined) throw notUp('runtime_failed', failed);
}

/** As in Docker, an unhealthy service fails the command only if something waits for its health. */
function checkHealth(tasks: readonly ServiceView[], mustBeHealthy: boolean): void {
  for (const { name, service, progress, unhealthyDependency } of tasks) {
    const hint = 'follow it with task-org compose ps and task-org compose logs -f';
    if (unhealthyDependency !== undefined)
      throw new TaskOrgError(
        'runtime_failed',
        `dependency failed to start: ${service || name} waits for ${unhealthyDependency}, which is unhealthy. ${UNHEALTHY_NOTE}`,
        { hint },
      );
    if (mustBeHealthy && progress === 'unhealthy')
      throw new TaskOrgError('runtime_failed', `${service || name} is unhealthy. ${UNHEALTHY_NOTE}`, { hint });
  }
}

/**
 * Waits until the tasks have started or, with `healthy`, pass their checks. Fails if a published port is taken. A terminal shows one
 * updating line per task; other output gets a line for each change of state.
 */
export async function waitForStack(
  client: ApiClient,
  stack: string,
  names: readonly string[],
  { healthy = false, mayExit = false, jobs = [], quietPull, sharesTerminal, timeoutMs, steps = [] }: WaitOptions = {},
): Promise<void> {
  const stuckSince = new Map<string, number>();
  let healthySince: number | undefined;
  let failedSince: number | undefined;
  let recoveringSince: number | undefined;
  const hostPorts = new HostPortWatch(client, steps);
  const redraw = !sharesTerminal && canRedraw() ? statusLines() : undefined;
  const isMuted = ({ slots }: ServiceView) =>
    quietPull && slots.some((slot) => replicaCauseOf(slot)?.kind === 'image-transfer');
  for (const poll = new Poll(POLL_MS, timeoutMs); ; await poll.pause()) {
    const tasks = (await fetchStack(client, stack)).tasks.filter(({ name }) => names.includes(name));
    const now = poll.elapsedMs;
    redraw?.(
      tasks.map((task) => ({
        name: task.service || task.name,
        text: `${describe(isMuted(task) ? { ...task, error: '' } : task)}${task.imageMissingOn ? `; copying its image to ${task.imageMissingOn.join(', ')}` : ''}`,
        isDone: task.progress === 'ready',
      })),
    );
    for (const task of redraw ? [] : tasks)
      if (poll.isNew(describe(task), task.name) && !isMuted(task))
        note(escapeLine(`${task.service || task.name}: ${describe(task)}`));
    const recovering = tasks.filter((task) => mayRecover(task, steps) && task.progress !== 'ready');
    const failed = tasks.filter((task) => hasFailedUpdate(task, steps) && !mayRecover(task, steps));
    if (failed.some(isReturning) && !poll.isOverdue) continue;
    if (failed.length > 0) throw updatesFailed(failed);
    checkHooks(tasks, steps);
    checkHealth(tasks, healthy);
    const unhealthy = tasks.filter(({ progress }) => progress === 'unhealthy');
    const isUp = ({ progress }: ServiceView): boolean =>
      progress === 'ready' || progress === 'unhealthy' || (progress === 'started' && !healthy);
    const isUnfinishedJob = ({ name, slots }: ServiceView): boolean =>
      jobs.includes(name) && slots.some(({ state }) => state !== 'finished');
    const open = tasks.filter((task) => !isUp(task) || isUnfinishedJob(task));
    const hasExited = ({ progress }: ServiceView): boolean => progress === 'failed' || progress === 'stopped';
    const first = open.find((task) => !recovering.includes(task) && (!mayExit || !hasExited(task)));
    if (first === undefined && recovering.length > 0) {
      recoveringSince ??= now;
      const hasChanged = steps.some(({ action }) => action !== 'unchanged');
      if (hasChanged && now - recoveringSince < STUCK_MS && !poll.isOverdue) continue;
      throw updatesFailed(recovering);
    }
    if (first === undefined) {
      const copying = tasks.flatMap(({ name, service, imageMissingOn }) =>
        healthy && imageMissingOn ? `the image of ${service || name} is not on ${imageMissingOn.join(', ')} yet` : [],
      );
      healthySince ??= now;
      if (copying.length > 0 && now - healthySince < IMAGE_COPY_MS && !poll.isOverdue) {
        if (!redraw) for (const text of copying) if (poll.isNew(text, text)) note(escapeLine(text));
        continue;
      }
      printWarnings(copying.map((text) => `${text}, so a failover would take longer; see task-org node inspect`));
      printWarnings(unhealthy.map(({ name, service }) => `${service || name} is unhealthy. ${UNHEALTHY_NOTE}`));
      return checkIngressPorts(client, tasks);
    }
    await hostPorts.check(open, now);
    const isNeeded = ({ name }: ServiceView): boolean =>
      open.some(({ slots }) =>
        slots.map(replicaCauseOf).some((cause) => cause?.kind === 'dependency' && cause.task === name),
      );
    const ended = open.find((task) => hasExited(task) && (!mayExit || isNeeded(task)));
    // The updates that waited for a failed job fail next, and their messages have the way back.
    const awaitsUpdates = ended?.progress === 'failed' && open.some(({ update }) => update?.status === 'updating');
    if (awaitsUpdates) failedSince ??= now;
    if (awaitsUpdates && now - (failedSince ?? now) < DEPENDENTS_MS && !poll.isOverdue) continue;
    if (ended !== undefined) throw notUp('runtime_failed', ended);
    for (const task of tasks.filter(({ slots }) => slots.some(({ state }) => STUCK_STATES.includes(state)))) {
      if (hasExited(task)) continue;
      const since = stuckSince.get(task.name) ?? now;
      stuckSince.set(task.name, since);
      if (timeoutMs === undefined && task.progress !== 'ready' && now - since > STUCK_MS) throw notUp('timeout', task);
    }
    if (poll.isOverdue) throw notUp('timeout', open.find(({ name }) => stuckSince.has(name)) ?? first);
  }
}

const notUp = (code: 'runtime_failed' | 'timeout', task: ServiceView): TaskOrgError =>
  new TaskOrgError(code, `${task.service || task.name} did not come up: ${describe(task)}`, {
    hint: `the stack stays deployed; see task-org why ${task.name} and task-org logs ${task.name}`,
  });
