import { readdir } from 'node:fs/promises';
import { parse } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { ignoreEnoent, toTaskOrgError } from '#model/errors.ts';
import type { FeatureContext } from '#features/context.ts';
import { ownClient } from './context.ts';
import { movesDir } from './directory.ts';
import { Journal } from './journal.ts';
import { settle } from './settle.ts';
import { adoptions } from '#core/state/adoptions.ts';
import { commit } from '#services/commit.ts';
import { endAdoption } from '../core.ts';

const POLL_MS = 500;
const RETRY_MS = 2000;

/** Takes over the moves of commands that have died. The watcher is idle while there is no move. */
export class MoveWatcher {
  readonly #ctx: FeatureContext;
  readonly #closing = new AbortController();
  readonly #watching = new Map<string, Promise<void>>();
  readonly #problems = new Map<string, string>();

  constructor(ctx: FeatureContext) {
    this.#ctx = ctx;
  }

  /** Begins to watch every move that has a journal or a lock file. */
  async start(): Promise<void> {
    const files = ((await readdir(movesDir(this.#ctx.dataDir)).catch(ignoreEnoent)) ?? []).map((file) => parse(file));
    for (const { name: stack } of files.filter(({ ext }) => ext === '.json' || ext === '.lock'))
      if (!this.#watching.has(stack))
        this.#watching.set(
          stack,
          this.#watch(stack).finally(() => this.#watching.delete(stack)),
        );
  }

  problems(): string[] {
    return [...this.#problems.values()].slice(0, 3);
  }

  async stop(): Promise<void> {
    this.#closing.abort();
    await Promise.all(this.#watching.values());
  }

  async #watch(stack: string): Promise<void> {
    const { log, onHostChanged } = this.#ctx;
    const { signal } = this.#closing;
    while (!signal.aborted) {
      try {
        if (await this.#takeOver(stack)) break;
        await delay(POLL_MS, undefined, { signal });
      } catch (error) {
        if (signal.aborted) return;
        const problem = `an interrupted move of stack ${stack} cannot be completed: ${toTaskOrgError(error).message}`;
        if (problem !== this.#problems.get(stack))
          log.warn({ stack, error: String(error) }, 'a move is not complete; retrying');
        this.#problems.set(stack, problem.slice(0, 1000));
        onHostChanged();
        await delay(RETRY_MS, undefined, { signal }).catch(() => {});
      }
    }
    if (this.#problems.delete(stack)) onHostChanged();
  }

  /** A command that dies during its first copy leaves no journal, but its adoption record would block other operations. */
  async #cancelCopy(stack: string): Promise<void> {
    const { driver, clock } = this.#ctx;
    const { self, state } = driver.peer;
    const { phase, attempt, node } = adoptions.get(state(), stack) ?? {};
    if (phase !== 'copying' || !attempt || node !== self) return;
    const cancel = endAdoption.create({ by: self, at: clock.wall() }, { stack, attempt, outcome: 'cancelled' });
    await commit(driver, `the end of the adoption of ${stack}`, cancel);
  }

  /** Settles the stack's move. Returns false while the command still holds the lock. */
  async #takeOver(stack: string): Promise<boolean> {
    const { dataDir, log } = this.#ctx;
    const journal = await Journal.lock(dataDir, stack);
    if (journal === undefined) return false;
    try {
      const client = ownClient(dataDir);
      const say = (text: string): void => log.info({ stack, text }, 'completing an interrupted move');
      await settle({ client, journal, say, signal: this.#closing.signal });
      await this.#cancelCopy(stack);
      return true;
    } finally {
      journal.release();
    }
  }
}
