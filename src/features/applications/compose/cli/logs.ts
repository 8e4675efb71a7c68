import { addAbortSignal } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import type { Command } from 'commander';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { decodeFrames, errorOfFrame, FRAME } from '#services/remote/stream-frames.ts';
import { clientAction, whole } from '#terminal/command.ts';
import { printMark } from '#terminal/log-output.ts';
import { addWindowOptions, hasPassed, hasWindow, timeFilter, type TimeWindow } from '#terminal/log-window.ts';
import { printWarnings } from '#terminal/output.ts';
import { formatLine, type LineStyle, wantsColor } from './log-lines.ts';
import { fetchServices, projectName } from './project.ts';
import { replicasAt } from './replicas.ts';

export interface LogFlags extends TimeWindow {
  readonly follow?: boolean;
  readonly tail?: number | 'all';
  readonly logPrefix?: boolean;
  readonly color?: boolean;
  readonly index?: number;
  /** Leave out what was written before the last start. */
  readonly lastRun?: boolean;
}

const POLL_MS = 1000;
const ENDED = ['stopped', 'finished', 'failed'];
const MAX_LINE = 64 * 1024;

export function logsCommand(compose: Command): void {
  const command = compose
    .command('logs [service...]')
    .description('show the output of services')
    .option('-f, --follow', 'follow the output, also across failovers')
    .option('-n, --tail <lines>', 'only the last lines of each replica, or all', (text) =>
      text === 'all' ? text : whole(0, LIMITS.logsTailLines)(text),
    )
    .option('--index <n>', 'only this replica of one service, from 1', whole(0))
    .option('-t, --timestamps', 'show timestamps')
    .option('--no-color', 'no colours')
    .option('--no-log-prefix', 'leave out the service name');
  addWindowOptions(command);
  clientAction(command, async (client, services: string[], flags: LogFlags) => {
    if (flags.index && services.length !== 1)
      throw new TaskOrgError('invalid_input', '--index needs exactly one service');
    const stack = await projectName(compose);
    if (flags.index) replicasAt(await fetchServices(client, stack, services), flags.index);
    // No line can follow once that time has passed.
    const follow = flags.follow === true && !hasPassed(flags.until);
    await showLogs(client, stack, services, { ...flags, follow });
  });
}

/** With `follow`, it picks up replicas that restart or move, and returns once all services have ended. */
export async function showLogs(
  client: ApiClient,
  stack: string,
  names: readonly string[],
  flags: LogFlags,
): Promise<void> {
  const attached = new Map<string, string>();
  const machines = new Map<string, string | null>();
  const ended = new AbortController();
  const isTerminal = process.stdout.isTTY === true;
  const isColored = flags.color !== false && wantsColor(isTerminal, process.env);
  try {
    for (let tasks = await fetchServices(client, stack, names), isFirst = true; ; isFirst = false) {
      const width = Math.max(...tasks.map(({ service, slots }) => `${service}-${slots.length}`.length));
      for (const { id, service, slots } of tasks)
        for (const { slot, handle: run, state, node } of slots) {
          const label = `${service}-${slot + 1}`;
          // A stopped replica has no handle, but its machine may have kept its output.
          const hasContainer = run !== '' || (isFirst && ENDED.includes(state));
          if (!hasContainer && !isFirst) continue;
          if (attached.get(label) === run || (flags.index && slot !== flags.index - 1)) continue;
          const query = new URLSearchParams({
            slot: `${slot}`,
            follow: `${flags.follow === true}`,
            timestamps: `${flags.timestamps === true || hasWindow(flags)}`,
          });
          if (isFirst && typeof flags.tail === 'number') query.set('tail', `${flags.tail}`);
          // A container starts with the output of the one before it, which has been shown.
          if (attached.has(label) || flags.lastRun) query.set('lastRun', 'true');
          const prefix = flags.logPrefix === false ? '' : `${label.padEnd(width)} | `;
          const before = machines.get(label);
          if (hasContainer && before && before !== node) printMark(Buffer.from(`moved to ${node}`), prefix);
          machines.set(label, hasContainer ? node : null);
          if (hasContainer) attached.set(label, run);
          const style = { prefix, isTerminal, color: isColored ? [...machines.keys()].indexOf(label) : undefined };
          const route = `/v1/tasks/${id}/logs?${query}`;
          const copy = (from: string) => copyLog(client, from, style, flags, AbortSignal.any([ended.signal]));
          // A replica that was stopped between two restarts has left no container, only the output that the cluster keeps.
          if (isFirst && !flags.lastRun && hasContainer && run === '' && !(await hasOutput(client, id, slot))) {
            query.set('follow', 'false');
            await copy(`/v1/tasks/${id}/logs?${query}&history=true`).catch(() => {});
            continue;
          }
          // What earlier machines kept comes first.
          if (isFirst && !flags.lastRun && typeof flags.tail !== 'number')
            await copy(`${route}&elsewhere=true`).catch(() => {});
          if (!hasContainer) continue;
          const done = copy(route).catch((error: Error) => {
            if (run === '' && hasCode(error, 'not_found')) return;
            if (!ended.signal.aborted) printWarnings([`${label}: ${error.message}`]);
            if (!flags.follow) process.exitCode = 1;
          });
          if (!flags.follow) await done;
        }
      if (!flags.follow) return;
      const isOver = hasPassed(flags.until);
      await delay(POLL_MS);
      if (isOver || tasks.every(({ state }) => ENDED.includes(state))) return;
      tasks = (await fetchServices(client, stack, names).catch(ignoreNotFound)) ?? [];
    }
  } finally {
    ended.abort();
  }
}

/** Whether the runtime still has the replica's container. Other errors are reported when its output is read. */
const hasOutput = (client: ApiClient, id: string, slot: number): Promise<boolean> =>
  client
    .stream('GET', `/v1/tasks/${id}/logs?slot=${slot}&tail=0`)
    .then((answer) => answer.toArray())
    .then(
      () => true,
      (error: unknown) => !hasCode(error, 'not_found'),
    );

async function copyLog(
  client: ApiClient,
  route: string,
  style: LineStyle,
  window: TimeWindow,
  signal: AbortSignal,
): Promise<void> {
  const [stdout, stderr] = [lineWriter(style, window), lineWriter(style, window)];
  for await (const frame of decodeFrames(addAbortSignal(signal, await client.stream('GET', route)))) {
    if (frame.kind === FRAME.error) throw errorOfFrame(frame.body);
    if (frame.kind === FRAME.mark) printMark(frame.body, style.prefix);
    else (frame.kind === FRAME.stderr ? stderr : stdout).write(frame.body);
  }
  stdout.end();
  stderr.end();
}

/** Prints one of a replica's two streams in whole lines. */
function lineWriter(style: LineStyle, window: TimeWindow): { write(bytes: Uint8Array): void; end(): void } {
  const filter = hasWindow(window) ? timeFilter(window) : (line: string) => line;
  const printLine = (line: string): void => {
    const kept = filter(line);
    if (kept !== undefined) process.stdout.write(`${formatLine(kept, style)}\n`);
  };
  const decoder = new TextDecoder();
  let rest = '';
  return {
    write: (bytes) => {
      const lines = (rest + decoder.decode(bytes, { stream: true })).split(/\r?\n/);
      rest = (lines.at(-1)?.length ?? 0) > MAX_LINE ? '' : (lines.pop() ?? '');
      for (const line of lines) printLine(line);
    },
    end: () => {
      if (rest !== '') printLine(rest);
    },
  };
}
