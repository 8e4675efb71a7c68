import { setTimeout as delay } from 'node:timers/promises';
import { serialQueue } from '#driver/serial-queue.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { Agreement } from './agreement.ts';
import { toLatin1 } from './entries.ts';
import { Mirror } from './mirror.ts';
import type { SyncConfig, SyncStatus, VolumeSession } from './model.ts';
import { type Outcome, runPass, SETTLE_MS } from './pass.ts';
import type { TreeAccess } from './protocol.ts';
import type { ReplacedFiles } from './replaced-files.ts';
import { Tree } from './tree.ts';

// Keeps one folder of this machine and its volume in agreement: decides when a pass runs. See README.md.

/** Lets the steps of an editor's save end. */
const DEBOUNCE_MS = 40;
/** How long a replaced directory is left alone while files keep arriving in it. */
const MAX_WAIT_MS = 5_000;
const RETRY_MS = { first: 500, max: 15_000 };
const FLUSH_PASSES = 5;
/** The pause after a pass, which bounds what a busy file costs. Planning takes time for each file of a tree, so the pause grows with it. */
const REST = { minMs: 200, perPlanMs: 20 };

/** The agent's part. */
export interface Surroundings {
  /** Opens the volume, unless it is open or has been deleted. */
  connect(): Promise<VolumeSession | 'gone'>;
  readonly volume: TreeAccess;
  release(): Promise<unknown>;
  /** Resolves once these files of the application may be deleted. */
  beforeDeletion(names: readonly string[]): Promise<unknown>;
  /** Turns the folder into a mount and stops this synchronizer, if it can. */
  promote(): Promise<unknown>;
  onStatus(status: SyncStatus): void;
}

export class Synchronizer {
  readonly #directory: string;
  readonly #world: Surroundings;
  readonly #tree: Tree;
  readonly #host: Mirror;
  readonly #agreement: Agreement;
  readonly #replaced: ReplacedFiles;
  readonly #inTurn = serialQueue();
  readonly #stopping = new AbortController();
  #volume: { readonly id: number; readonly mirror: Mirror; readonly keptAt: Map<string, number> } | undefined;
  #timer: { readonly at: number; readonly handle: NodeJS.Timeout } | undefined;
  /** The next pass must look at the volume, even if the host has not changed. */
  #isDue = true;
  #last: Outcome = {};
  #restsUntil = 0;
  #retryMs = RETRY_MS.first;
  #waitsSince: number | undefined;

  constructor(config: SyncConfig, replaced: ReplacedFiles, world: Surroundings) {
    this.#directory = config.directory;
    this.#world = world;
    const names = toLatin1(config.directory).split('/').slice(1);
    this.#tree = new Tree({ anchor: '/', names }, false, () => this.#schedule(DEBOUNCE_MS));
    this.#host = new Mirror('host', this.#tree.access);
    this.#agreement = new Agreement(config);
    this.#replaced = replaced;
    this.#schedule(0);
  }

  /** The volume has changed, or may have. */
  wake(): void {
    this.#isDue = true;
    this.#retryMs = RETRY_MS.first;
    this.#schedule(DEBOUNCE_MS);
  }

