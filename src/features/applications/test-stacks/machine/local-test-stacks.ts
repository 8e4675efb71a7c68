import type { DesiredReplica } from '#core/reconcile/types.ts';
import { peerName } from '#core/state/peer-name.ts';
import { pollUntil, retry } from '#driver/retry.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { TaskOrgError } from '#model/errors.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { PreStartHook } from '#ports/replica-hooks.ts';
import { startRounds } from '#services/rounds.ts';
import type { SpaceItem } from '#storage/blobs/space-keeper.ts';
import { endTestStack } from '../core/commands.ts';
import { testStacks } from '../model.ts';
import { testStacksOfExpiredBackups } from './kept-snapshots.ts';
import { testStacksDirectory, testStackDirectory, namesIn, tasksIn } from './layout.ts';
import type { MachineContext } from './parts.ts';
import { removeTestStackData } from './removal.ts';
import { engineDisks, needsOf, shortageOf, spareBytes, usedBytes } from './room.ts';
import { TestStackData } from './test-stack-data.ts';
import type { DataPlan, TestStackFault } from './messages.ts';

// While test stacks use this machine's disk, a round compares them with the records and with the free space.

const ROUND_MS = 500;
/** For the engine's answers, and for a test stack to give its space back. */
const WAIT_MS = 10_000;
/** Progress is gossiped to all machines, so a quick start reports none. */
const QUIET_MS = 500;
/** Between two attempts to remove a test stack's data, and between the ends of two test stacks for lack of space. */
const PAUSE_MS = 2000;
/** An engine removes containers in the background, so the first attempts may find their volumes in use. */
const FAILURES_BEFORE_WARNING = 5;
const STOP_ATTEMPTS = 10;
const MAX_REASON_LENGTH = 512;

export class LocalTestStacks {
  readonly #ctx: MachineContext;
  readonly #running = new Map<string, TestStackData>();
  /** The test stacks that this machine wants to end, with the reasons, until their records and directories are gone. */
  readonly #ending = new Map<string, string>();
  readonly #inTurn = serialQueue();
  #rounds: ReturnType<typeof startRounds> | undefined;
  readonly #failures = new Map<string, { readonly count: number; readonly retryAt: number }>();
  #engineDisks: readonly string[] = [];
  #nextEndAt = 0;
  #isStopped = false;

  /** `interrupted` are the test stacks that an earlier agent has left. */
  constructor(ctx: MachineContext, interrupted: Iterable<string>) {
    this.#ctx = ctx;
    for (const name of interrupted) this.#ending.set(name, `the peer of ${this.#machine()} has restarted`);
  }

