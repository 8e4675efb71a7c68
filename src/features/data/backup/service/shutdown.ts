import { setTimeout as delay } from 'node:timers/promises';
import { whatIf } from '#core/master/what-if.ts';
import { dataLocation } from '#core/state/data-location.ts';
import type { TaskSlot } from '#core/state/types.ts';
import { pollUntil } from '#driver/retry.ts';
import { dataSetOf } from '#model/backups.ts';
import { sameGeneration } from '#model/generation.ts';
import type { NodeId } from '#model/ids.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { type ApiContext, proposeOrThrow } from '#services/api/context.ts';
import { prefetchForMove } from '#services/api/prefetch-for-move.ts';
import { leaves } from '#services/api/routes-moves.ts';
import { whatIfView } from '#services/api/task-data.ts';

// The first step of a shutdown, while the replicas still run: each slot with data leaves by an ordinary planned move as soon as it
// is ready. The core stops the rest afterwards, with their final backups. core/backup/README.md has the rules.

/** No move begins sooner, so that none goes to a machine that was told to shut down at the same time. */
const ANNOUNCEMENTS_MS = 1000;
/** Allows for an election. */
const LEAVES_MS = 3000;
/** The wait for a replica that another machine has just handed over. Its volume cannot be backed up before it is mounted. */
const START = { everyMs: 50, timeoutMs: 15_000 };

export async function moveForShutdown(ctx: ApiContext, signal: AbortSignal, isAlone = false): Promise<void> {
  const { peer } = ctx.driver;
  const { assignments, tasks, peers } = peer.state();
  const announcements = delay(peers.size > 1 && !isAlone ? ANNOUNCEMENTS_MS : 0);
  const moves = [...(assignments.get(peer.self)?.values() ?? [])].map(async ({ taskId, slot: index }) => {
    const task = tasks.get(taskId);
    const slot = task?.slots[index];
    if (task?.spec.backup === undefined || task.desired !== 'running' || slot === undefined) return;
    await new SlotDeparture(ctx, { task, slot }, announcements, signal).run().catch((error: unknown) => {
      const about = { set: dataSetOf(task.spec.name, index), error: String(error) };
      if (!signal.aborted) ctx.log.warn(about, 'data is not copied or moved ahead of the shutdown');
    });
  });
  await Promise.all(moves);
}

class SlotDeparture {
  readonly #ctx: ApiContext;
  readonly #of: TaskSlot;
  readonly #announcements: Promise<void>;
  readonly #signal: AbortSignal;

  constructor(ctx: ApiContext, of: TaskSlot, announcements: Promise<void>, signal: AbortSignal) {
    this.#ctx = ctx;
    this.#of = of;
    this.#announcements = announcements;
    this.#signal = signal;
  }

  async run(): Promise<void> {
    const { driver, data, clock } = this.#ctx;
    const { task, slot } = this.#of;
    const { peer } = driver;
    if (dataLocation(peer.state(), task, slot).kind === 'replicated') {
      if (await this.#move(null)) return;
      const isStarting = (): boolean => ['preparing', 'starting'].includes(this.#replicaState() ?? '');
      await pollUntil(() => !isStarting(), { ...START, clock, signal: this.#signal });
    } else if (this.#successor() !== null && this.#replicaState() === 'running') {
      const ahead = await prefetchForMove(this.#ctx, task, slot, this.#successor());
      if (ahead !== undefined && (await this.#move(ahead))) return;
    }
    if (this.#replicaState() === 'running' && !isOffsiteOnly(task.spec))
      await data.backUpNow(dataSetOf(task.spec.name, slot.slot), peer.self, this.#signal);
    // Also for a replicated volume, since another copy may have caught up.
    await this.#move(null);
  }

  #replicaState(): string | undefined {
    const { task, slot } = this.#of;
    const replicas = this.#ctx.driver.peer.replicas();
    return replicas.find(
      (c) => c.taskId === task.id && c.slot === slot.slot && sameGeneration(c.generation, slot.generation),
    )?.state;
  }

  /** The machine that would take the slot once this one is off. Null if it would wait, or is no longer assigned here. */
  #successor(): NodeId | null {
    const { driver } = this.#ctx;
    const { losses } = whatIf({ ...whatIfView(driver), isPlanned: true }, driver.peer.self);
    return losses.find(({ task, slot }) => task.id === this.#of.task.id && slot === this.#of.slot.slot)?.to ?? null;
  }

  /** False if the slot stays. The request is then withdrawn, or the slot would move when this machine is back. */
  async #move(to: NodeId | null): Promise<boolean> {
    const ctx = this.#ctx;
    const { task, slot } = this.#of;
    await this.#announcements;
    this.#signal.throwIfAborted();
    if (this.#successor() === null) return false;
    const request = (to: NodeId | null) =>
      proposeOrThrow(ctx, `move of ${task.spec.name}`, { type: 'slot.move', taskId: task.id, slot: slot.slot, to });
    await request(to);
    if (await leaves(ctx, task.id, slot, LEAVES_MS)) return true;
    await request(ctx.driver.peer.self);
    return false;
  }
}
