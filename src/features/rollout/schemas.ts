import { type Static, Type } from 'typebox';

export const RevisionView = Type.Object({
  revision: Type.Number(),
  at: Type.Number({ description: 'epoch ms' }),
  status: Type.String({
    description: 'updating | completed | rolling-back | rolled-back | paused | failed | superseded',
  }),
  image: Type.String(),
  change: Type.String(),
  message: Type.String(),
  backups: Type.Array(Type.Object({ set: Type.String(), id: Type.String(), at: Type.Number() }), {
    description: 'its data when it was replaced',
  }),
});
export type RevisionView = Static<typeof RevisionView>;

export const MoveView = Type.Object({
  task: Type.String(),
  slot: Type.Number(),
  from: Type.String(),
  to: Type.String(),
});
export type MoveView = Static<typeof MoveView>;

export const RollbackView = Type.Object({
  revision: Type.Number({ description: 'the one returned to' }),
  changed: Type.Boolean(),
});
export type RollbackView = Static<typeof RollbackView>;
