import { existsSync } from 'node:fs';
import { setTimeout as delay } from 'node:timers/promises';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { printWarnings } from '#terminal/output.ts';
import { Poll } from '#terminal/poll.ts';
import type { ServiceView, StackDetail } from '#features/applications/compose/schemas.ts';
import { summarizeReplication } from '#features/data/replication/text.ts';
import { Mirror } from '../copy/mirror.ts';
import { clearTarget, directoryOf } from '../copy/target.ts';
import { describeState } from '../moves/judge-start.ts';
import type { Plan } from '../plan/plan.ts';
import { spaceAt } from '../plan/space.ts';
import type { FillRequest, Holders, LocalPeer } from '../schemas.ts';
import { say, whileUnavailable } from './local-move.ts';
import { openRemoteMirror } from './remote-mirror.ts';
import { copyOut } from '../docker/container-files.ts';
import { estimateTimeLeft } from './time-left.ts';

// Fills the volumes of an adoption's holders from Docker's directories.

/** Copying ahead ends once a pass takes less than `quickMs`, or more than `gain` times as long as the previous pass. */
const PASSES = { max: 5, quickMs: 1000, gain: 0.6 };
/** The most attempts at the copy, which starts over when a volume is mounted again. */
const ATTEMPTS = 3;
const PENDING_MS = 60_000;
const WATCH_MS = 250;
const PROGRESS_MS = 3000;
/** The last copy may take `baseMs` plus `passes` times the previous pass, so a stalled volume cannot keep the project down. */
const LAST_COPY = { baseMs: 120_000, passes: 10 };

type CopyPlan = Pick<Plan, 'name' | 'copies' | 'loads' | 'machines'> & {
  readonly prepared: { readonly draft: { readonly tasks: readonly { readonly spec: TaskSpec }[] } };
};

interface SizedMirror {
  readonly mirror: Pick<Mirror, 'copyAhead' | 'finish'>;
  readonly bytes: number;
}

export interface CopiedData {
  /** The version of the holders that has the files. */
  readonly basis: string;
  /** Copies the remaining changes. Docker's containers must have stopped. */
  finish(): Promise<void>;
}

/** Returns once little is left to copy, and other machines have what was copied. `signal` must abort when the move has ended. */
export async function copyAhead(
  client: ApiClient,
  peer: LocalPeer,
  plan: CopyPlan,
  signal: AbortSignal,
): Promise<CopiedData> {
  const holders = (): Promise<Holders> =>
    whileUnavailable(() => client.get(`/v1/stacks/${plan.name}/adoption/holders`, signal));
  const stack = (): Promise<StackDetail> => whileUnavailable(() => client.get(`/v1/stacks/${plan.name}`, signal));
  let basis = '';
  const attempt = async (): Promise<CopiedData> => {
    const mounted = await awaitHolders(holders, stack);
    basis = mounted.basis;
    const mirrors = await openMirrors(client, plan, mounted, signal);
    // The second pass of a copy to another machine reads everything back, which may take hours.
    const isSent = plan.loads.some(({ to }) => to !== undefined);
    let ms = 0;
    for (let pass = 1, lastMs = Infinity; mirrors.length > 0 && pass <= PASSES.max; pass++) {
      ms = await whileDiskLasts(peer.dataDir, signal, (within) => copyAll(mirrors, pass, isSent, within));
      if (pass === 1) await protect(client, plan, stack, signal);
      else if (ms < PASSES.quickMs || (ms > PASSES.gain * lastMs && !(isSent && pass === 2))) break;
      lastMs = ms;
    }
    await protect(client, plan, stack, signal);
    if ((await holders()).basis !== basis) throw new TaskOrgError('busy', 'a volume was mounted again during the copy');
    const finish = async (): Promise<void> => {
      const timeoutMs = LAST_COPY.baseMs + LAST_COPY.passes * ms;
      for (const { mirror } of mirrors)
        await whileDiskLasts(peer.dataDir, signal, (within) => mirror.finish(within), timeoutMs);
      for (const { task, volume, inContainer } of plan.copies)
        if (inContainer !== undefined)
          await whileDiskLasts(peer.dataDir, signal, (within) =>
            copyOut(inContainer.id, inContainer.path, directoryOf(mounted, task, volume), within),
          );
      await backUpUnreplicated(client, plan, signal);
    };
    return { basis, finish };
  };
  for (let number = 1; ; number++)
    try {
      return await attempt();
    } catch (error) {
      if (signal.aborted || number === ATTEMPTS || basis === '' || (error as TaskOrgError).code === 'disk_full')
        throw error;
      const now = await holders();
      if (now.basis === basis && now.waiting.length === 0) throw error;
      say('a volume was mounted again, so the copy is compared from its start');
    }
}

async function awaitHolders(holders: () => Promise<Holders>, stack: () => Promise<StackDetail>): Promise<Holders> {
  const generations = new Map<string, string>();
  for (const poll = new Poll(100, PENDING_MS); ; await poll.pause()) {
    const found = await holders();
    if (found.waiting.length === 0) return found;
    const waiting = (await stack()).tasks.filter(({ name }) => found.waiting.includes(name));
    for (const task of waiting) if (task.error && poll.isNew(describeState(task), task.name)) say(describeState(task));
    // Earlier data may take long to restore. A start that keeps failing ends its generation.
    const isRestoring = ({ name, generation, slots: [slot] }: ServiceView): boolean =>
      ['preparing', 'starting'].includes(slot?.state ?? '') &&
      generation === (generations.get(name) ?? generations.set(name, generation).get(name));
    if (waiting.every(isRestoring)) poll.restart();
    if (poll.isOverdue)
      throw new TaskOrgError('refused', `this machine cannot take ${waiting.map(describeState).join('; ')}`, {
        hint: `task-org why ${found.waiting[0]}`,
      });
  }
}

