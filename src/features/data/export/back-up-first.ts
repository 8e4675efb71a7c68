import type { ApiClient } from '#client/api-client.ts';
import { inParallel } from '#driver/in-parallel.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { isHostPathSet } from '#model/host-path-backups.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ExportView, Scope, StackBackups } from './view.ts';

// The backups with which an export begins. Those of a stack show one instant.

/** Concurrent backup requests, across all machines. */
const BACKUPS_AT_ONCE = 4;
const BACKUP_ATTEMPTS = 3;
/** A library may be read for hours after a reboot, which must not hold up the other data. */
const HOST_PATH_WAIT_MS = 10 * 60_000;

type TaskView = ExportView['tasks'][number];

export const exportPath = ({ task, stack }: Scope): string =>
  `/v1/export?${new URLSearchParams({ ...(task !== undefined && { task }), ...(stack !== undefined && { stack }) })}`;

const slotsOf = (tasks: readonly TaskView[]) =>
  tasks.flatMap(({ id, name, desired, document, data }) =>
    data.map((one) => ({
      ...one,
      id,
      stack: (document as Partial<TaskSpec>).stack,
      set: `${name}.${one.slot}`,
      isStopped: desired === 'stopped' && !one.isBehind,
    })),
  );

/** Backs up running slots and the last writes of stopped ones. The older backup is used for a data set in `failedBackups`. */
export async function backUpNow(
  client: ApiClient,
  { tasks, keptData = [] }: Pick<ExportView, 'tasks' | 'keptData'>,
  { progress, signal }: { readonly progress: { step(text: string): void }; readonly signal?: AbortSignal },
): Promise<{ readonly failedBackups: ReadonlyMap<string, string>; readonly instants: StackBackups['items'] }> {
  const slots = slotsOf(tasks).filter(({ isOffsiteOnly }) => !isOffsiteOnly);
  const running = slots.filter(({ runs }) => runs);
  if (running.length > 0) progress.step(`backing up ${running.length} running`);
  const failed = new Map<string, string>();
  async function backUp({ id, set, slot, runs, isStopped }: (typeof slots)[number], attempt: number): Promise<void> {
    try {
      if (runs) await client.json('POST', `/v1/tasks/${id}/backup?slot=${slot}`, undefined, signal);
      else if (isStopped) await client.json('POST', `/v1/export/save/${set}`, undefined, signal);
    } catch (error) {
      const { code, message } = toTaskOrgError(error);
      // The task may have stopped or started since it was listed, as the task of a scheduled job does. A stop aborts the backup.
      const view = await client.get<ExportView>(exportPath({ task: id }), signal).catch(() => undefined);
      signal?.throwIfAborted();
      const now = slotsOf(view?.tasks ?? []).find(
        (one) => one.set === set && (one.runs !== runs || code === 'aborted'),
      );
      if ((now?.runs || now?.isStopped) && attempt < BACKUP_ATTEMPTS) return await backUp(now, attempt + 1);
      failed.set(set, message);
    }
  }
  const instants: StackBackups['items'] = [];
  for (const [stack, members] of Map.groupBy(slots, (slot) => slot.stack)) {
    if (stack === undefined || members.length < 2) continue;
    // After any failure, each data set is backed up on its own.
    const taken = await client
      .json<StackBackups>('POST', `/v1/export/instant/${stack}`, undefined, signal)
      .catch(() => {});
    instants.push(...(taken?.items ?? []));
  }
  const others = slots.filter(({ set }) => !instants.some((one) => one.set === set));
  await inParallel(others, BACKUPS_AT_ONCE, (slot) => backUp(slot, 1));
  const hostPaths = keptData.filter(({ name, data }) => isHostPathSet(`${name}.0`) && data[0]?.runs);
  await inParallel(hostPaths, BACKUPS_AT_ONCE, async ({ name }) => {
    const until = AbortSignal.any([AbortSignal.timeout(HOST_PATH_WAIT_MS), ...(signal ? [signal] : [])]);
    await client.json('POST', `/v1/tasks/${name}/backup`, undefined, until).catch((error: unknown) => {
      signal?.throwIfAborted();
      failed.set(`${name}.0`, until.aborted ? 'a long backup of it is running' : toTaskOrgError(error).message);
    });
  });
  return { failedBackups: failed, instants };
}

/** Puts the backups of the instants in place of the newest, which may have been taken since. */
export function withInstants(view: ExportView, instants: StackBackups['items']): ExportView {
  const backups = new Map(instants.map(({ set, backup }) => [set, backup]));
  const tasks = view.tasks.map((task) => ({
    ...task,
    data: task.data.map((one) => ({ ...one, backup: backups.get(`${task.name}.${one.slot}`) ?? one.backup })),
  }));
  return { ...view, tasks };
}
