import { type Static, Type } from 'typebox';
import { Closed, Null } from '#model/record-schemas.ts';
import { Commit } from '#features/applications/stack-updates/model.ts';
import {
  Choices,
  Credentials,
  Digest,
  EnvFile,
  Grant,
  LINK_STATES,
  Policy,
  RepositoryName,
  SETTINGS,
} from './model.ts';

// Bodies of the routes below /v1/git.

export const RepositoryChange = Closed({
  ...Type.Partial(Closed(SETTINGS)).properties,
  ...Credentials.properties,
  variables: Type.Optional(Type.Record(Type.String(), Null(Type.String()), { description: 'null removes one' })),
  envFiles: Type.Optional(
    Type.Record(Type.String(), Null(EnvFile), { description: "by their paths, absolute or from the repository's top" }),
  ),
  hostKey: Type.Optional(Null(SETTINGS.hostKey)),
  newKey: Type.Optional(Type.Boolean({ description: 'replace the SSH key that the cluster has made' })),
});
export type RepositoryChange = Static<typeof RepositoryChange>;

export const NewRepository = Closed({ ...RepositoryChange.properties, name: RepositoryName, url: SETTINGS.url });

export const RepositoryView = Type.Object({
  name: Type.String(),
  ...Type.Pick(Closed(SETTINGS), ['url', 'ref', 'paths', 'pollMs', 'policy']).properties,
  publicKey: Type.Optional(Type.String({ description: 'the deploy key to give to the server' })),
  variables: Type.Optional(Type.Array(Type.String(), { description: 'only their names' })),
  envFiles: Type.Optional(Type.Array(Type.String(), { description: 'only their paths' })),
  hostFingerprint: Type.Optional(Type.String()),
  commit: Type.Optional(Commit),
  error: Type.Optional(Type.String({ description: 'why the last poll failed' })),
  warnings: Type.Array(Type.String()),
  isPolling: Type.Boolean({ description: 'a requested poll has not ended' }),
});
export type RepositoryView = Static<typeof RepositoryView>;

export const LinkView = Type.Object({
  stack: Type.String(),
  repository: Type.String(),
  path: Type.String(),
  state: Type.Enum([...LINK_STATES, 'missing', 'down']),
  deployed: Type.Optional(Commit),
  latest: Commit,
  digest: Type.String({ description: 'of the latest inputs and the questions; an approval names it' }),
  detail: Type.String({ description: 'what waits or has failed; empty if nothing does' }),
  next: Type.Optional(Type.String({ description: 'what a person should do' })),
  notes: Type.Array(Type.String()),
  policy: Policy,
  grant: Type.Optional(Grant),
  isComparing: Type.Boolean({ description: 'the state is about to be determined again' }),
  isRetrying: Type.Boolean({ description: 'the last comparison has failed, and is repeated' }),
});
export type LinkView = Static<typeof LinkView>;

export const LinkDetail = Type.Object({
  ...LinkView.properties,
  difference: Type.Optional(Type.String()),
  pausesOnFailure: Type.Optional(Type.Boolean({ description: 'a failed update would not be rolled back' })),
});
export type LinkDetail = Static<typeof LinkDetail>;

export const GitView = Type.Object({ repositories: Type.Array(RepositoryView), items: Type.Array(LinkView) });
export type GitView = Static<typeof GitView>;

export const Approval = Closed({ ...Choices.properties, digest: Digest });

export const AccessView = Type.Object({
  access: Type.Array(Type.String(), { description: "in the words of a Compose file, such as 'cap_add: NET_ADMIN'" }),
  isLinked: Type.Boolean({ description: 'false while a person has yet to agree that git takes the stack over' }),
});
export type AccessView = Static<typeof AccessView>;
