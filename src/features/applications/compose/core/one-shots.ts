import { Type } from 'typebox';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ApplyHook, ClusterState } from '#core/state/types.ts';
import type { NodeFacts } from '#model/facts.ts';
import { sameGeneration } from '#model/generation.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, GenerationSchema, Str, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import { DOCKER_RESTARTS_VERSION, isService } from '#model/task-stack.ts';
import { taskAt } from '#model/task-update.ts';
import { hasMoved } from './dependencies.ts';

// A service without a restart policy fails over, unless that would repeat its work. A one-shot service records each start before its
// container runs, and so runs at most once for each order. Of any other, only its last machine's report tells whether it had exited.

const Claim = Closed({ slot: Whole(0, LIMITS.replicasPerTask), specVersion: Whole(1), nonce: Str(64) });

/** By task id: the starts of a one-shot service that has not ended yet, one for each slot. */
export const oneShotStarts = defineRecord({
  prefix: 'one-shot-start',
  schema: Type.Array(Claim, { maxItems: LIMITS.replicasPerTask }),
});

const claimOf = (state: ClusterState, task: TaskRecord, slot: number) =>
  oneShotStarts.get(state, task.id)?.find((one) => one.slot === slot && isOpen(task, one));

/** A claim ends with its run, and with the next order to stop or start the task. */
const isOpen = (task: TaskRecord, { slot, specVersion }: { slot: number; specVersion: number }): boolean =>
  task.desired === 'running' &&
  task.slots[slot] !== undefined &&
  !hasEnded({ ...task, slots: task.slots.slice(slot, slot + 1) }) &&
  taskAt(task, slot).specVersion === specVersion;

export const claimOneShotStart = defineCommand({
  name: 'stack.claim-one-shot',
  schema: Closed({ taskId: TaskIdSchema, generation: GenerationSchema, ...Claim.properties }),
  apply: (change, { taskId, generation, ...claim }) => {
    const task = change.state.tasks.get(taskId);
    const slot = task?.slots[claim.slot];
    if (
      !task ||
      slot?.state.kind !== 'assigned' ||
      !sameGeneration(slot.generation, generation) ||
      !isOpen(task, claim)
    )
      return refused('stale', 'it is no longer assigned to this machine');
    const earlier = claimOf(change.state, task, claim.slot);
    if (earlier !== undefined) return earlier.nonce === claim.nonce ? OK : refused('refused', 'it was started before');
    oneShotStarts.put(change, taskId, [...(oneShotStarts.get(change.state, taskId) ?? []), claim]);
    return OK;
  },
});

export const oneShotHook: ApplyHook = {
  since: DOCKER_RESTARTS_VERSION,
  run: (change) => {
    for (const id of change.tasks) {
      const claims = oneShotStarts.get(change.state, id);
      if (claims === undefined) continue;
      const task = change.state.tasks.get(id);
      const open = claims.filter((claim) => task !== undefined && isOpen(task, claim));
      if (open.length === 0) oneShotStarts.delete(change, id);
      else if (open.length < claims.length) oneShotStarts.put(change, id, open);
    }
  },
};

export interface RunEnd {
  readonly outcome: 'finished' | 'failed';
  readonly exitCode: number | null;
  readonly error: string;
}

/** How the slot ends instead of starting, if its service has run already. `reports` include the last ones of lost machines. */
export function earlierRun(
  state: ClusterState,
  task: TaskRecord,
  slot: number,
  reports: Iterable<Pick<NodeFacts, 'copies'>>,
): RunEnd | undefined {
  const { spec, specVersion } = taskAt(task, slot);
  const generation = task.slots[slot]?.generation;
  if (!isService(spec) || spec.restart.policy !== 'no' || generation === undefined) return undefined;
  const previous = { epoch: generation.epoch, g: generation.g - 1 };
  const wasTaken = task.decisions.some(
    (one) => one.what === 'closed' && one.slot === slot && one.generation && sameGeneration(one.generation, previous),
  );
  const exited = (wasTaken && hasMoved(task, slot) ? [...reports] : [])
    .flatMap((facts) => facts.copies)
    .filter((fact) => fact.taskId === task.id && fact.slot === slot && sameGeneration(fact.generation, previous))
    .find((fact) => (fact.specVersion ?? 1) === specVersion && fact.startedAt !== null && fact.exitCode !== null);
  if (exited?.state === 'finished' || exited?.state === 'failed')
    return { outcome: exited.state, exitCode: exited.exitCode, error: exited.error };
  if (exited?.state === 'stopping' && exited.exitCode === 0) {
    const error = 'exited with code 0, but left its machine before its last backup was recorded';
    return { outcome: 'failed', exitCode: 0, error };
  }
  if (claimOf(state, task, slot) === undefined) return undefined;
  return { outcome: 'failed', exitCode: null, error: 'it was interrupted, and runs again only with up or start' };
}
