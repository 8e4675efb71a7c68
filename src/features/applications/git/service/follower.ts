import { rm } from 'node:fs/promises';
import { join } from 'node:path';
import { commitAndApply, expectOk, metaOf } from '#services/api/context.ts';
import { nodeName } from '#services/api/views.ts';
import type { ClusterState } from '#core/state/types.ts';
import { hasCode } from '#model/errors.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { activeUpdates } from '#features/applications/stack-updates/model.ts';
import { hasServices, isDown, isRetryDue, linksOf, needsComparison } from '../core/link-state.ts';
import { recordPoll } from '../core/repositories.ts';
import { openCredentials } from '../credentials.ts';
import { describeError } from '../errors.ts';
import { type FetchState, fetchStates, fitted, type Link, links, type Repository, repositories } from '../model.ts';
import type { OtherStacks } from '../runner/protocol.ts';
import { Clone } from './clone.ts';
import { type Dependencies, deployStack, knownStack, whyNotNow } from './deploy-stack.ts';
import { Runner } from './runner.ts';

/** After failures the pauses double up to this, so that a server does not block the machine for refused logins. */
const MAX_PAUSE_MS = 15 * 60_000;
const FIRST_RETRY_MS = 5000;

export interface Paths {
  readonly socket: string;
  /** Each repository has a directory in it. */
  readonly clones: string;
}

function otherStacks(state: ClusterState, repository: string): OtherStacks {
  return {
    foreign: [...links.all(state)].flatMap(([stack, link]) => (link.repository === repository ? [] : stack)),
    deployed: [...stacks.all(state)].flatMap(([name, { source }]) =>
      hasServices(state, name) ? { name, source } : [],
    ),
  };
}

/** Follows one repository while this peer is the master. All progress is in the records, so a new master only polls again. */
export class Follower {
  readonly #name: string;
  readonly #deps: Dependencies;
  readonly #paths: Paths;
  readonly #stopping = new AbortController();
  readonly #runner = new Runner();
  #round: Promise<void> | undefined;
  /** Each has the time of the next attempt, and the number of failures in a row. */
  readonly #poll = { at: 0, failures: 0 };
  readonly #comparison = { at: 0, failures: 0 };
  /** The last request for a poll that a round has begun with. */
  #requested = 0;
  /** The last commit that was too large. It is downloaded and read again only on request. */
  #tooLarge: { id: string; cause: unknown } | undefined;

  constructor(name: string, deps: Dependencies, paths: Paths) {
    this.#name = name;
    this.#deps = deps;
    this.#paths = paths;
  }

