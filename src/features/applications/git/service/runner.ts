import { RequestProcess } from '#adapters/process/request-process.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { Answer, Answers, Request, Requests } from '../runner/protocol.ts';

const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? '../runner/main.ts' : './git-runner.js', import.meta.url);
/** A request that takes longer ends the process, so that one stack does not hold up the others. */
const TIMEOUT_MS = 10 * 60_000;

/** The process that reads a commit. It starts with the first request, and again after a request has ended it. */
export class Runner {
  #process: RequestProcess<Request, Answer> | undefined;

  /** Call it early, so that the process loads its code while a commit is downloaded. */
  start(): RequestProcess<Request, Answer> {
    this.#process ??= new RequestProcess(PROGRAM, () => (this.#process = undefined));
    return this.#process;
  }

  async ask<T extends keyof Requests>(type: T, request: Requests[T]): Promise<Answers[T]> {
    const timer = setTimeout(this.end, TIMEOUT_MS);
    const answer = await this.start()
      .ask({ type, ...request } as Request)
      .catch((cause: unknown) => {
        throw new TaskOrgError('aborted', 'the process that reads its files has ended or timed out', { cause });
      })
      .finally(() => clearTimeout(timer));
    if ('result' in answer) return answer.result as Answers[T];
    throw new TaskOrgError(answer.error.code, answer.error.message, { retryable: answer.error.retryable });
  }

  readonly end = (): void => this.#process?.end();
}
