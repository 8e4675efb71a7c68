import { type Static, Type } from 'typebox';
import { NodeIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';

/** Connections that one member reports and pings. */
export const MAX_REPORTED_PATHS = 64;
/** Addresses that one dial-back tries. */
export const MAX_DIALLED_ADDRESSES = 8;

const Host = Str(64);
const reported = { peer: NodeIdSchema, roundTripMs: Null(Type.Number({ minimum: 0, maximum: 3_600_000 })) };

/** A member's own connections: the answer to `network.paths`. */
export const PathReport = Type.Object({
  paths: Type.Array(
    Type.Union([
      Type.Object({ ...reported, kind: Type.Literal('relayed'), relay: NodeIdSchema }),
      Type.Object({
        ...reported,
        kind: Type.Literal('direct'),
        remoteHost: Host,
        localHost: Host,
        isOutbound: Type.Boolean(),
      }),
    ]),
    { maxItems: MAX_REPORTED_PATHS },
  ),
  omitted: Whole(),
});
export type PathReport = Static<typeof PathReport>;

export const MemberPair = Type.Object({
  members: Type.Array(Type.String(), { minItems: 2, maxItems: 2 }),
  path: Type.Enum(['direct', 'relayed', 'none', 'unknown'], {
    description: 'none: not connected. unknown: neither member reported, or a ping was not answered',
  }),
  relay: Null(Type.String()),
  dialledBy: Null(Type.String()),
  address: Null(Type.String({ description: 'the IP address that was dialled' })),
  roundTripMs: Null(Type.Number()),
});
export type MemberPair = Static<typeof MemberPair>;

export const MemberPaths = Type.Object({
  pairs: Type.Array(MemberPair, { description: 'in the order none, unknown, relayed, direct' }),
  only: Null(Type.String({ description: 'in a large cluster, the member whose connections are listed' })),
  omitted: Type.Number({ description: 'further connections of that member' }),
  silent: Type.Array(Type.String(), { description: 'members that did not answer' }),
});
export type MemberPaths = Static<typeof MemberPaths>;

/** The answer to `network.dial-back`. */
export const DialBack = Type.Object({
  addresses: Type.Array(
    Type.Object({
      address: Str(512),
      result: Type.Enum(['reached', 'other', 'refused', 'no-answer'], { description: 'other: another peer answers' }),
    }),
    { maxItems: MAX_DIALLED_ADDRESSES },
  ),
  /** Tested at the first address that was reached. */
  fastPort: Null(Type.Object({ port: Whole(1, 65_535), result: Type.Enum(['open', 'refused', 'no-answer']) })),
});
export type DialBack = Static<typeof DialBack>;

export const Reachability = Type.Object({
  members: Type.Number({ description: 'other members of the cluster' }),
  connected: Type.Number(),
  outbound: Type.Number({ description: 'direct connections that this machine dialled' }),
  dialledBy: Type.Array(Type.String(), { description: 'members that dialled their direct connection to this machine' }),
  relayed: Type.Array(Type.Object({ member: Type.String(), relay: Type.String() })),
  announced: Type.Array(Type.String()),
  tests: Type.Array(Type.Object({ by: Type.String(), ...DialBack.properties })),
});
export type Reachability = Static<typeof Reachability>;