async function openMirrors(
  client: ApiClient,
  plan: CopyPlan,
  holders: Holders,
  signal: AbortSignal,
): Promise<SizedMirror[]> {
  const mirrors: SizedMirror[] = [];
  for (const { task, volume, source = '', dockerVolume, size } of plan.copies) {
    const hasSource = source !== '' && (size?.files !== 0 || existsSync(source));
    const request: FillRequest = { task, volume, source: dockerVolume ? 'volume' : hasSource ? 'bind' : 'none' };
    const mirror = plan.loads.some(({ spec, to }) => spec.name === task && to !== undefined)
      ? await openRemoteMirror(client, plan.name, request, source, signal)
      : new Mirror(source, await clearTarget(holders, request));
    if (hasSource) mirrors.push({ mirror, bytes: size?.bytes ?? 0 });
  }
  return mirrors;
}

/** Runs one pass of every mirror, and returns the elapsed milliseconds. */
async function copyAll(
  mirrors: readonly SizedMirror[],
  pass: number,
  isSent: boolean,
  signal: AbortSignal,
): Promise<number> {
  const totalBytes = mirrors.reduce((sum, { bytes }) => sum + bytes, 0);
  const total = formatBytes(totalBytes);
  const isCheck = isSent && pass === 2;
  if (pass === 1) say(`copying ${total} while Docker runs the project`);
  else say(isCheck ? 'comparing the copy with the original' : 'copying what has changed meanwhile');
  const begun = performance.now();
  let [doneBytes, toldAt] = [0, begun];
  const timeLeft = estimateTimeLeft(totalBytes, begun);
  for (const { mirror } of mirrors) {
    const before = doneBytes;
    await mirror.copyAhead(signal, (bytes) => {
      doneBytes = before + bytes;
      if (performance.now() - toldAt < PROGRESS_MS) return;
      toldAt = performance.now();
      const left = timeLeft(toldAt, doneBytes);
      if (pass === 1 || isCheck) say(`${isCheck ? 'compared' : 'copied'} ${formatBytes(doneBytes)} of ${total}${left}`);
    });
  }
  if (isCheck) say('the comparison is complete; it skipped what an earlier pass had found equal');
  return performance.now() - begun;
}

/** Aborts `work` before the disk fills up under Docker's containers. Does not wait for `work` to end, since a write may hang. */
export async function whileDiskLasts<T>(
  dataDir: string,
  signal: AbortSignal,
  work: (signal: AbortSignal) => Promise<T>,
  timeoutMs = Infinity,
): Promise<T> {
  const stop = new AbortController();
  const within = AbortSignal.any([signal, stop.signal]);
  const watch = async (): Promise<never> => {
    for (const deadline = performance.now() + timeoutMs; (await spaceAt(dataDir)).roomBytes > 0;) {
      if (performance.now() > deadline)
        throw new TaskOrgError('timeout', `copying has not ended in ${Math.round(timeoutMs / 1000)} s`, {
          hint: 'task-org status shows whether a volume waits for another machine; then run this again',
        });
      await delay(WATCH_MS, undefined, { signal: within });
    }
    throw new TaskOrgError('disk_full', `the disk of ${dataDir} is nearly full`, {
      hint: 'free some space, and run this again',
    });
  };
  try {
    return await unlessAborted(Promise.race([work(within), watch()]), signal);
  } finally {
    stop.abort();
  }
}

/** Waits until other machines have the data. The wait is unlimited while a copy catches up, and limited otherwise. */
async function protect(
  client: ApiClient,
  plan: CopyPlan,
  stack: () => Promise<StackDetail>,
  signal: AbortSignal,
): Promise<void> {
  await backUpUnreplicated(client, plan, signal);
  const canCopy = plan.machines.filter(({ canReplicate }) => canReplicate).length > 1;
  for (const [poll, progress] = [new Poll(WATCH_MS, PENDING_MS), new Poll(0, PROGRESS_MS)]; ; await poll.pause()) {
    const behind = (await stack()).tasks.flatMap(({ name, slots: [slot] }) => {
      const view = slot?.replication;
      const isSent = plan.loads.some(({ spec, to }) => spec.name === name && to !== undefined);
      const isBehind = view && (view.state === 'catching-up' || (canCopy && !isSent && view.state !== 'in-sync'));
      return isBehind ? { state: view.state, text: `${name}: ${summarizeReplication(view)}` } : [];
    });
    if (behind.length === 0) return;
    const text = behind.map((one) => one.text).join('; ');
    if (behind.some(({ state }) => state === 'catching-up')) poll.restart();
    if (poll.isOverdue) return printWarnings([`going on without all copies of the data: ${text}`]);
    if (!progress.isOverdue) continue;
    progress.restart();
    say(text);
  }
}

/** Backs up the tasks without replication, because their failover starts from the newest backup. */
async function backUpUnreplicated(
  client: ApiClient,
  { prepared, copies }: CopyPlan,
  signal: AbortSignal,
): Promise<void> {
  for (const { spec } of prepared.draft.tasks)
    if (spec.backup !== undefined && spec.replication === undefined && copies.some(({ task }) => task === spec.name))
      await whileUnavailable(() => client.json('POST', `/v1/tasks/${spec.name}/backup`, undefined, signal));
}
