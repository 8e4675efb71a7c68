import { type Static, Type } from 'typebox';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ApplyHook, ClusterState } from '#core/state/types.ts';
import { sameGeneration } from '#model/generation.ts';
import {
  ChunkIdSchema,
  CLOSED,
  Closed,
  GenerationSchema,
  Holders,
  Str,
  TaskIdSchema,
  Whole,
} from '#model/record-schemas.ts';
import { indexOf, jobs, specOf, submissions } from '#features/compute/jobs/core.ts';
import { JobName, type JobRecord, type JobSpec } from '#features/compute/jobs/model.ts';
import { OUTPUT_LIMITS } from '../model.ts';

// The files that the tasks of a job's latest attempt left.

const KeptFiles = Closed({ root: ChunkIdSchema, holders: Holders, files: Whole(), sizeBytes: Whole() });
export type KeptFiles = Static<typeof KeptFiles>;

const TaskOutput = Closed({
  /** Of the task within the job. */
  position: Whole(),
  kept: Type.Optional(KeptFiles),
  /** Indexes of the globs that matched nothing. */
  unmatched: Type.Optional(Type.Array(Whole())),
  /** What matched but was not kept. */
  problem: Type.Optional(Str(OUTPUT_LIMITS.problemChars)),
});
export type TaskOutput = Static<typeof TaskOutput>;

/** By job name. */
export const outputs = defineRecord({
  prefix: 'job-output',
  schema: Closed({ tasks: Type.Array(TaskOutput) }),
});

export const outputsOf = (state: ClusterState, job: string): readonly TaskOutput[] =>
  outputs.get(state, job)?.tasks ?? [];

/** Only the replica that currently runs the task is accepted, so an earlier attempt or generation cannot replace a result. */
export const recordOutput = defineCommand({
  name: 'job-output.record',
  schema: Closed({
    taskId: TaskIdSchema,
    generation: GenerationSchema,
    output: Type.Omit(TaskOutput, ['position'], CLOSED),
  }),
  apply: (c, { taskId, generation, output }) => {
    const job = indexOf(c.state).byTask.get(taskId);
    const position = job?.runs.findIndex(({ id, state }) => id === taskId && state === 'running') ?? -1;
    const slot = c.state.tasks.get(taskId)?.slots[0];
    const isAssigned =
      slot?.state.kind === 'assigned' && sameGeneration(slot.state.adopted ?? slot.generation, generation);
    if (job === undefined || position < 0 || !isAssigned) return refused('stale', 'the attempt is over');
    const others = outputsOf(c.state, job.name).filter((one) => one.position !== position);
    outputs.put(c, job.name, { tasks: [...others, { ...output, position }].sort((a, b) => a.position - b.position) });
    return OK;
  },
});

export const setOutputHolders = defineCommand({
  name: 'job-output.holders',
  schema: Closed({ job: JobName, root: ChunkIdSchema, holders: Holders }),
  apply: (c, { job, root, holders }) => {
    const tasks = outputsOf(c.state, job);
    if (!tasks.some(({ kept }) => kept?.root === root)) return refused('not_found', 'no such output');
    outputs.put(c, job, {
      tasks: tasks.map((task) => (task.kept?.root === root ? { ...task, kept: { ...task.kept, holders } } : task)),
    });
    return OK;
  },
});

/** Drops a job's outputs in the log entry that removes it or queues it again. */
export const pruneOutputs: ApplyHook = {
  since: 9,
  run(c) {
    if (outputs.all(c.state).size === 0) return;
    for (const key of [...c.puts.keys()]) {
      if (!key.startsWith(`${jobs.prefix}/`)) continue;
      const name = key.slice(jobs.prefix.length + 1);
      if ((jobs.get(c.state, name)?.state ?? 'queued') === 'queued') outputs.delete(c, name);
    }
  },
};

/** The globs that matched in no task. Empty until all tasks that the job waits for have reported. */
export function unmatchedGlobs(spec: JobSpec, tasks: readonly TaskOutput[]): string[] {
  if (!spec.tasks.every(({ sidecar }, i) => sidecar || tasks.some(({ position }) => position === i))) return [];
  return (spec.files?.outputs ?? []).filter((_, i) => tasks.every(({ unmatched }) => unmatched?.includes(i)));
}

export interface OutputSet extends KeptFiles {
  readonly job: string;
  /** Where its files go: empty, or ending in a slash. */
  readonly directory: string;
}

/** `members` are the jobs that `name` stands for. No two sets share a directory, so their files cannot collide. */
export function outputSets(state: ClusterState, name: string, members: readonly JobRecord[]): OutputSet[] {
  return members.flatMap((job) => {
    const { tasks } = specOf(state, job);
    return outputsOf(state, job.name).flatMap(({ position, kept }) => {
      const member = job.name === name ? '' : `${job.arrayIndex}/`;
      const task = tasks.length === 1 ? '' : `${tasks[position]?.spec.name}/`;
      return kept ? { ...kept, job: job.name, directory: member + task } : [];
    });
  });
}

/** The names in `dependsOn` of the jobs, arrays and array members that keep outputs. */
export const dependenciesWithOutputs = (state: ClusterState, { dependsOn }: JobSpec): string[] =>
  [...new Set(dependsOn.map(({ job }) => job))].filter(
    (name) => submissions.get(state, jobs.get(state, name)?.submission ?? name)?.spec.files?.outputs !== undefined,
  );
