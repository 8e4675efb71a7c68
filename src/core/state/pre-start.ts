import { sameGeneration } from '#model/generation.ts';
import type { PreStartRun, TaskRecord } from '#model/records.ts';
import { groupOwner } from './groups.ts';
import { isSameService } from './restarts.ts';
import type { ClusterState } from './types.ts';

// Whether a task's `preStart` steps have run. See src/features/applications/lifecycle-hooks/README.md.

export type PreStartStatus =
  | { readonly kind: 'due' | 'succeeded' }
  | { readonly kind: 'running'; readonly slot: number }
  | { readonly kind: 'failed'; readonly error: string };

/** One run serves all replicas, except those of a global task, which each have their own machine's volumes. */
export const servesSlot = (task: TaskRecord, run: PreStartRun, slot: number): boolean =>
  task.spec.mode !== 'global' || run.slot === slot;

/** For the task's current version. */
export function preStartStatus(state: ClusterState, task: TaskRecord, slot: number): PreStartStatus {
  const run = task.preStartRuns?.find((one) => servesSlot(task, one, slot));
  if (run === undefined || !isSameService(state, { taskId: task.id, slot, specVersion: run.specVersion }))
    return { kind: 'due' };
  if (task.decisions.some(({ what, index }) => what === 'stopped' && index > run.index)) return { kind: 'due' };
  if (run.hasSucceeded) return { kind: hasLostResults(state, task, slot, run) ? 'due' : 'succeeded' };
  const runner = task.slots[run.slot];
  if (runner === undefined || !sameGeneration(runner.generation, run.generation)) return { kind: 'due' };
  if (run.specVersion !== task.specVersion) return { kind: 'due' };
  if (runner.state.kind === 'failed') return { kind: 'failed', error: runner.state.error };
  // A closed slot may still be stopping its step.
  const mayRun = runner.state.kind === 'assigned' || runner.state.kind === 'closed';
  return mayRun ? { kind: 'running', slot: run.slot } : { kind: 'due' };
}

/** Whether the task's volumes have failed over since the run, from a backup that is older than the run. */
function hasLostResults(state: ClusterState, task: TaskRecord, slot: number, run: PreStartRun): boolean {
  const owner = groupOwner(state, task.spec);
  const holder = owner ?? task;
  const assignment = holder.slots[owner === undefined ? slot : 0]?.state;
  if (holder.spec.replication !== undefined || assignment?.kind !== 'assigned') return false;
  const { base, previous, at } = assignment;
  if (base === undefined || previous?.released || run.node === assignment.node) return false;
  return base.at < run.at && run.at < at;
}

/** Whether the slot has failed in its steps, so that its own container never started. */
export const hasFailedPreStart = (state: ClusterState, task: TaskRecord, slot: number): boolean =>
  task.spec.preStart !== undefined && preStartStatus(state, task, slot).kind === 'failed';