  #isDue(stack: string, link: Link): boolean {
    const { api } = this.#deps;
    const state = api.driver.peer.state();
    if (needsComparison(state, stack, link)) return true;
    const isIdle = link.state === 'waiting' && !link.isMissing && activeUpdates.get(state, stack) === undefined;
    return (
      isIdle &&
      (link.approval !== undefined || !isDown(state, stack, link)) &&
      (link.retry ? isRetryDue(link.retry, api.clock.wall()) : whyNotNow(api, stack, link) === undefined)
    );
  }

  #dueStacks(): string[] {
    const all = linksOf(this.#deps.api.driver.peer.state(), this.#name);
    return all.flatMap(([stack, link]) => (this.#isDue(stack, link) ? stack : []));
  }

  /** Begins a round if one is due and none runs. */
  tick(): void {
    const { driver, clock, log } = this.#deps.api;
    const { requested = 0, served = 0 } = fetchStates.get(driver.peer.state(), this.#name) ?? {};
    const now = clock.mono();
    if (this.#round !== undefined) return;
    const mayRetry = now >= this.#comparison.at;
    const polls = now >= this.#poll.at || (requested > served && (requested > this.#requested || mayRetry));
    if (!polls && !(mayRetry && this.#dueStacks().length > 0)) return;
    this.#requested = requested;
    this.#round = this.#run(polls)
      .finally(this.#runner.end)
      .catch((error: unknown) => {
        if (!this.#stopping.signal.aborted)
          log.warn({ repository: this.#name, error: describeError(error) }, 'a repository will be read again');
        return false;
      })
      .then((isDone) => {
        this.#schedule(this.#comparison, isDone, isDone ? 0 : FIRST_RETRY_MS);
        this.#round = undefined;
      });
  }

  #schedule(timer: { at: number; failures: number }, hasSucceeded: boolean, pauseMs: number): void {
    timer.failures = hasSucceeded ? 0 : timer.failures + 1;
    const longer = Math.min(pauseMs * 2 ** Math.max(0, timer.failures - 1), MAX_PAUSE_MS);
    timer.at = this.#deps.api.clock.mono() + Math.max(pauseMs, longer);
  }

  /** Resolves with false if a stack has to be compared again. */
  async #run(polls: boolean): Promise<boolean> {
    const { api } = this.#deps;
    const { signal } = this.#stopping;
    const read = () => [repositories, fetchStates].map((table) => table.get(api.driver.peer.state(), this.#name));
    const [repository, fetched] = read() as [Repository | undefined, FetchState | undefined];
    if (repository === undefined || fetched === undefined) return true;
    const credentials = openCredentials(api.dataKeys, repository);
    const clone = new Clone(this.#paths.clones, repository, credentials, signal);
    const { version, requested, served } = fetched;
    const record = (fields: Pick<Parameters<typeof recordPoll.create>[1], 'error' | 'scan' | 'hostKey'>) =>
      commitAndApply(
        api,
        `repository ${this.#name}`,
        recordPoll.create(metaOf(api), { name: this.#name, version, served: polls ? requested : served, ...fields }),
      );
    const isRequested = polls && requested > served;
    if (isRequested) this.#runner.start();
    const { head, error, isNew } = await this.#fetch(clone, repository, fetched, polls, isRequested);
    const offered = repository.hostKey === undefined && polls ? await clone.offeredHostKey() : undefined;
    const outcome = { ...(error !== undefined && { error }), ...(offered !== undefined && { hostKey: offered }) };
    const isDue = this.#dueStacks().length > 0;
    if (head === undefined || !(isNew || isRequested || isDue)) {
      // A poll that finds nothing new writes nothing.
      if (isRequested || offered !== undefined || (error === undefined) !== (fetched.error === undefined))
        await record(outcome);
      return !isDue;
    }
    const { sopsKey, variables = {}, envFiles = {} } = credentials;
    const work = join(clone.directory, 'work');
    const source = {
      ...{ socket: this.#paths.socket, gitDir: clone.gitDir, commit: head.commit.id },
      ...{ root: join(work, this.#name), sopsKey, environment: { variables, envFiles } },
    };
    try {
      expectOk(await api.driver.readCurrent(), `repository ${this.#name}`);
      const known = linksOf(api.driver.peer.state(), this.#name).map(([stack, link]) => knownStack(stack, link));
      const found = await this.#runner
        .ask('scan', {
          source,
          patterns: repository.paths,
          known,
          cluster: otherStacks(api.driver.peer.state(), this.#name),
        })
        .catch(async (cause: unknown) => {
          signal.throwIfAborted();
          // A power cut may have damaged the clone.
          if (!hasCode(cause, 'too_large')) await clone.discard();
          else this.#tooLarge = { id: head.id, cause };
          this.#schedule(this.#poll, false, repository.pollMs);
          await record({ ...outcome, error: fitted(describeError(cause)) });
          throw cause;
        });
      await record({ ...outcome, scan: { ...head, ...found } });
      let isDone = true;
      for (const stack of this.#dueStacks()) {
        const link = links.get(api.driver.peer.state(), stack);
        if (link === undefined || !this.#isDue(stack, link)) continue;
        const round = { ...this.#deps, runner: this.#runner, source, signal };
        isDone = (await deployStack(round, stack, link).catch(() => signal.throwIfAborted())) === true && isDone;
      }
      return isDone;
    } finally {
      // It must not write to the checkout while that is deleted.
      this.#runner.end();
      await rm(work, { recursive: true, force: true });
    }
  }

  /** `head` is the commit to work with. While the server is down, that is the recorded one, if this machine has it. */
  async #fetch(clone: Clone, repository: Repository, fetched: FetchState, polls: boolean, isRequested: boolean) {
    const { api } = this.#deps;
    const recorded = async () => {
      const head = await clone.head();
      return head?.id === fetched.head?.id && !fetched.isFirstScan ? head : undefined;
    };
    const local = polls ? undefined : await recorded();
    if (!polls && (local !== undefined || fetched.error !== undefined))
      return { head: local, error: fetched.error?.message };
    try {
      // A request usually announces a commit. After a failure, the poll names the cause with one connection.
      const refreshed = isRequested && fetched.error === undefined ? await clone.refresh() : undefined;
      const id = refreshed?.id ?? (await clone.poll());
      const isNew = id !== fetched.head?.id || fetched.error !== undefined;
      const isNeeded = isNew || isRequested || this.#dueStacks().length > 0;
      if (isRequested) this.#tooLarge = undefined;
      if (id === this.#tooLarge?.id) {
        this.#schedule(this.#poll, true, repository.pollMs);
        return { head: await recorded(), error: fitted(describeError(this.#tooLarge.cause)) };
      }
      if (isNeeded) this.#runner.start();
      if (isNeeded && (refreshed ?? (await clone.head()))?.id !== id)
        await clone.fetch(id).catch((cause: unknown) => {
          if (hasCode(cause, 'too_large')) this.#tooLarge = { id, cause };
          throw cause;
        });
      this.#schedule(this.#poll, true, repository.pollMs);
      return { head: isNeeded ? (refreshed ?? (await clone.head())) : undefined, isNew };
    } catch (cause) {
      this.#stopping.signal.throwIfAborted();
      this.#schedule(this.#poll, false, repository.pollMs);
      const error = fitted(`on ${nodeName(api.driver.peer, api.self)}, ${describeError(cause)}`);
      return { head: await recorded(), error };
    }
  }

  async stop(): Promise<void> {
    this.#stopping.abort();
    this.#runner.end();
    await this.#round;
  }
}
