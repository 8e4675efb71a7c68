import { type Static, Type } from 'typebox';
import type { Peer } from '#core/peer/peer.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { TaskRecord } from '#model/records.ts';
import type { KeptLogOptions, LogEvent } from '#ports/kept-logs.ts';
import { encodeFrame, FRAME } from '../remote/stream-frames.ts';
import type { ApiContext } from './context.ts';
import { findTaskOrContainer } from './find-task.ts';
import { bytesOf, fields, flag, route, type Routes, TaskParam } from './openapi.ts';
import { FRAMES_TYPE, sendFrames, whileWaited } from './streaming.ts';
import { isThere } from './task-data.ts';

const LogsQuery = fields({
  slot: Type.Optional(Type.Integer({ minimum: 0 })),
  follow: Type.Optional(Type.Boolean()),
  tail: Type.Optional(Type.Integer({ minimum: 0, maximum: LIMITS.logsTailLines, description: 'only the last lines' })),
  timestamps: Type.Optional(Type.Boolean()),
  lastRun: flag('of a Compose service: only since its last start'),
  history: flag('all kept runs, across restarts, moves and failovers; also of a removed task'),
  previous: flag('only the run before the latest'),
  elsewhere: flag("only the kept runs that the replica's present machine cannot show"),
});
type LogsQuery = Static<typeof LogsQuery>;

function followSlot(peer: Peer, task: TaskRecord | undefined, slot: number): NonNullable<KeptLogOptions['follow']> {
  const stateOf = () => {
    const now = task && peer.state().tasks.get(task.id);
    return now?.desired === 'running' ? now.slots[slot]?.state : undefined;
  };
  return {
    isOver: () => ['finished', 'failed', undefined].includes(stateOf()?.kind),
    isStarting: () => {
      const state = stateOf();
      if (state?.kind !== 'assigned' || !isThere(peer)(state.node)) return false;
      const replicas = peer.facts().get(state.node)?.copies ?? [];
      return !replicas.some((one) => one.taskId === task?.id && one.slot === slot && one.startedAt !== null);
    },
  };
}

/** The output of the present replica, as its runtime has it. */
function fromRuntime(ctx: ApiContext, name: string, q: LogsQuery, signal: AbortSignal): AsyncIterable<LogEvent> {
  const { slot = 0, follow = false, tail = LIMITS.logsTailLines, timestamps = false, lastRun = false } = q;
  const task = findTaskOrContainer(ctx.driver.peer, name);
  ctx.remote.expectReplica(task, slot, true);
  return ctx.remote.logs(task, slot, { follow, tail, timestamps, lastRun }, signal);
}

async function fromKept(ctx: ApiContext, name: string, q: LogsQuery, signal: AbortSignal) {
  const { peer } = ctx.driver;
  const { slot = 0, tail = LIMITS.logsTailLines, timestamps = false } = q;
  let task: TaskRecord | undefined;
  try {
    task = findTaskOrContainer(peer, name);
  } catch (error) {
    if (!hasCode(error, 'not_found')) throw error;
  }
  // The previous run may be that of a removed task of the same name.
  const selector = task ? { taskId: task.id, ...(q.previous && { name: task.spec.name }) } : { taskId: name, name };
  const record = task?.slots[slot];
  const holder = task && record && ('node' in record.state ? record.state.node : lastHolder(task, record));
  const options: KeptLogOptions = {
    tail,
    timestamps,
    ...(q.previous
      ? { runsBack: 1 }
      : q.elsewhere
        ? { except: holder ?? null }
        : q.follow && { follow: followSlot(peer, task, slot) }),
  };
  const events = await ctx.logs.read({ ...selector, slot }, options, signal);
  if (events) return events;
  if (q.previous)
    throw new TaskOrgError('not_found', `no reachable machine keeps an earlier run of ${name}`, {
      hint: `task-org logs ${name} shows its latest run`,
    });
  return q.elsewhere ? (async function* () {})() : fromRuntime(ctx, name, q, signal);
}

export function logRoutes(app: Routes, ctx: ApiContext): void {
  app.get(
    '/tasks/:task/logs',
    route(
      'operator',
      'Output of a replica, wherever it runs or ran',
      bytesOf(
        FRAMES_TYPE,
        'Frames: one byte of kind (1 stdout, 2 stderr, 6 error as JSON), four of length (big endian), the bytes. With history, previous or elsewhere also 7: a line from task-org, such as a restart.',
      ),
      { params: TaskParam, querystring: LogsQuery },
    ),
    async ({ params: { task }, query: q }, reply) => {
      const gone = whileWaited(reply);
      const open = q.history || q.previous || q.elsewhere ? fromKept : fromRuntime;
      const events = (await open(ctx, task, q, gone))[Symbol.asyncIterator]();
      // The first event is awaited before the header, so that a task without a replica is an ordinary error.
      const first = q.follow === true ? undefined : await events.next();
      async function* frames(): AsyncGenerator<Uint8Array> {
        for (let next = first ?? (await events.next()); !next.done; next = await events.next()) {
          const event: LogEvent = next.value;
          yield encodeFrame(FRAME[event.stream], event.stream === 'mark' ? event.text : event.data);
        }
      }
      return sendFrames(reply, frames, gone);
    },
  );
}
