import { once, setMaxListeners } from 'node:events';
import type { Writable } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import { Type } from 'typebox';
import { TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { Whole } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import type { KeptLogs } from '#ports/kept-logs.ts';
import type { ApiContext } from '#services/api/context.ts';
import { bytesOf, fields, flag, route, type Routes } from '#services/api/openapi.ts';
import { jsonLine, NDJSON_TYPE, whileWaited } from '#services/api/streaming.ts';

const MAX_REPLICAS = 64;
/** Each followed replica keeps a request open, of the LIMITS.rpcInFlight that a link between peers allows. */
const MAX_REPLICAS_OF_PEER = 256;
/** Between the first reads of replicas, whose answers are large. */
const STAGGER_MS = 20;
const POLL_MS = 1000;

/** Writes the kept output of each replica to `out`. With `follow`, it adds new replicas until there are no tasks. */
export async function writeStackLog(
  { logs, tasks }: { logs: Pick<KeptLogs, 'read'>; tasks: () => readonly TaskRecord[] },
  { follow = false, tail = LIMITS.logsTailLines }: { follow?: boolean; tail?: number },
  out: Writable,
  signal: AbortSignal,
): Promise<void> {
  setMaxListeners(0, out, signal);
  const seen = new Set<string>();
  const reading = new Set<Promise<unknown>>();
  const send = async (source: string, stream: string, text: string) =>
    out.write(jsonLine({ source, stream, text })) || once(out, 'drain', { signal });
  async function copy(taskId: string, slot: number, source: string): Promise<unknown> {
    if (reading.size >= MAX_REPLICAS) return send(source, 'mark', `left out: this log has ${MAX_REPLICAS} replicas`);
    // A stopped replica is followed too: reading it again at its next start would repeat lines.
    const isOver = (): boolean => !tasks().some(({ id }) => id === taskId);
    const options = { tail, timestamps: true, ...(follow && { follow: { isOver, isStarting: () => !isOver() } }) };
    const decoders = { stdout: new TextDecoder(), stderr: new TextDecoder() };
    const events = await logs.read({ taskId, slot }, options, signal);
    if (!events) return send(source, 'mark', 'no reachable machine keeps its output');
    for await (const event of events)
      await send(
        source,
        event.stream,
        event.stream === 'mark' ? event.text : decoders[event.stream].decode(event.data, { stream: true }),
      );
    return undefined;
  }
  for (let all = tasks(); all.length > 0; all = follow ? await delay(POLL_MS, 0, { signal }).then(tasks) : [])
    for (const { id, spec, slots } of all)
      for (const { slot } of slots.filter((one) => !seen.has(`${id} ${one.slot}`))) {
        seen.add(`${id} ${slot}`);
        const done: Promise<unknown> = copy(id, slot, `${spec.service ?? spec.name}-${slot + 1}`)
          .catch((error: Error) => out.destroy(error))
          .finally(() => reading.delete(done));
        reading.add(done);
        await (follow ? delay(STAGGER_MS, 0, { signal }) : done);
        signal.throwIfAborted();
      }
  await Promise.all(reading);
}

export function stackLogRoute(app: Routes, { driver: { peer }, logs }: ApiContext): void {
  const lines = 'Lines of {source, stream, text}: a replica such as web-1; stdout, stderr or mark; part of its output.';
  let replicasOpen = 0;
  app.get(
    '/stacks/:name/logs',
    route('operator', "Kept output of a stack's replicas, with timestamps", bytesOf(NDJSON_TYPE, lines), {
      params: Type.Object({ name: Type.String() }),
      querystring: fields({
        follow: flag('also across restarts and failovers'),
        tail: Type.Optional({ ...Whole(0, LIMITS.logsTailLines), description: 'only the last lines of each replica' }),
      }),
    }),
    ({ params: { name }, query }, reply) => {
      const tasks = (): TaskRecord[] =>
        [...peer.state().tasks.values()].filter(({ spec }) => spec.stack === name && !spec.oneOff && !spec.volumesOnly);
      if (tasks().length === 0)
        throw new TaskOrgError('not_found', `no stack named ${name}`, { hint: 'task-org compose ls lists them' });
      const replicas = Math.min(MAX_REPLICAS, tasks().flatMap(({ slots }) => slots).length);
      if (replicasOpen + replicas > MAX_REPLICAS_OF_PEER)
        throw new TaskOrgError('busy', 'too many logs are open on this peer', {
          hint: 'close one, or use another peer',
        });
      replicasOpen += replicas;
      const gone = whileWaited(reply);
      gone.addEventListener('abort', () => (replicasOpen -= replicas));
      const out = reply.hijack().raw;
      out.writeHead(200, { 'content-type': NDJSON_TYPE }).flushHeaders();
      writeStackLog({ logs, tasks }, query, out, gone).then(
        () => out.end(),
        (error: Error) => out.destroy(error),
      );
    },
  );
}
