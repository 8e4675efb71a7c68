import { type Static, Type } from 'typebox';

// The API's words for failovers and the writes that they lost.

export const Differs = Type.Object(
  { files: Type.Number(), sizeBytes: Type.Number() },
  { description: 'of lost writes: the files that the data lacks or has with other content' },
);

export const MissingSeconds = Type.Union([
  Type.Number({ description: 'at most this many seconds of writes; null if unknown' }),
  Type.Null(),
]);

export const LostWritesView = Type.Object({
  kind: Type.Enum(['estimate', 'all', 'branch', 'unknown'], {
    description:
      'estimate: a failover started from older data. all: it found no backup. branch: the writes are kept. unknown: a branch of an earlier release',
  }),
  set: Type.String({ description: 'TASK.SLOT' }),
  index: Type.Number({ description: 'its position in the log' }),
  node: Type.String({ description: 'where they were written' }),
  missingSeconds: Type.Optional(MissingSeconds),
  backup: Type.Optional(Type.String({ description: 'the id of the branch' })),
  differs: Type.Optional(Differs),
});
export type LostWritesView = Static<typeof LostWritesView>;

export const LastFailoverView = Type.Object({
  at: Type.Number({ description: 'epoch ms' }),
  node: Type.String({ description: 'the machine that took over' }),
  previousNode: Type.String(),
  source: Type.Enum(['backup', 'local', 'empty', 'replica'], { description: 'what it started from' }),
  missingSeconds: MissingSeconds,
});
