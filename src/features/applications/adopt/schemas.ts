import { type Static, Type } from 'typebox';

export const LocalPeer = Type.Object({
  id: Type.String(),
  name: Type.String(),
  dataDir: Type.String(),
});
export type LocalPeer = Static<typeof LocalPeer>;

export const Holders = Type.Object({
  basis: Type.String({
    description: 'for the deployment that starts the stack; it changes if a volume is mounted again',
  }),
  waiting: Type.Array(Type.String(), { description: 'tasks whose volumes are not mounted here' }),
  volumes: Type.Array(Type.Object({ task: Type.String(), volume: Type.String(), directory: Type.String() })),
});
export type Holders = Static<typeof Holders>;

/** The streams and the request between peers. */
export const METHODS = { fill: 'adopt.fill', read: 'adopt.read', list: 'adopt.list' } as const;

export const FillRequest = Type.Object({
  task: Type.String({ maxLength: 128 }),
  volume: Type.String({ maxLength: 128 }),
  source: Type.Enum(['volume', 'bind', 'none'], { description: 'what Docker has' }),
});
export type FillRequest = Static<typeof FillRequest>;

export const OriginalsList = Type.Object({
  items: Type.Array(
    Type.Object({
      stack: Type.String(),
      path: Type.String(),
      dockerVolume: Type.Optional(Type.String()),
      copiedAt: Type.Number(),
    }),
  ),
});
export type OriginalsList = Static<typeof OriginalsList>;

export const SharedFolderList = Type.Object({
  items: Type.Array(
    Type.Object({
      name: Type.String({ description: 'of its stack, its task and its volume' }),
      path: Type.String(),
      dockerVolume: Type.Optional(Type.String()),
      node: Type.String({ description: 'the machine that it was adopted from' }),
      users: Type.Array(Type.String(), { description: "the stacks that use it, also under another machine's Docker" }),
    }),
  ),
});
export type SharedFolderList = Static<typeof SharedFolderList>;

export const ContainerId = Type.String({ pattern: '^[0-9a-f]{64}$' });
export const DockerContainer = Type.Object({
  id: ContainerId,
  name: Type.String(),
  restart: Type.Object({ Name: Type.String(), MaximumRetryCount: Type.Integer() }),
  wasRunning: Type.Boolean(),
});
/** A container's state before the move. */
export type DockerContainer = Static<typeof DockerContainer>;
