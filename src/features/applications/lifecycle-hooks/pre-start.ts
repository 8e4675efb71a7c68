import { setTimeout as delay } from 'node:timers/promises';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { adoptions } from '#core/state/adoptions.ts';
import { groupOwner } from '#core/state/groups.ts';
import { preStartStatus } from '#core/state/pre-start.ts';
import { retry } from '#driver/retry.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { withoutPins } from '#model/image-pin.ts';
import { hookEnv } from '#model/task-hooks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { PreStartHook } from '#ports/replica-hooks.ts';
import type { CreatedReplica } from '#ports/runtime.ts';
import type { FeatureContext } from '#features/context.ts';
import { recordPreStart } from './core.ts';
import { describeError, describeFailure, hookName, outcomeOf } from './outcome.ts';

const POLL_MS = 100;
const RETRY_MS = 500;

type Start = Parameters<PreStartHook>[1];

export interface PreStartDependencies extends Pick<FeatureContext, 'driver' | 'clock'> {
  /** Gets the image from another machine or its registry, unless it is here. */
  fetchImage(spec: TaskSpec, signal: AbortSignal): Promise<void>;
  /** Resolves once the copies of a replicated volume have all that was written to it. */
  flush(set: DataSetId, signal: AbortSignal): Promise<void>;
}

/** The `preStart` steps of one start of a replica. */
export class PreStartSteps {
  readonly #deps: PreStartDependencies;
  readonly #replica: DesiredReplica;
  readonly #start: Start;

  constructor(deps: PreStartDependencies, replica: DesiredReplica, start: Start) {
    this.#deps = deps;
    this.#replica = replica;
    this.#start = start;
  }

  /** Resolves with whether this replica is to run the steps. It waits while another one does, and fails with it. */
  async claim(): Promise<boolean> {
    const { peer } = this.#deps.driver;
    const { taskId, slot, specVersion, spec, generation } = this.#replica;
    const { signal, onProgress } = this.#start;
    for (; ; await delay(POLL_MS, undefined, { signal })) {
      const task = peer.state().tasks.get(taskId);
      if (task === undefined) continue;
      // An update holds this slot at the version that has been running.
      if (task.rollout?.held.some((held) => held.specVersion === specVersion)) return false;
      const status = preStartStatus(peer.state(), task, slot);
      if (status.kind === 'succeeded') return false;
      if (status.kind === 'failed') return await this.#fail(status.error);
      if (status.kind === 'running' && status.slot !== slot) {
        onProgress(`waits for pre_start, which replica ${status.slot} runs`, { kind: 'hook' });
      } else if (generation.provisional !== undefined) {
        onProgress('waits for a majority, which pre_start needs', { kind: 'hook' });
      } else {
        // Docker has run them for the container that this one replaces.
        const hasRun = adoptions.get(peer.state(), spec.stack ?? '')?.phase === 'starting';
        if (!hasRun) await this.#fetchImages();
        if (await this.#record(hasRun)) return !hasRun;
      }
    }
  }

  /** A failure ends the slot, whatever the restart policy, so that no step is repeated without an order. */
  async run(created: CreatedReplica): Promise<void> {
    const { spec, slot } = this.#replica;
    const { signal, onProgress } = this.#start;
    for (const [index, step] of (spec.preStart ?? []).entries()) {
      const name = hookName('preStart', index);
      onProgress(`runs ${name}`, { kind: 'hook' });
      const failure = await created.runStep({ ...step, env: hookEnv(spec.env, 'preStart', index) }, outcomeOf).then(
        (outcome) => describeFailure(name, outcome),
        (error: unknown) => (hasCode(error, 'refused') ? describeError(name, error) : Promise.reject(error)),
      );
      if (failure !== undefined) await this.#fail(failure);
    }
    const owner = groupOwner(this.#deps.driver.peer.state(), spec);
    await this.#deps.flush(owner === undefined ? dataSetOf(spec.name, slot) : dataSetOf(owner.spec.name, 0), signal);
    if (!(await this.#record(true)))
      throw new TaskOrgError('aborted', 'the replica was replaced during pre_start', { retryable: true });
  }

  async #fetchImages(): Promise<void> {
    const { spec } = this.#replica;
    const { runtime, signal, onProgress } = this.#start;
    for (const { image } of spec.preStart ?? []) {
      if (image === undefined) continue;
      const ofStep = { ...withoutPins(spec), image };
      await runtime.prepare({ ...this.#replica, spec: ofStep }, signal).catch((error: unknown) => {
        if (!hasCode(error, 'image_missing')) throw error;
        onProgress(`fetches ${image} for pre_start`, { kind: 'image-transfer' });
        return this.#deps.fetchImage(ofStep, signal);
      });
    }
  }

  #record(hasSucceeded: boolean): Promise<boolean> {
    const { driver, clock } = this.#deps;
    const { taskId, slot, generation, specVersion } = this.#replica;
    const body = { taskId, slot, generation, specVersion, hasSucceeded };
    return this.#commit(recordPreStart.create({ by: driver.peer.self, at: clock.wall() }, body));
  }

  async #fail(error: string): Promise<never> {
    const { driver, clock } = this.#deps;
    const { taskId, slot, generation } = this.#replica;
    const end = { taskId, slot, generation, outcome: 'failed', exitCode: null, error } as const;
    await this.#commit({ type: 'slot.end', by: driver.peer.self, at: clock.wall(), ...end });
    throw new TaskOrgError('runtime_failed', error);
  }

  /** Waits for a master. False if the records refuse the command. */
  #commit(command: Command): Promise<boolean> {
    const propose = async (): Promise<boolean> => {
      const answer = await this.#deps.driver.propose(command);
      if (!answer.ok) throw new TaskOrgError('no_quorum', answer.message);
      return answer.result.ok;
    };
    return retry(propose, { pauseMs: RETRY_MS, signal: this.#start.signal });
  }
}
