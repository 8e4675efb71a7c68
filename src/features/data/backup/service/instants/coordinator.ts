import { type BarrierEvent, newBarrier, stepBarrier } from '#core/backup/instant-barrier.ts';
import type { DataSetId } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import type { MeetingAnswer } from '#model/instants.ts';
import type { Clock } from '#ports/clock.ts';
import type { Join, Joined, Reach } from './messages.ts';

// Runs one attempt at a common instant: it starts the members' backups, and answers them at each step.

export interface RunningMember {
  readonly set: DataSetId;
  readonly node: NodeId;
}

export interface Attempt {
  /** Of the members that were asked, and did not fail. */
  readonly joined: ReadonlyMap<DataSetId, Joined>;
  /** Undefined unless all backups show this moment. */
  readonly at: number | undefined;
}

export interface CoordinatorDeps {
  readonly clock: Pick<Clock, 'wall'>;
  readonly newId: () => string;
  readonly join: (join: Join, on: NodeId) => Promise<Joined>;
  /** Replaced by tests that plant a defect. */
  readonly step?: typeof stepBarrier;
}

export class InstantCoordinator {
  readonly #deps: CoordinatorDeps;
  readonly #attempts = new Map<string, (reach: Reach) => Promise<MeetingAnswer>>();

  constructor(deps: CoordinatorDeps) {
    this.#deps = deps;
  }

  async onReach(reach: Reach): Promise<MeetingAnswer> {
    return (await this.#attempts.get(reach.id)?.(reach)) ?? 'alone';
  }

  /** Resolves when every backup that it started has ended. */
  async attempt(members: readonly RunningMember[], everyMs: number | null): Promise<Attempt> {
    const { clock, newId, join, step = stepBarrier } = this.#deps;
    const id = newId();
    let barrier = newBarrier(members.map(({ set }) => set));
    const replies = new Map<DataSetId, (answer: MeetingAnswer) => void>();
    let onEvent = (): void => {};

    function apply(event: BarrierEvent): void {
      const next = step(barrier, event, clock.wall());
      barrier = next.barrier;
      for (const { set, answer } of next.releases) replies.get(set)?.(answer);
      onEvent();
    }

    this.#attempts.set(id, async ({ set, step: reached, needsRepeat }) => {
      const { promise, resolve } = Promise.withResolvers<MeetingAnswer>();
      replies.get(set)?.('alone');
      replies.set(set, resolve);
      apply(reached === null ? { type: 'left', set } : { type: 'reached', set, step: reached, needsRepeat });
      return reached === null ? 'alone' : await promise;
    });

    const joined = new Map<DataSetId, Joined>();
    const backups: Promise<unknown>[] = [];
    const machines = [...Map.groupBy(members, ({ node }) => node)].sort(([a], [b]) => (a < b ? -1 : 1));
    for (const [node, here] of machines) {
      // Each machine is asked once those before it have admitted their members.
      while (!barrier.isBroken && barrier.waiting.length < backups.length)
        await new Promise<void>((resolve) => void (onEvent = resolve));
      if (barrier.isBroken) break;
      for (const { set } of here) {
        const backup = join({ id, set, everyMs }, node).then((result) => joined.set(set, result));
        // The member's own machine reports why its backup has failed.
        backups.push(backup.catch(() => {}).then(() => apply({ type: 'left', set })));
      }
    }
    await Promise.all(backups);
    this.#attempts.delete(id);
    const isCommon = members.every(({ set }) => joined.get(set)?.isCommon);
    return { joined, at: isCommon ? (barrier.pausedAt ?? clock.wall()) : undefined };
  }
}
