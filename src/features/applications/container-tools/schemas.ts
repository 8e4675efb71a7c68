import { type Static, Type } from 'typebox';

export const METHOD_ACCESS = 'container.access';
export const MAX_PROCESSES = 10_000;

export const ContainerPath = Type.String({
  minLength: 1,
  maxLength: 4096,
  pattern: '^[^\\u0000]*$',
  description: 'inside the container; a relative one starts at its root',
});

/** Opens a stream to the replica's machine. An archive follows for `write`, and comes back for `read`; other answers are CBOR. */
export const AccessRequest = Type.Object({
  action: Type.Enum(['stat', 'read', 'write', 'processes']),
  taskId: Type.String({ maxLength: 128 }),
  slot: Type.Integer({ minimum: 0 }),
  replicaId: Type.String({ maxLength: 256 }),
  path: ContainerPath,
  asUser: Type.Boolean(),
});
export type AccessRequest = Static<typeof AccessRequest>;

export const PathView = Type.Object({
  kind: Type.Enum(['missing', 'file', 'directory', 'link', 'other']),
  target: Type.String({ description: 'of a link: the absolute path that it finally leads to' }),
});
export type PathView = Static<typeof PathView>;

export const ProcessesView = Type.Object({
  titles: Type.Array(Type.String(), { description: "the columns of ps -ef on the replica's machine" }),
  processes: Type.Array(Type.Array(Type.String()), { maxItems: MAX_PROCESSES }),
});
export type ProcessesView = Static<typeof ProcessesView>;

export const WrittenView = Type.Object({ sizeBytes: Type.Number({ description: 'of the archive' }) });
