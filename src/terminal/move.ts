import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { describeProgress } from '#services/api/copies-text.ts';
import type { SlotView, TaskDetail, TaskView } from '#services/api/schemas.ts';
import { note, print, printError } from './output.ts';
import { Poll } from './poll.ts';

// Planned moves, ordered and followed to their end: for `migrate` and `node drain`.

export const MOVE_TIMEOUT_S = 300;
const POLL_MS = 50;
/** Copying ahead that is done by then is nothing to speak of. */
const QUIET_MS = 2_000;
/** How long to look for a target before the move is cancelled: another move may be holding the capacity for a moment. */
export const PLACING_MS = 3_000;
/** Longest silence while a move is under way. */
const PROGRESS_MS = 10_000;

export interface MoveOptions {
  readonly to?: string;
  readonly memory?: boolean;
  readonly withoutData?: boolean;
  /** Seconds, for each replica. */
  readonly timeout: number;
}

export type RunningReplica = SlotView & { readonly task: TaskView };

export const runningReplicas = (tasks: readonly TaskView[]): readonly RunningReplica[] =>
  tasks.flatMap((task) => task.slots.filter((s) => s.state === 'running').map((s) => ({ ...s, task })));

/** One after the other, and on where one does not move. Resolves with how many did not. */
export async function moveAll(
  client: ApiClient,
  replicas: readonly RunningReplica[],
  options: MoveOptions,
): Promise<number> {
  let failed = 0;
  const moved = new Set<string>();
  // A group moves as a whole, so only its first replica is moved.
  const moveOnce = async (name: string, slot: number): Promise<void> => {
    const group = groupOf(await client.get<TaskDetail>(taskPath(name)));
    const unit = group === undefined ? `${name}/${slot}` : `${group}/0`;
    if (moved.has(unit)) return;
    moved.add(unit);
    await move(client, name, slot, options);
  };
  for (const { task, slot } of replicas)
    await moveOnce(task.name, slot).catch((error: unknown) => {
      failed++;
      printError(error);
    });
  return failed;
}

const taskPath = (name: string): string => `/v1/tasks/${encodeURIComponent(name)}`;
const groupOf = ({ spec }: TaskDetail): string | undefined => (spec as TaskSpec | undefined)?.group;

export const nameOf = ({ name, slots }: Pick<TaskView, 'name' | 'slots'>, slot: number): string =>
  slots.length > 1 ? `${name}.${slot}` : name;

/** Prints a line for people once the replica runs elsewhere. Throws refused when it stays, or has gone on where it was. */
export async function move(
  client: ApiClient,
  name: string,
  slot: number,
  { to, memory = false, withoutData, timeout }: MoveOptions,
): Promise<void> {
  const path = taskPath(name);
  const before = (await client.get<TaskDetail>(path)).slots[slot];
  const told = setTimeout(() => note(`${name}: its data is copied ahead, while it runs`), QUIET_MS);
  const ordered = Date.now();
  const progress = (what: string): void => note(`${name}: ${what} (${Math.round((Date.now() - ordered) / 1000)} s)`);
  const copying = setInterval(() => progress('still copying its data'), PROGRESS_MS);
  await client.json('POST', `${path}/move`, { slot, memory, withoutData, to }).finally(() => {
    clearTimeout(told);
    clearInterval(copying);
  });
  if (before?.replication !== undefined) await untilTargetInSync(client, path, before, timeout, progress);
  let progressAt = PLACING_MS;
  let downSince: number | undefined;
  for (const poll = new Poll(POLL_MS, timeout * 1000); ; await poll.pause()) {
    const task = await client.get<TaskDetail>(path);
    const now = task.slots[slot];
    const isOld = now?.generation === before?.generation;
    if (now?.state === 'running' && !isOld) {
      const downMs = (now.startedAt ?? Date.now()) - (downSince ?? Date.now());
      const down = `not running for about ${Math.max(0, downMs)} ms`;
      if (now.node === before?.node)
        throw new TaskOrgError('refused', `${nameOf(task, slot)} did not move: it went on at ${now.node}, ${down}`, {
          hint: `task-org why ${task.name}`,
        });
      // If the memory could not be restored, `error` says why.
      const how = !memory ? '' : now.error === '' ? ', with its memory' : `; ${now.error}`;
      print(`${nameOf(task, slot)}: ${before?.node} -> ${now.node}, ${down}${how}`);
      if (now.health === 'starting')
        note(`${task.name} is not healthy yet; task-org why ${task.name} will show the whole outage`);
      return;
    }
    if (now?.state !== 'running') downSince ??= Date.now();
    if (now === undefined || task.desired === 'stopped' || hasEnded(now))
      throw new TaskOrgError('refused', `${task.name} ended during the move: ${now?.error || task.state}`, {
        hint: `task-org why ${task.name}`,
      });
    const hasLeft = !isOld || now.state === 'moving' || now.state === 'pending';
    if (!hasLeft && poll.elapsedMs > PLACING_MS) await callOff(client, path, slot, task);
    if (poll.elapsedMs > progressAt) {
      progress(`${now.state}${now.node === null ? '' : ` on ${now.node}`}${now.error && `: ${now.error}`}`);
      progressAt = poll.elapsedMs + PROGRESS_MS;
    }
    if (poll.isOverdue)
      throw new TaskOrgError(
        'timeout',
        `${task.name} does not run again after ${timeout} s: ${now?.error || now?.state}`,
        {
          hint: `task-org why ${task.name}`,
        },
      );
  }
}

