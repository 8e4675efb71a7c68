import { setTimeout as delay } from 'node:timers/promises';
import type { Adoption } from '#core/state/adoptions.ts';
import { pollUntil } from '#driver/retry.ts';
import { ignoreNotFound, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { ServiceView, StackDetail } from '#features/applications/compose/schemas.ts';
import { giveBack } from '#features/data/live-folders/client.ts';
import { resumeContainers, runsTasks } from '../docker/containers.ts';
import { describeState, judgeStart } from './judge-start.ts';
import type { AdoptMove } from './journal.ts';
import { mountSharedFolder } from './shared-folder.ts';
import type { SettleContext } from './context.ts';

// Finishes or undoes an adoption, in the command or, if the command has died, in the peer. ../README.md says why only one side runs.

const POLL_MS = 100;
/** Longer than the longest stop grace. */
const STOP_MS = 660_000;

interface Ended {
  readonly adoption?: Adoption;
  readonly staysBecause?: string;
}

export interface AdoptionResult {
  readonly side: 'cluster' | 'docker';
  /** Whether the cluster has run the services. */
  readonly hasStarted: boolean;
  /** Why the services did not come up. */
  readonly failure?: string | undefined;
  /** Why the stack stays in the cluster after that failure. */
  readonly staysBecause?: string | undefined;
  /** Containers that Docker could not start again. */
  readonly errors: readonly string[];
}

/** `giveUp` ends the wait for the services' health as a failure. Throws if the peer or the engine does not answer. */
export async function settleAdoption(
  ctx: SettleContext,
  move: AdoptMove,
  giveUp?: AbortSignal,
): Promise<AdoptionResult> {
  const { client, journal, say } = ctx;
  const { attempt, sharedFolder } = move;
  let staysBecause: string | undefined;
  const end = async (outcome: string): Promise<Adoption['phase'] | undefined> => {
    const route = `/v1/stacks/${journal.stack}/adoption/end`;
    const ended = await client.json<Ended>('POST', route, { attempt, outcome }, ctx.signal);
    const { adoption } = ended;
    staysBecause = ended.staysBecause;
    if (adoption === undefined || (adoption.phase === 'copying' && adoption.attempt === '')) return undefined;
    // If a later move has replaced the record, this adoption may have completed, so Docker's data may be outdated.
    return adoption.attempt === attempt ? adoption.phase : 'adopted';
  };
  let phase = move.step === 'stopping' ? undefined : await end('cancelled');
  const hasStarted = phase !== undefined || move.step === 'started';
  let failure: string | undefined;
  if (phase === 'starting') {
    // The cluster's record also shows the start, so a failed write, as on a full disk, need not keep the ports closed.
    if (move.step !== 'started')
      await journal
        .write({ ...move, step: 'started' })
        .catch((error: unknown) => say(`the journal was not updated: ${error}`));
    failure = await awaitServices(ctx, move, giveUp);
    if (failure === undefined && sharedFolder)
      await mountSharedFolder(client, journal.stack, sharedFolder).catch((error: unknown) => {
        failure = toTaskOrgError(error).message;
      });
    phase = await end(failure === undefined ? 'adopted' : 'failed');
  }
  // Without a record, the stack has been adopted and then deleted, and Docker's data is outdated.
  const side = hasStarted && phase !== 'failed' ? 'cluster' : 'docker';
  if (phase === 'failed') await awaitStop(ctx);
  // If this fails, the journal stays and the peer tries again, since the containers must not write to the old files.
  if (sharedFolder && side === 'cluster') await mountSharedFolder(client, journal.stack, sharedFolder);
  if (sharedFolder && side === 'docker') await giveBack(client, sharedFolder.directory);
  const isResumed = side === 'docker' || sharedFolder !== undefined;
  if (isResumed) say("starting Docker's containers again");
  const errors = isResumed ? await resumeContainers(move.containers) : [];
  for (const error of errors) say(error);
  await journal.clear();
  return { side, hasStarted, failure, staysBecause, errors };
}

const tasksOf = async ({ client, journal, signal }: SettleContext): Promise<ServiceView[]> =>
  (await client.get<StackDetail>(`/v1/stacks/${journal.stack}`, signal).catch(ignoreNotFound))?.tasks ?? [];

/** Waits for the services to come up, and returns the reason if they fail. */
async function awaitServices(
  ctx: SettleContext,
  move: AdoptMove,
  giveUp: AbortSignal | undefined,
): Promise<string | undefined> {
  const shown = new Map<string, string>();
  for (const deadline = performance.now() + move.timeoutMs; ; await delay(POLL_MS, undefined, { signal: ctx.signal })) {
    const tasks = await tasksOf(ctx);
    for (const task of tasks.filter(({ name, service }) => service && move.tasks.some((one) => one.name === name))) {
      const line = describeState(task);
      if (shown.get(task.name) !== line) ctx.say(line);
      shown.set(task.name, line);
    }
    const status = judgeStart(move.tasks, tasks, Date.now());
    if (status.kind === 'up') return undefined;
    if (status.kind === 'failed') return status.reason;
    if (giveUp?.aborted) return 'the command was interrupted';
    if (performance.now() > deadline) return `after ${move.timeoutMs / 1000} s, ${status.reason}`;
  }
}

/** A replica is listed as stopping until its last backup is done, which Docker need not wait for. */
async function awaitStop(ctx: SettleContext): Promise<void> {
  ctx.say("stopping the cluster's services");
  const hasStopped = async (): Promise<boolean> => {
    const tasks = await tasksOf(ctx);
    const isActive = tasks.some(({ slots }) =>
      slots.some(({ state }) => ['preparing', 'starting', 'running'].includes(state)),
    );
    return !isActive && !(await runsTasks(tasks.map(({ id }) => id)));
  };
  if (
    !(await pollUntil(hasStopped, { everyMs: POLL_MS, timeoutMs: STOP_MS, ...(ctx.signal && { signal: ctx.signal }) }))
  )
    throw new TaskOrgError('timeout', `the services of ${ctx.journal.stack} do not stop`, {
      hint: 'task-org compose ps',
    });
}
