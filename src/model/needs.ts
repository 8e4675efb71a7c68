import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';
import { reserved } from './reservations.ts';
import type { TaskSpec } from './task-spec.ts';

// What a replica needs, and what a machine can give. A reservation is the need; without one, a measurement is.

const Bytes = Type.Integer({ minimum: 0, maximum: Number.MAX_SAFE_INTEGER });
const Cores = Type.Number({ minimum: 0, maximum: 4096 });

export const Need = Closed({
  /** A recent peak of the memory that the kernel cannot reclaim. It decides where a replica would rather go. */
  memoryBytes: Bytes,
  /** What it uses all the time. Only this can make a replica wait, because peaks need not coincide. */
  usualBytes: Bytes,
  /** The mean over hours. */
  cpus: Cores,
});
export type Need = Static<typeof Need>;

/** The need of a task's largest replica. `slot` and `specVersion` name the replica that was measured. */
export const MeasuredNeed = Closed({
  ...Need.properties,
  slot: Type.Integer({ minimum: 0 }),
  specVersion: Type.Integer({ minimum: 0 }),
});
export type MeasuredNeed = Static<typeof MeasuredNeed>;

/** What a machine has, less the peer, what runs outside the cluster, and a margin. `swapBytes`: usable beyond that. */
export const Room = Closed({ memoryBytes: Bytes, swapBytes: Bytes, cpus: Cores });
export type Room = Static<typeof Room>;

export type Amount = Pick<Need, 'memoryBytes' | 'cpus'>;

interface Measured {
  readonly spec: TaskSpec;
  readonly need?: Need | undefined;
}

export const NO_NEED: Need = { memoryBytes: 0, usualBytes: 0, cpus: 0 };

export const addNeeds = (a: Need, b: Need, sign: 1 | -1 = 1): Need => ({
  memoryBytes: a.memoryBytes + sign * b.memoryBytes,
  usualBytes: a.usualBytes + sign * b.usualBytes,
  cpus: a.cpus + sign * b.cpus,
});

/** The part of a measurement that counts beside the reservations. Undefined if the task was never measured. */
export function unreservedNeed({ spec, need }: Measured): Need | undefined {
  if (need === undefined) return undefined;
  const { memoryBytes, cpus } = reserved(spec);
  return {
    memoryBytes: memoryBytes > 0 ? 0 : need.memoryBytes,
    usualBytes: memoryBytes > 0 ? Math.min(memoryBytes, need.usualBytes) : need.usualBytes,
    cpus: cpus > 0 ? 0 : need.cpus,
  };
}

/** The reservations of `spec` together with an `unreservedNeed`. */
export function withReserved(spec: TaskSpec, unreserved: Need = NO_NEED): Need {
  const { memoryBytes, cpus } = reserved(spec);
  return addNeeds(unreserved, { memoryBytes, cpus, usualBytes: 0 });
}

/** Of one replica of each task, together. */
export const needOfTasks = (tasks: readonly Measured[]): Need =>
  tasks.reduce((sum, task) => addNeeds(sum, withReserved(task.spec, unreservedNeed(task))), NO_NEED);
