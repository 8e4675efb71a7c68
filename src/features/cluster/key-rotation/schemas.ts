import { type Static, Type } from 'typebox';

export const CredentialKind = Type.Enum([
  'offsite-target',
  'registry',
  'secret',
  'stack-secret',
  'stack',
  'task',
  'webhook',
  'certificate',
  'acme-certificate',
  'api-token',
  'user',
  'tie-breaker',
  'git',
]);
export type CredentialKind = Static<typeof CredentialKind>;

const Credentials = Type.Array(Type.Object({ kind: CredentialKind, names: Type.Array(Type.String()) }), {
  description: 'what a removed machine may know, and only you can change',
});

export const DataRotationView = Type.Object({
  isReplaced: Type.Boolean({ description: 'false if the remaining rotations are left for a rotation of all keys' }),
  credentials: Credentials,
});
export type DataRotationView = Static<typeof DataRotationView>;

export const RotationView = Type.Object({
  rotations: Type.Integer({ description: 'how often the data key has been replaced' }),
  rotatedAt: Type.Union([Type.Number(), Type.Null()], { description: 'when all keys were last replaced, epoch ms' }),
  nextKeyMark: Type.String({ description: "what the next rotation's recovery key must be made with" }),
  ca: Type.String({ description: "the cluster's CA certificate, in PEM" }),
  absent: Type.Array(Type.String(), { description: 'members that are not alive; they get new keys when they return' }),
  credentials: Credentials,
});
export type RotationView = Static<typeof RotationView>;
