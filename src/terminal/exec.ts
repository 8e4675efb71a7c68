import { PassThrough } from 'node:stream';
import type { ApiClient } from '#client/api-client.ts';
import { streamExec } from '#client/exec.ts';
import { replicaCauseOf } from '#model/released/causes.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { encodeFrame, FRAME } from '#services/remote/stream-frames.ts';
import { resolveEnvironment } from './environment.ts';

const SILENCE_MS = 2000;

export interface ExecFlags {
  detach?: boolean;
  interactive?: boolean;
  tty?: boolean;
  env: string[];
  envFile: string[];
  user?: string;
  workdir?: string;
  slot: number;
}

/** Input of the terminal (or pipe) as frames; window changes as resize frames. */
async function* input(options: ExecFlags): AsyncGenerator<Uint8Array> {
  if (options.interactive) {
    const frames = new PassThrough({ objectMode: true });
    // A dump that is piped in may be larger than the memory.
    process.stdin.on('data', (chunk: Buffer) => frames.write(encodeFrame(FRAME.stdin, chunk)) || process.stdin.pause());
    frames.on('drain', () => process.stdin.resume());
    process.stdin.on('end', () => frames.end());
    if (options.tty)
      process.stdout.on('resize', () => {
        const { columns, rows } = process.stdout;
        if (frames.writable) frames.write(encodeFrame(FRAME.resize, JSON.stringify({ columns, rows })));
      });
    yield* frames;
  }
  yield encodeFrame(FRAME.endOfInput);
}

/** Says once for each freeze why a silent command waits. Output restarts the timer, which ends with `signal`. */
function explainFreezes(client: ApiClient, task: string, slot: number, signal: AbortSignal): NodeJS.Timeout {
  let wasFrozen = false;
  async function check(): Promise<void> {
    const { name, slots } = await client.get<TaskView>(`/v1/tasks/${encodeURIComponent(task)}`, signal);
    const isFrozen = slots.some((one) => one.slot === slot && replicaCauseOf(one)?.kind === 'frozen');
    const text = `${name} is frozen, because its lease has expired. The command waits, and fails if the replica is replaced. See task-org why ${name}`;
    if (isFrozen && !wasFrozen) process.stderr.write(`${escapeLine(text)}\n`);
    wasFrozen = isFrozen;
  }
  // If the peer is gone, the command's own connection reports that.
  const timer = setTimeout(async () => {
    await check().catch(() => {});
    if (!signal.aborted) timer.refresh();
  }, SILENCE_MS);
  signal.addEventListener('abort', () => clearTimeout(timer));
  return timer;
}

/** Connects this terminal to a command in a replica, and takes over its exit code. */
export async function execInTask(client: ApiClient, task: string, words: string[], flags: ExecFlags): Promise<void> {
  const options = flags.detach ? { ...flags, interactive: false, tty: false } : flags;
  const tty = options.tty === true && process.stdin.isTTY === true && process.stdout.isTTY === true;
  const request = {
    command: words,
    env: resolveEnvironment(options),
    tty,
    interactive: options.interactive === true,
    detach: options.detach === true,
    user: options.user ?? '',
    workdir: options.workdir ?? '',
    size: tty && process.stdout.columns > 0 ? { columns: process.stdout.columns, rows: process.stdout.rows } : null,
  };
  if (tty) process.stdin.setRawMode(true);
  const ended = new AbortController();
  const silence = explainFreezes(client, task, options.slot, ended.signal);
  try {
    process.exitCode = await streamExec(client, {
      task,
      slot: options.slot,
      options: request,
      input: input({ ...options, tty }),
      onOutput: ({ stream, data }) => {
        silence.refresh();
        process[stream].write(data);
      },
    });
  } finally {
    ended.abort();
    if (tty) process.stdin.setRawMode(false);
    process.stdin.destroy();
  }
}
