import { type ChildProcess, fork } from 'node:child_process';
import { once } from 'node:events';
import { join } from 'node:path';
import { fixturePath } from '#test/fixtures/failing-file.ts';
import { UnixHttp } from '#test/fixtures/unix-http.ts';

export interface Invocation {
  readonly args: readonly string[];
  readonly cwd: string;
  readonly env: Readonly<Record<string, string>>;
  /** In a process that has run no other command. */
  readonly isFresh: boolean;
  /** Kills the command with SIGKILL. */
  readonly signal: AbortSignal;
}

export interface Result {
  /** Null if it was killed. */
  readonly code: number | null;
  /** Standard output and error, interleaved. */
  readonly output: string;
}

/** Sends a request as the page or a program does, and gives it an exit code. The signal closes its connection. */
export async function sendRequest(
  socketPath: string,
  [method = '', path = '']: readonly string[],
  signal: AbortSignal,
): Promise<Result> {
  const http = new UnixHttp(socketPath);
  try {
    const { status, body } = await http.request(method, path, { signal, timeoutMs: 600_000 });
    return { code: status < 400 ? 0 : 1, output: `${status} ${body}` };
  } catch (error) {
    return { code: signal.aborted ? null : 1, output: String(error) };
  } finally {
    http.close();
  }
}

/** Runs a build's `task-org.js` without a terminal, in processes that are reused: a start costs several times as much as a command. */
export class CommandLine {
  readonly #program: string;
  readonly #env: NodeJS.ProcessEnv;
  readonly #all = new Set<ChildProcess>();
  readonly #idle: ChildProcess[] = [];
  #isClosed = false;

  constructor(dist: string, compileCache: string) {
    this.#env = { NODE_COMPILE_CACHE: compileCache, ...process.env };
    this.#program = join(dist, 'task-org.js');
  }

  run({ args, cwd, env, isFresh, signal }: Invocation): Promise<Result> {
    // After an interruption, the sequences end here.
    if (this.#isClosed) return new Promise(() => {});
    const child = (isFresh ? undefined : this.#idle.pop()) ?? this.#start();
    return new Promise((resolve) => {
      let output = '';
      const kill = (): void => void child.kill('SIGKILL');
      const finish = (code: number | null): void => {
        signal.removeEventListener('abort', kill);
        child.off('message', onMessage).off('close', finish).stderr?.off('data', onText);
        resolve({ code, output });
      };
      const onText = (text: unknown): void => {
        output += text;
      };
      const onMessage = (message: { text: string } | { code: number }): void => {
        if ('text' in message) return onText(message.text);
        if (!child.killed) this.#idle.push(child);
        finish(message.code);
      };
      signal.addEventListener('abort', kill);
      child.on('message', onMessage).on('close', finish).stderr?.on('data', onText);
      child.send({ args, cwd, env });
    });
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await Promise.all([...this.#all].map((child) => child.kill('SIGKILL') && once(child, 'close')));
  }

  #start(): ChildProcess {
    const child = fork(fixturePath('command-server.mjs'), [this.#program], {
      env: this.#env,
      execArgv: [],
      stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
    });
    this.#all.add(child);
    // Sending fails if the command was killed at once; `close` reports that.
    child.on('error', () => {});
    return child.once('close', () => {
      this.#all.delete(child);
      if (this.#idle.includes(child)) this.#idle.splice(this.#idle.indexOf(child), 1);
    });
  }
}
