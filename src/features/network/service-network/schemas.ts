import { type Static, Type } from 'typebox';
import { Null } from '#model/record-schemas.ts';

export type { MemberPaths, Reachability } from './reachability/schemas.ts';

/** An ingress port that a machine cannot open. */
export const ClosedPort = Type.Object({
  task: Type.String(),
  port: Type.String({ description: 'such as 8080/tcp' }),
  error: Type.String(),
});
export type ClosedPort = Static<typeof ClosedPort>;

export const IngressCheck = Type.Object({
  machines: Type.Array(Type.Object({ node: Type.String(), closed: Null(Type.Array(ClosedPort)) }), {
    description: 'the live machines; closed is null for one that did not answer',
  }),
});
export type IngressCheck = Static<typeof IngressCheck>;

export const DockerNetworksView = Type.Object({
  machine: Type.String(),
  networks: Type.Array(Type.String()),
  lan: Type.Optional(Type.Array(Type.String(), { description: 'those with the driver macvlan or ipvlan' })),
  internal: Type.Optional(Type.Array(Type.String())),
  options: Type.Optional(
    Type.Array(Type.Object({ network: Type.String(), values: Type.Record(Type.String(), Type.String()) }), {
      description: "the bridge driver's options that limit access",
    }),
  ),
});
export type DockerNetworksView = Static<typeof DockerNetworksView>;