  /**
   * Resolves once the edits made so far have crossed. With `fill`, a missing path is created, and a new conflict is an error.
   * Throws unreachable if another attempt may help.
   */
  flush(fill: boolean): Promise<void> {
    return this.#inTurn(async () => {
      let outcome: Outcome = { againInMs: 0 };
      for (let i = 0; i < FLUSH_PASSES && outcome.againInMs !== undefined && outcome.problem === undefined; i++) {
        if (this.#stopping.signal.aborted) return;
        outcome = await this.#run(true, fill);
      }
      const { problem, undelivered, isInterrupted } = outcome;
      if (problem !== undefined || undelivered !== undefined)
        throw new TaskOrgError(
          isInterrupted ? 'unreachable' : 'runtime_failed',
          problem ?? `${undelivered} keeps changing`,
        );
      const fresh = this.#agreement.conflicts.filter(({ isReported }) => !isReported);
      if (!fill || fresh[0] === undefined) return;
      for (const conflict of fresh) conflict.isReported = true;
      await this.#agreement.save();
      throw new TaskOrgError(
        'refused',
        `a file was changed on both sides, or a large one was replaced; the other version is ${fresh[0].file}`,
      );
    });
  }

  /** Resolves once the host's tree is no longer written. */
  stop(): Promise<void> {
    this.#stopping.abort(new TaskOrgError('aborted', 'it is no longer synchronized'));
    clearTimeout(this.#timer?.handle);
    return this.#tree.close();
  }

  #schedule(inMs: number): void {
    const at = Math.max(performance.now() + inMs, this.#restsUntil);
    if (this.#stopping.signal.aborted || (this.#timer !== undefined && this.#timer.at <= at)) return;
    clearTimeout(this.#timer?.handle);
    const run = async (): Promise<void> => {
      if (this.#timer?.handle !== handle) return;
      this.#timer = undefined;
      await this.#run(false, false);
    };
    const handle = setTimeout(() => void this.#inTurn(run), Math.max(0, at - performance.now()));
    this.#timer = { at, handle };
  }

  /** Runs a pass, reports its outcome and plans the next. Never rejects. */
  async #run(isFlush: boolean, fill: boolean): Promise<Outcome> {
    let outcome = this.#last;
    let isNeeded = true;
    try {
      await this.#agreement.load();
      isNeeded = (await this.#host.scan(this.#agreement.base, isFlush)) || this.#isDue || isFlush;
      this.#isDue = false;
      if (isNeeded) outcome = await this.#withVolume(isFlush, fill);
      await this.#agreement.forgetResolvedConflicts();
    } catch (error) {
      await this.#release().catch(() => {});
      outcome = { problem: toTaskOrgError(error).message, againInMs: this.#retryMs, isInterrupted: true };
    }
    if (this.#stopping.signal.aborted) return {};
    const { problem, planMs = 0, againInMs } = outcome;
    if (isNeeded) {
      this.#restsUntil = performance.now() + REST.minMs + REST.perPlanMs * planMs;
      const isSteady = problem === undefined && this.#volume !== undefined;
      this.#retryMs = isSteady ? RETRY_MS.first : Math.min(2 * this.#retryMs, RETRY_MS.max);
      this.#isDue ||= againInMs !== undefined;
      if (againInMs !== undefined) this.#schedule(againInMs);
    }
    this.#last = outcome;
    const conflicts = this.#agreement.conflicts.map(({ file }) => file);
    this.#world.onStatus({ problem, conflicts });
    return outcome;
  }

  async #withVolume(isFlush: boolean, fill: boolean): Promise<Outcome> {
    const session = await this.#world.connect();
    if (session === 'gone')
      return await this.#agreement.forget().then(() => ({ problem: 'the cluster no longer has its volume' }));
    if (this.#volume?.id !== session.id)
      this.#volume = { id: session.id, mirror: new Mirror('volume', this.#world.volume), keptAt: new Map() };
    const { mirror, keptAt } = this.#volume;
    await mirror.scan(this.#agreement.base, isFlush);
    const outcome = await runPass({
      directory: this.#directory,
      agreement: this.#agreement,
      mirrors: { host: this.#host, volume: mirror },
      replaced: this.#replaced,
      keptAt,
      session,
      isFlush,
      fill,
      mayWait: performance.now() - (this.#waitsSince ?? Infinity) < MAX_WAIT_MS,
      isGuarded: this.#last.next === 'guard',
      signal: this.#stopping.signal,
    });
    this.#waitsSince = outcome.next === 'wait' ? (this.#waitsSince ?? performance.now()) : undefined;
    if (outcome.next === 'guard') await this.#world.beforeDeletion(outcome.deleted ?? []);
    if (!session.isRunning) await this.#release();
    if (outcome.next === 'promote') return await this.#promote();
    // It takes a mount to open the volume of a stopped service, so a problem waits for the next event there.
    if (outcome.problem !== undefined) return session.isWanted ? { ...outcome, againInMs: this.#retryMs } : outcome;
    if (session.isWanted && !session.isRunning) this.#awaitStart();
    return outcome;
  }

  async #release(): Promise<void> {
    this.#volume = undefined;
    await this.#world.release();
  }

  /** No event says when a service that the records want has begun to run. */
  #awaitStart(): void {
    this.#isDue = true;
    this.#schedule(this.#retryMs);
  }

  /** Waits for a moment without edits, because a later edit would stay among the originals. */
  async #promote(): Promise<Outcome> {
    await delay(Math.max(0, this.#host.changedAt + SETTLE_MS - performance.now()));
    if (await this.#host.scan(this.#agreement.base, true)) return { againInMs: 0 };
    await this.#world.promote();
    return { againInMs: 0 };
  }
}
