import { type Static, Type } from 'typebox';
import { Closed } from '#model/closed.ts';
import { HOST_ACCESS_LIMITS } from '#model/host-access.ts';

const Name = (description: string) => Type.Optional(Type.String({ pattern: '^\\w[\\w.-]{0,62}$', description }));
const GRANTEE = {
  stack: Name('only for this stack and its test stacks'),
  task: Name('only for the task of this name, which belongs to no stack'),
};

export const AllowListView = Type.Object({
  name: Type.String(),
  isWitness: Type.Boolean(),
  optedOut: Type.Boolean({ description: 'it has allowFromCluster: false' }),
  hasReported: Type.Boolean({ description: 'false: its configured entries, and whether it opted out, are unknown' }),
  entries: Type.Array(
    Type.Object({
      entry: Type.String(),
      source: Type.Enum(['configuration', 'machine', 'all'], {
        description: 'its allow setting, a grant for this machine, or one for all machines',
      }),
      isIgnored: Type.Boolean({ description: 'because the machine has opted out' }),
      ...GRANTEE,
      isForPeer: Type.Optional(Type.Boolean({ description: 'only for a tie-breaker, off-site target or live folder' })),
    }),
  ),
});
export type AllowListView = Static<typeof AllowListView>;

export const AllowRequest = Closed({
  entries: Type.Array(Type.String(), { minItems: 1, maxItems: HOST_ACCESS_LIMITS.grantsPerRecord }),
  all: Type.Optional(Type.Boolean({ description: 'all machines that have not opted out, also future ones' })),
  node: Type.Optional(Type.String({ description: 'name or id; by default the machine that answers' })),
  ...GRANTEE,
});
export type AllowRequest = Static<typeof AllowRequest>;

export const AllowResult = Type.Object({
  entries: Type.Array(Type.String(), { description: 'as stored' }),
  node: Type.Optional(Type.String({ description: "the machine's name; absent for all machines" })),
  ...GRANTEE,
  warnings: Type.Array(Type.String()),
});
export type AllowResult = Static<typeof AllowResult>;