/**
 * Waits while the master holds a move back only because the target is not in sync. The timeout counts from the last progress of the
 * resync, which may take much longer than a move. Cancels the move and throws if there is none.
 */
async function untilTargetInSync(
  client: ApiClient,
  path: string,
  { slot, generation }: SlotView,
  timeout: number,
  progress: OnProgress,
): Promise<void> {
  let showAt = Date.now() + QUIET_MS;
  for (const poll = new Poll(POLL_MS, timeout * 1000); ; await poll.pause()) {
    const task = await client.get<TaskDetail>(path);
    const now = task.slots[slot];
    if (now?.replication === undefined || now.state !== 'running' || now.generation !== generation) return;
    // A new master reports no reasons at first, and that must not end the wait.
    const reasons = (await whyItWaits(client, task, slot))?.reasons;
    if (reasons?.length === 0 || reasons?.some(({ filter }) => filter !== 'in-sync copy')) return;
    const resyncs = describeProgress(now.replication);
    if (resyncs !== '' && poll.isNew(resyncs)) poll.restart();
    const failures = now.replication.connecting.flatMap(({ node, error }) => (error ? `${node}: ${error}` : []));
    const state = resyncs ? `catching up: ${resyncs}` : ['waiting for the target', ...failures].join('; ');
    if (poll.isOverdue) {
      await client.json('POST', `${path}/move`, { slot, cancel: true });
      throw new TaskOrgError(
        'timeout',
        `${task.name} keeps running where it is: no progress in ${timeout} s (${state})`,
        {
          hint: 'check the free disk space on the target, and its connection: task-org network status',
        },
      );
    }
    if (Date.now() < showAt) continue;
    progress(state);
    showAt = Date.now() + PROGRESS_MS;
  }
}

/** A failed start has no exit code, and is tried on another machine. */
const hasEnded = ({ state, exitCode }: SlotView): boolean =>
  state === 'finished' || (state === 'failed' && exitCode !== null);

/** Undefined unless the master has failed to place the slot, or the owner of its group. */
export async function whyItWaits(client: ApiClient, task: TaskDetail, slot: number) {
  const group = groupOf(task);
  const { name, waiting } = group === undefined ? task : await client.get<TaskDetail>(taskPath(group));
  if (waiting === null || !waiting.slots.includes(group === undefined ? slot : 0)) return undefined;
  // That the others were not asked for is no news.
  return { name, reasons: waiting.rejections.filter(({ filter }) => filter !== 'target') };
}

async function callOff(client: ApiClient, path: string, slot: number, task: TaskDetail): Promise<void> {
  const found = await whyItWaits(client, task, slot);
  if (found === undefined) return;
  const { name, reasons } = found;
  await client.json('POST', `${path}/move`, { slot, cancel: true });
  for (const { reason } of reasons) note(`  ${reason}`);
  if (reasons.length === 0) note('  no machine that it could go to is alive and takes tasks: task-org node ls');
  throw new TaskOrgError('refused', `no machine takes ${name}; it keeps running where it is`, {
    hint: `free some resources, or name another machine: task-org migrate ${name} --to NODE`,
  });
}
