import { type Static, Type } from 'typebox';
import { Need } from '#model/needs.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';

export const MAX_NEEDS_PER_COMMAND = 256;
export const MAX_WINDOW_MS = 86_400_000;

const Names = Type.Array(Type.String());

export const Shortfall = Type.Object({
  node: Type.String({ description: 'the machine whose loss does not fit' }),
  memoryBytes: Type.Number({ description: 'what the waiting tasks need, and what the overfull machines lack' }),
  waiting: Type.Array(Type.String(), { description: 'stacks, and tasks without one, that would wait for room' }),
  overfull: Type.Array(Type.Object({ node: Type.String(), memoryBytes: Type.Number(), cpus: Type.Number() }), {
    description: 'machines that would get more than they have room for, and how much more',
  }),
  awaitedCopies: Type.Array(Type.String(), {
    description: 'it will fit once these machines have their copies of the volumes',
  }),
  problem: Type.String(),
  remedy: Type.String(),
});
export type Shortfall = Static<typeof Shortfall>;

export const CapacityView = Type.Object({
  machines: Type.Array(
    Type.Object({
      name: Type.String(),
      room: Type.Object({ memoryBytes: Type.Number(), cpus: Type.Number() }),
      needed: Type.Object({ memoryBytes: Type.Number(), cpus: Type.Number() }),
    }),
    { description: 'those that take tasks' },
  ),
  shortfalls: Type.Array(Shortfall),
  unknown: Type.Array(Type.String(), {
    description: 'tasks and machines that are not measured or examined yet, and tasks whose volumes lack a copy',
  }),
  lopsided: Type.Optional(Type.Object({ problem: Type.String(), remedy: Type.String() })),
});
export type CapacityView = Static<typeof CapacityView>;

/** What would be added to this peer's machine. Tasks with the same `group` fail over together. */
export const Additions = Closed({
  tasks: Type.Array(Closed({ stack: Str(128), group: Str(128), priority: Type.Integer(), need: Need }), {
    maxItems: 4096,
  }),
});
export type Additions = Static<typeof Additions>;

export const AdditionsView = Type.Object({ warnings: Names });

export const TaskNeeds = Closed({
  tasks: Type.Array(Closed({ name: Str(128), need: Need }), { maxItems: MAX_NEEDS_PER_COMMAND }),
});
export type TaskNeeds = Static<typeof TaskNeeds>;

export const MoveView = Type.Object({
  task: Type.String(),
  slot: Type.Number(),
  from: Type.String(),
  to: Type.String(),
});
export type MoveView = Static<typeof MoveView>;

export const RebalanceSchedule = Closed({
  cron: Str(128),
  timezone: Str(64),
  windowMs: Whole(1000, MAX_WINDOW_MS),
  copyData: Type.Boolean({ description: 'also move tasks to machines that need a copy of their volumes first' }),
});
export type RebalanceSchedule = Static<typeof RebalanceSchedule>;

export const RebalanceView = Type.Object({
  items: Type.Array(MoveView),
  schedule: Type.Optional(
    Type.Object({ ...RebalanceSchedule.properties, nextAt: Type.Union([Type.Number(), Type.Null()]) }),
  ),
});
export type RebalanceView = Static<typeof RebalanceView>;
