import { type ChildProcess, fork } from 'node:child_process';
import { join } from 'node:path';
import { Calls, type Message } from './calls.ts';
import { SYNC_DIRECTORY } from './model.ts';
import type { HomeMethods, ProcessMethods } from './protocol.ts';

const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? './main.ts' : './folder-sync.js', import.meta.url);
/** Each folder has one system call under way at most, and one on a stalled volume must not hold up the others. */
const THREADS = 32;
const IDLE_MS = 20_000;

/** Something that needs the process. */
export interface ProcessUser {
  /** The process has died, and with it everything that was opened there. */
  onExit(): void;
  onTreeChanged?(id: number): void;
}

/** The agent's end of this machine's sync process, which runs only while it has users. */
export class SyncProcess {
  /** Answers the calls of the synchronizers. */
  home: HomeMethods | undefined;
  readonly #dataDir: string;
  readonly #users = new Set<ProcessUser>();
  #running: { readonly child: ChildProcess; readonly calls: Calls<ProcessMethods> } | undefined;
  #idle: NodeJS.Timeout | undefined;
  #lastTreeId = 0;

  constructor(dataDir: string) {
    this.#dataDir = dataDir;
  }

  readonly newTreeId = (): number => ++this.#lastTreeId;

  /** Starts the process if need be. The calls fail for good once it has died. */
  attach(user: ProcessUser): Calls<ProcessMethods> {
    clearTimeout(this.#idle);
    this.#users.add(user);
    this.#running ??= this.#start();
    return this.#running.calls;
  }

  detach(user: ProcessUser): void {
    if (this.#users.delete(user) && this.#users.size === 0) this.#idle = setTimeout(() => this.stop(), IDLE_MS).unref();
  }

  stop(): void {
    this.#running?.calls.close('the peer is stopping');
    this.#running?.child.kill('SIGKILL');
    this.#running = undefined;
  }

  #start(): { child: ChildProcess; calls: Calls<ProcessMethods> } {
    const child = fork(PROGRAM, [join(this.#dataDir, SYNC_DIRECTORY)], {
      cwd: '/',
      env: { ...process.env, UV_THREADPOOL_SIZE: String(THREADS) },
      execArgv: ['--max-semi-space-size=2'],
      serialization: 'advanced',
      stdio: 'ignore',
    });
    const names = ['connect', 'operate', 'release', 'beforeDeletion', 'promote', 'report'] as const;
    const calls = new Calls<ProcessMethods>((message) => child.send(message, () => {}), {
      ...Object.fromEntries(names.map((name) => [name, (body: never) => this.home?.[name](body)])),
      treeChanged: (id: number) => {
        for (const user of this.#users) user.onTreeChanged?.(id);
      },
    });
    const onExit = (): void => {
      if (this.#running?.child !== child) return;
      calls.close('the sync process has ended');
      this.stop();
      const users = [...this.#users];
      this.#users.clear();
      for (const user of users) user.onExit();
    };
    child.on('message', (message) => calls.receive(message as Message));
    child.on('error', onExit).on('disconnect', onExit).unref();
    child.channel?.unref();
    return { child, calls };
  }
}
