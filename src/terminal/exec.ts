import type { IncomingMessage } from 'node:http';
import type { ApiClient } from '../client/api-client.ts';
import { decodeFrames, encodeFrame, errorOfFrame, FRAME } from '../services/remote/stream-frames.ts';
import { resolveEnvironment } from './environment.ts';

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
  const queue: Uint8Array[] = [];
  let wake: () => void = () => {};
  let ended = false;
  const push = (frame: Uint8Array): void => {
    queue.push(frame);
    wake();
  };
  if (options.interactive) {
    process.stdin.on('data', (chunk: Buffer) => push(encodeFrame(FRAME.stdin, new Uint8Array(chunk))));
    process.stdin.on('end', () => {
      ended = true;
      wake();
    });
  } else ended = true;
  if (options.tty)
    process.stdout.on('resize', () =>
      push(encodeFrame(FRAME.resize, JSON.stringify({ columns: process.stdout.columns, rows: process.stdout.rows }))),
    );
  for (;;) {
    for (let next = queue.shift(); next; next = queue.shift()) yield next;
    if (ended) break;
    await new Promise<void>((resolve) => {
      wake = resolve;
    });
  }
  yield encodeFrame(FRAME.endOfInput);
}

/** Connects this terminal to a command in a replica, and takes over its exit code. */
export async function execInTask(client: ApiClient, task: string, words: string[], flags: ExecFlags): Promise<void> {
  const options = flags.detach ? { ...flags, interactive: false, tty: false } : flags;
  const tty = options.tty === true && process.stdin.isTTY === true && process.stdout.isTTY === true;
  const header = Buffer.from(
    JSON.stringify({
      command: words,
      env: resolveEnvironment(options),
      tty,
      interactive: options.interactive === true,
      detach: options.detach === true,
      user: options.user ?? '',
      workdir: options.workdir ?? '',
      size: tty && process.stdout.columns > 0 ? { columns: process.stdout.columns, rows: process.stdout.rows } : null,
    }),
  ).toString('base64url');
  if (tty) process.stdin.setRawMode(true);
  let response: IncomingMessage | undefined;
  try {
    response = await client.stream(
      'POST',
      `/v1/tasks/${encodeURIComponent(task)}/exec?slot=${options.slot}`,
      { 'content-type': 'application/x-task-org-frames', 'x-task-org-exec': header },
      input({ ...options, tty }),
    );
    for await (const frame of decodeFrames(response)) {
      if (frame.kind === FRAME.error) throw errorOfFrame(frame.body);
      if (frame.kind === FRAME.exit) {
        process.exitCode = (JSON.parse(new TextDecoder().decode(frame.body)) as { exitCode: number }).exitCode;
        break;
      }
      (frame.kind === FRAME.stderr ? process.stderr : process.stdout).write(frame.body);
    }
  } finally {
    if (tty) process.stdin.setRawMode(false);
    process.stdin.destroy();
    // The command has ended; input that never ends must not hold the connection, and so the program, open.
    response?.destroy();
  }
}
