import { type Static, Type } from 'typebox';
import { Closed, Null } from '#model/record-schemas.ts';
import { ReplacedData } from '#services/api/schemas-data.ts';
import { PointChoice, PointKind } from './model.ts';

const Sentences = (description: string) => Type.Array(Type.String(), { description });

export const StackPoint = Type.Object({
  id: Type.String(),
  at: Type.Number({ description: 'epoch ms' }),
  kind: PointKind,
  description: Type.String(),
  revision: Null(Type.Integer({ description: 'of the stored files' })),
  images: Type.Array(Type.Object({ service: Type.String(), image: Type.String() })),
  dataAt: Null(Type.Number({ description: 'when its last backup was complete; null if the stack had no data' })),
  backups: Type.Array(Type.Object({ set: Type.String(), id: Type.String() })),
  isInTrash: Type.Boolean(),
});
export type StackPoint = Static<typeof StackPoint>;

export const StackPoints = Type.Object({
  items: Type.Array(StackPoint, { description: 'newest first' }),
  warnings: Sentences('such as data that no point has'),
});
export type StackPoints = Static<typeof StackPoints>;

export const GoBackRequest = Closed({
  ...PointChoice.properties,
  dryRun: Type.Optional(Type.Boolean({ description: 'only make the plan' })),
});
export type GoBackRequest = Static<typeof GoBackRequest>;

export const GoBackResult = Type.Object({
  point: StackPoint,
  changes: Sentences('the plan'),
  undo: Null(Type.String({ description: 'the point that has the state before; null in a plan, or if nothing ran' })),
  items: ReplacedData.properties.items,
  warnings: Sentences('such as data that does not go back'),
});
export type GoBackResult = Static<typeof GoBackResult>;