  async prepare(replica: DesiredReplica, { signal, onProgress }: Parameters<PreStartHook>[1]): Promise<DesiredReplica> {
    // Also for a test stack that has ended, because an earlier hook may have created its directory again.
    this.watch();
    const testStack = testStacks.get(this.#ctx.driver.peer.state(), replica.spec.stack ?? '');
    if (testStack === undefined || this.#ending.has(testStack.name) || this.#isStopped)
      throw new TaskOrgError('refused', 'the test stack that it belongs to is ending');
    const running =
      this.#running.get(testStack.name) ??
      new TestStackData(this.#ctx, testStack, (reason) => this.#end(testStack.name, reason));
    this.#running.set(testStack.name, running);
    let isReported = false;
    const timer = setTimeout(() => {
      isReported = true;
      onProgress('putting the data of its backups in place', { kind: 'filling' });
    }, QUIET_MS);
    try {
      if (replica.spec.runtime === 'docker') this.#engineDisks = await engineDisks(this.#ctx, signal);
      return await running.prepare(replica, signal);
    } finally {
      clearTimeout(timer);
      if (isReported) onProgress('');
    }
  }

  faultOf(name: string): TestStackFault | undefined {
    const reason = this.#ending.get(name);
    return reason === undefined ? this.#running.get(name)?.fault() : { reason, isDamaged: false };
  }

  async whyNoRoom(data: DataPlan, signal: AbortSignal): Promise<string | undefined> {
    return await shortageOf(this.#ctx, await needsOf(this.#ctx, data, signal), signal);
  }

  /** The largest first. */
  async spaceItems(): Promise<SpaceItem[]> {
    const items = this.#names().map(async (name): Promise<SpaceItem> => {
      const bytes = await usedBytes(testStackDirectory(this.#ctx.dataDir, name));
      const release = async (signal: AbortSignal): Promise<boolean> => {
        this.#endForSpace(name);
        const isGone = (): boolean => !this.#ending.has(name);
        return (await pollUntil(isGone, { everyMs: ROUND_MS / 10, timeoutMs: WAIT_MS, signal })) === true;
      };
      return { kind: 'stack-copy', id: name, bytes, release };
    });
    return (await Promise.all(items)).sort((a, b) => b.bytes - a.bytes);
  }

  watch(): void {
    const { clock, log } = this.#ctx;
    if (this.#isStopped) return;
    this.#rounds ??= startRounds(
      { clock, pauseMs: ROUND_MS },
      () => this.#inTurn(() => this.#round()),
      (error) => log.debug({ error: String(error) }, 'the test stacks on this machine were not reviewed'),
    );
  }

  /** The mounts end with this agent, so the test stacks do too. The next agent removes whatever is left. */
  async stop(): Promise<void> {
    if (this.#isStopped) return;
    this.#isStopped = true;
    void this.#rounds?.stop();
    const signal = AbortSignal.timeout(WAIT_MS);
    const removeAll = async (): Promise<void> => {
      for (const name of this.#names()) {
        for (const { runtime, replicaId } of await this.#replicasOf(name)) await runtime.kill(replicaId, signal);
        await this.#remove(name);
      }
    };
    // A container that the engine is still removing keeps its volumes in use.
    const policy = { attempts: STOP_ATTEMPTS, pauseMs: ROUND_MS, signal };
    const removal = this.#inTurn(() => retry(removeAll, policy));
    await unlessAborted(removal, signal).catch((error: unknown) =>
      this.#ctx.log.warn({ error: String(error) }, 'the data of a test stack was not cleaned up'),
    );
  }

  #machine(): string {
    const { peer } = this.#ctx.driver;
    return peerName(peer.state(), peer.self);
  }

  #names(): string[] {
    return [
      ...new Set([...namesIn(testStacksDirectory(this.#ctx.dataDir)), ...this.#running.keys(), ...this.#ending.keys()]),
    ];
  }

  #end(name: string, reason: string): void {
    if (!this.#ending.has(name)) this.#ending.set(name, reason.slice(0, MAX_REASON_LENGTH).toWellFormed());
    this.watch();
  }

  #endForSpace(name: string): void {
    this.#end(name, `${this.#machine()} needs its disk space`);
  }

  async #round(): Promise<void> {
    const { peer } = this.#ctx.driver;
    const [names, expired] = [this.#names(), testStacksOfExpiredBackups(peer.state(), peer.self)];
    const rounds = this.#rounds;
    if (rounds === undefined || this.#isStopped) return;
    if (names.length + expired.length === 0) {
      this.#rounds = undefined;
      return void rounds.stop();
    }
    await Promise.all(names.map((name) => this.#review(name, rounds.signal)));
    await this.#keepSpareRoom(expired);
  }

  /** Ends one test stack at a time, since that may be enough. */
  async #keepSpareRoom(expired: readonly string[]): Promise<void> {
    const { clock, dataDir } = this.#ctx;
    if (clock.mono() < this.#nextEndAt) return;
    const spare = await Promise.all([dataDir, ...this.#engineDisks].map((dir) => spareBytes(this.#ctx, dir)));
    if (spare.every((bytes) => bytes >= 0)) return;
    const names = [...(await this.spaceItems()).map(({ id }) => id), ...expired];
    const next = names.find((name) => !this.#ending.has(name));
    if (next !== undefined) this.#endForSpace(next);
    if (next !== undefined && expired.includes(next)) this.#ctx.blobs.noteRemoval();
    this.#nextEndAt = clock.mono() + PAUSE_MS;
  }

  /** Takes the next step towards the end of a test stack, if it is to end. Never rejects. */
  async #review(name: string, signal: AbortSignal): Promise<void> {
    const { driver, clock, log } = this.#ctx;
    const [reason, { count = 0, retryAt = 0 } = {}] = [this.#ending.get(name), this.#failures.get(name)];
    try {
      if (testStacks.get(driver.peer.state(), name) === undefined) {
        if (clock.mono() >= retryAt && (await this.#hasStopped(name))) await this.#remove(name);
      } else if (reason !== undefined) {
        const command = endTestStack.create({ by: driver.peer.self, at: clock.wall() }, { name, reason });
        await unlessAborted(driver.propose(command), signal);
      }
    } catch (error) {
      this.#failures.set(name, { count: count + 1, retryAt: clock.mono() + PAUSE_MS });
      if (count === FAILURES_BEFORE_WARNING)
        log.warn({ copy: name, error: String(error) }, 'the data of a test stack cannot be removed yet');
    }
  }

  /** Reconciliation removes the replicas. One that is still starting is in no runtime's list. */
  async #hasStopped(name: string): Promise<boolean> {
    const tasks = (['docker', 'process'] as const).flatMap((kind) => this.#tasksOf(name, kind));
    if (this.#ctx.driver.peer.replicas().some(({ taskId }) => tasks.includes(taskId))) return false;
    return (await this.#replicasOf(name)).length === 0;
  }

  #tasksOf(name: string, kind: 'docker' | 'process'): string[] {
    return namesIn(tasksIn(testStackDirectory(this.#ctx.dataDir, name), kind));
  }

  async #replicasOf(name: string) {
    const lists = (['docker', 'process'] as const).map(async (kind) => {
      const [tasks, runtime] = [this.#tasksOf(name, kind), this.#ctx.runtime(kind)];
      if (tasks.length === 0 || runtime === undefined) return [];
      const replicas = await runtime.list(AbortSignal.timeout(WAIT_MS));
      return replicas.flatMap(({ taskId, replicaId }) => (tasks.includes(taskId) ? { runtime, replicaId } : []));
    });
    return (await Promise.all(lists)).flat();
  }

  async #remove(name: string): Promise<void> {
    await this.#running.get(name)?.close();
    await removeTestStackData(this.#ctx.dataDir, name, [this.#ctx.driver.peer.self]);
    this.#running.delete(name);
    this.#ending.delete(name);
    this.#failures.delete(name);
  }
}
