import { fork } from 'node:child_process';
import { setTimeout as delay } from 'node:timers/promises';
import { killGroup } from '#adapters/process/send-signal.ts';
import { PendingRequests } from '#driver/pending-requests.ts';
import { formatDuration } from '#model/human-units.ts';
import type { Outcome } from '../core/commands.ts';
import {
  type Call,
  clip,
  type FromRunner,
  type Job,
  type Question,
  type Tested,
  type ToRunner,
} from '../runner/protocol.ts';
import type { RunProgress } from '../schemas.ts';

const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? '../runner/main.ts' : './offsite-runner.js', import.meta.url);
/** A process that waits for a dead network file system may not end even when killed. */
const EXIT_WAIT_MS = 2000;
const STDERR_LENGTH = 4096;

export interface RunnerOptions {
  readonly signal: AbortSignal;
  /** The longest time without progress. */
  readonly stallMs: number;
  onProgress?(progress: RunProgress): void;
  /** The runner is ended if it rejects. */
  onCall?(call: Call): Promise<void>;
  /** Gets the function that asks the runner of a `read` job. That rejects once the runner has failed or ended. */
  onStart?(ask: (question: Question) => Promise<unknown>): void;
  onCrash?(stderr: string): void;
}

const interrupted = (code: string, message: string): Outcome => ({ kind: 'interrupted', error: { code, message } });

/** Does a job in a child process. Resolves once that process and its rclone have been ended. */
export async function inRunner(job: Job, options: RunnerOptions): Promise<Outcome | Tested> {
  const { signal, stallMs } = options;
  const stopped = interrupted('aborted', 'it was stopped');
  if (signal.aborted) return stopped;
  const child = fork(PROGRAM, [], {
    detached: true,
    // V8 would otherwise keep enlarging its young generation during a long upload.
    execArgv: ['--max-semi-space-size=4'],
    serialization: 'advanced',
    stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
  });
  const { promise: outcome, resolve } = Promise.withResolvers<Outcome | Tested>();
  const send = (message: ToRunner): void => void child.send(message, () => {});
  const stall = setTimeout(
    () => resolve(interrupted('timeout', `it made no progress for ${formatDuration(stallMs)}`)),
    stallMs,
  );
  const onAbort = (): void => resolve(stopped);
  let stderr = '';
  signal.addEventListener('abort', onAbort);
  child.stderr?.setEncoding('utf8').on('data', (text: string) => (stderr = (stderr + text).slice(-STDERR_LENGTH)));
  child.on('error', ({ message }) => resolve({ kind: 'unable', error: { code: 'internal', message: clip(message) } }));
  const exited = new Promise<void>((done) =>
    child.once('exit', (code, killedBy) => {
      resolve(interrupted('runtime_failed', `its process ended with ${killedBy ?? `exit code ${code}`}`));
      done();
    }),
  );
  const questions = new PendingRequests<unknown>();
  void outcome.then((ended) =>
    questions.close(new Error('error' in ended ? ended.error.message : 'its process has ended')),
  );
  options.onStart?.((question) =>
    questions.request((id) => {
      stall.refresh();
      send({ question, id });
    }),
  );
  child.on('message', (message: FromRunner) => {
    if ('outcome' in message) return resolve(message.outcome);
    if ('answer' in message) return questions.resolve(message.id, message.answer);
    if ('progress' in message) {
      stall.refresh();
      return options.onProgress?.(message.progress);
    }
    options.onCall?.(message.call).then(
      () => send({ answered: message.id }),
      (error: Error) => resolve(interrupted('refused', clip(error.message))),
    );
  });
  if (child.pid !== undefined) send({ job });
  try {
    return await outcome;
  } finally {
    clearTimeout(stall);
    signal.removeEventListener('abort', onAbort);
    child.removeAllListeners('message');
    killGroup(child.pid);
    await Promise.race([exited, delay(EXIT_WAIT_MS, undefined, { ref: false })]);
    if (stderr !== '') options.onCrash?.(stderr);
  }
}
