import { addAbortSignal } from 'node:stream';
import { setTimeout as delay } from 'node:timers/promises';
import type { ApiClient } from '../../../client/api-client.ts';
import { ignoreNotFound } from '../../../model/errors.ts';
import { escapeText } from '../../../model/terminal-text.ts';
import { decodeFrames, errorOfFrame, FRAME } from '../../../services/remote/stream-frames.ts';
import { printWarnings } from '../../../terminal/output.ts';
import { fetchServices } from './project.ts';

export interface LogFlags {
  readonly follow?: boolean;
  readonly tail?: number | 'all';
  readonly timestamps?: boolean;
  readonly logPrefix?: boolean;
}

const POLL_MS = 1000;
const MAX_LINE = 64 * 1024;

/** With `follow`, it picks up replicas that restart or move, and returns once all services have ended. */
export async function showLogs(
  client: ApiClient,
  stack: string,
  names: readonly string[],
  flags: LogFlags,
): Promise<void> {
  const attached = new Map<string, string>();
  const ended = new AbortController();
  try {
    for (let tasks = await fetchServices(client, stack, names), isFirst = true; ; isFirst = false) {
      const width = Math.max(...tasks.map(({ service, slots }) => `${service}-${slots.length}`.length));
      for (const { id, service, slots } of tasks)
        for (const { slot, handle: run } of slots) {
          const label = `${service}-${slot + 1}`;
          if (run === '' || attached.get(label) === run) continue;
          const query = new URLSearchParams({
            slot: `${slot}`,
            follow: `${flags.follow === true}`,
            timestamps: `${flags.timestamps === true}`,
          });
          if (isFirst && typeof flags.tail === 'number') query.set('tail', `${flags.tail}`);
          const prefix = flags.logPrefix === false ? '' : `${label.padEnd(width)} | `;
          const done = copyLog(client, `/v1/tasks/${id}/logs?${query}`, prefix, AbortSignal.any([ended.signal])).catch(
            (error: Error) => {
              if (!ended.signal.aborted) printWarnings([`${label}: ${error.message}`]);
              if (!flags.follow) process.exitCode = 1;
            },
          );
          attached.set(label, run);
          if (!flags.follow) await done;
        }
      if (!flags.follow) return;
      await delay(POLL_MS);
      if (tasks.every(({ state }) => ['stopped', 'finished', 'failed'].includes(state))) return;
      tasks = (await fetchServices(client, stack, names).catch(ignoreNotFound)) ?? [];
    }
  } finally {
    ended.abort();
  }
}

async function copyLog(client: ApiClient, route: string, prefix: string, signal: AbortSignal): Promise<void> {
  const write = (line: string): boolean =>
    process.stdout.write(`${prefix}${process.stdout.isTTY ? escapeText(line) : line}\n`);
  const decoder = new TextDecoder();
  let rest = '';
  for await (const frame of decodeFrames(addAbortSignal(signal, await client.stream('GET', route)))) {
    if (frame.kind === FRAME.error) throw errorOfFrame(frame.body);
    const lines = (rest + decoder.decode(frame.body, { stream: true })).split(/\r?\n/);
    rest = (lines.at(-1)?.length ?? 0) > MAX_LINE ? '' : (lines.pop() ?? '');
    for (const line of lines) write(line);
  }
  if (rest !== '') write(rest);
}
