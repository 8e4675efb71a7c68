import { type Static, Type } from 'typebox';
import { ChangeView } from './schemas.ts';

export const TrashRef = Type.Object(
  { id: Type.String(), name: Type.String({ description: 'of the stack, the task, the secret or the config' }) },
  { description: 'the entry of the trash that has the deleted data' },
);
export type TrashRef = Static<typeof TrashRef>;

export const RemovalView = Type.Object({
  ...ChangeView.properties,
  trash: Type.Optional(TrashRef),
  isIncomplete: Type.Optional(Type.Boolean({ description: 'it may still run on a machine that is out of reach' })),
});
export type RemovalView = Static<typeof RemovalView>;
