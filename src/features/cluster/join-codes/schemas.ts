import { type Static, Type } from 'typebox';

export const PendingNodes = Type.Object({
  enabled: Type.Boolean({ description: 'False if this peer runs without mDNS.' }),
  items: Type.Array(
    Type.Object({ id: Type.String(), name: Type.String(), address: Type.String(), version: Type.String() }),
    { description: 'Machines on the LAN that are alone and empty, by their own unauthenticated account.' },
  ),
  clusters: Type.Array(Type.Object({ clusterId: Type.String(), name: Type.String(), address: Type.String() }), {
    description: 'Other clusters on the LAN, each with the name and address of one member.',
  }),
});
export type PendingNodes = Static<typeof PendingNodes>;

export const AdmittedNode = Type.Object({ id: Type.String(), name: Type.String() });
export type AdmittedNode = Static<typeof AdmittedNode>;

export const LeaveView = Type.Object({
  ...AdmittedNode.properties,
  obstacles: Type.Optional(Type.Array(Type.String(), { description: 'Of a dry run: what could not move away.' })),
  warnings: Type.Optional(
    Type.Array(Type.String(), { description: 'The data that the cluster loses with this machine.' }),
  ),
});
export type LeaveView = Static<typeof LeaveView>;

export const PairingView = Type.Object({
  name: Type.String(),
  empty: Type.Boolean({ description: 'Alone and empty, so it may join another cluster.' }),
  code: Type.Optional(Type.String({ description: 'Present while this machine can be admitted.' })),
  reason: Type.Optional(Type.String({ description: 'Why there is no code.' })),
});
export type PairingView = Static<typeof PairingView>;
