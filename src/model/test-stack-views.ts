import { type Static, Type } from 'typebox';
import { TrialResult } from './test-stacks.ts';

// What the common views show of test stacks, and of the checks that use them.

const Time = (description: string) => Type.Number({ description: `epoch ms ${description}` });

export const RunningTestStack = Type.Object({
  name: Type.String({ description: 'its own stack name' }),
  stack: Type.String({ description: 'the real stack' }),
  purpose: Type.String({ description: 'look | check | update' }),
  node: Type.String(),
  expiresAt: Time('at which it ends, at the latest'),
});
export type RunningTestStack = Static<typeof RunningTestStack>;

export const StackCheckView = Type.Object({
  stack: Type.String(),
  passedAt: Type.Optional(Time('at which it last started from its newest backups; absent if it never has')),
  last: Type.Optional(Type.Object(TrialResult.properties, { description: 'the last check of its newest backups' })),
  nextAt: Type.Optional(Time('of the next scheduled check')),
  problems: Type.Array(
    Type.Object({ kind: Type.Enum(['failed', 'not-tried']), problem: Type.String(), next: Type.String() }),
    { description: 'a failure that no pass has followed, and scheduled checks that repeatedly could not be tried' },
  ),
});
export type StackCheckView = Static<typeof StackCheckView>;

export const CopyOfField = Type.Optional(Type.String({ description: 'set in a test stack: the real stack' }));
