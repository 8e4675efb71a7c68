import { fork } from 'node:child_process';

// Seeds are simulated by several processes side by side: each takes a job, answers with one message, and takes the next.

/** Messages live for a moment: a larger nursery costs memory and saves most of the collector's work. */
const YOUNG_SPACE = '--max-semi-space-size=64';

export interface WorkerPool<Job, Answer> {
  readonly workers: number;
  /** What makes this program a worker: one that listens to `process.on('message')`. */
  readonly args: readonly string[];
  /** Undefined: no more. */
  next(): Job | undefined;
  answered(answer: Answer): void;
  /** A worker ended by itself, with this job in hand. */
  failed(job: Job | undefined, code: number | null): void;
}

/** Resolves when every worker has ended. */
export async function runWorkerPool<Job extends object, Answer>(crew: WorkerPool<Job, Answer>): Promise<void> {
  await Promise.all(
    Array.from({ length: crew.workers }, () => {
      const child = fork(process.argv[1] as string, crew.args, {
        stdio: ['ignore', 'inherit', 'inherit', 'ipc'],
        execArgv: [...process.execArgv, YOUNG_SPACE],
      });
      let job: Job | undefined;
      const give = (): void => {
        job = crew.next();
        if (job === undefined) child.disconnect();
        else child.send(job);
      };
      child.on('message', (answer: Answer) => {
        crew.answered(answer);
        give();
      });
      give();
      return new Promise<void>((resolve) =>
        child.once('exit', (code) => {
          if (code !== 0) crew.failed(job, code);
          resolve();
        }),
      );
    }),
  );
}
