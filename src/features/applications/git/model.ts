import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import { Bytes, Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import { StackName } from '#features/applications/compose/model.ts';
import { Commit, Precautions, Schedule, Timing } from '#features/applications/stack-updates/model.ts';

export const GIT_VERSION = 13;
/** In the data directory. */
export const CLONES_DIRECTORY = 'git-clones';
export const GIT_LIMITS = {
  repositories: 16,
  /** Of one repository. Their list fits in a command. */
  stacks: 100,
  pathLength: 256,
  /** This limits the download of a commit, and also its files. */
  sizeBytes: 256 * 1024 ** 2,
  files: 50_000,
  failedDigests: 20,
  questions: 20,
  /** The entries of one stack's grant; up to version 14, 100. As JSON, they fit in a command with the rest of its link. */
  access: 1000,
  accessBytes: 40 * 1024,
  /** A repository's variables and env files. They fit in a command with its other settings. */
  environmentBytes: 32 * 1024,
  reasonLength: 1024,
  differenceLength: 8 * 1024,
} as const;
export const POLL = { defaultMs: 60_000, leastMs: 1000, mostMs: 86_400_000 } as const;

export const RepositoryName = Type.String({ pattern: '^[a-z0-9][a-z0-9_-]{0,39}$' });
export const Digest = Type.String({ pattern: '^[0-9a-f]{32}$' });
export const RepositoryPath = Str(GIT_LIMITS.pathLength);
export const Reason = Str(GIT_LIMITS.reasonLength);
export const fitted = (text: string): string => text.slice(0, GIT_LIMITS.reasonLength).toWellFormed();
export const Reasons = Type.Array(Reason, { maxItems: GIT_LIMITS.questions });

/** When a stack's commits are deployed. A stack's own fields win over those of its repository. */
export const Policy = Closed({
  ...Type.Partial(Timing).properties,
  approval: Type.Optional(Type.Boolean({ description: 'each change waits for a person' })),
  window: Type.Optional(Null(Closed(Type.Pick(Schedule, ['cron', 'timezone', 'windowMs']).properties))),
  try: Precautions.properties.try,
});
export type Policy = Static<typeof Policy>;

export const SETTINGS = {
  url: Str(1024),
  ref: Type.String({ maxLength: 256, description: 'HEAD, refs/heads/BRANCH or refs/tags/TAG' }),
  paths: Type.Array(RepositoryPath, { maxItems: 32, description: "patterns of the stacks' folders or files" }),
  pollMs: Whole(POLL.leastMs, POLL.mostMs),
  policy: Policy,
  username: Type.Optional(Str(256)),
  ca: Type.Optional(Type.String({ maxLength: 16_384, description: "the server's CA certificates, in PEM" })),
  hostKey: Type.Optional(Type.String({ maxLength: 2048, description: "the SSH server's public key" })),
};

export const EnvFile = Closed({
  text: Str(GIT_LIMITS.environmentBytes),
  origin: Type.Optional(
    Type.String({ maxLength: 1024, description: 'an absolute path by which stacks may name it too' }),
  ),
});

/** What a repository's stacks need and git lacks. An env file's key is absolute, or relative to the repository's top. */
export const Environment = Closed({
  variables: Type.Optional(Type.Record(Type.String(), Type.String())),
  envFiles: Type.Optional(Type.Record(Type.String(), EnvFile)),
});
export type Environment = Static<typeof Environment>;

export const Credentials = Closed({
  ...Environment.properties,
  sshKey: Type.Optional(Str(4096)),
  token: Type.Optional(Str(4096)),
  /** The age identities with which `sops` decrypts. */
  sopsKey: Type.Optional(Str(4096)),
});
export type Credentials = Static<typeof Credentials>;

export const Repository = Closed({
  name: RepositoryName,
  ...SETTINGS,
  publicKey: Type.Optional(Str(1024)),
  /** The encrypted `Credentials`. */
  sealed: Bytes,
});
export type Repository = Static<typeof Repository>;

const FetchState = Closed({
  /** The log index of the last change of the repository's settings. */
  version: Whole(),
  /** The log index of the last request for a poll, and that of the last request which a poll has answered. */
  requested: Whole(),
  served: Whole(),
  /** An admin has just chosen where stacks are found, so those that the cluster has are linked without a question. */
  isFirstScan: Type.Boolean(),
  /** `id` is what the ref named: the commit, or an annotated tag. */
  head: Type.Optional(Closed({ id: Commit.properties.id, commit: Commit, at: Whole() })),
  error: Type.Optional(Closed({ message: Reason, since: Whole() })),
  warnings: Reasons,
});
export type FetchState = Static<typeof FetchState>;

/** `commit` is the one in which the cluster first saw these inputs. */
const Inputs = Closed({ digest: Digest, commit: Commit });

export const Deployed = Closed({
  ...Inputs.properties,
  /** The stack's files and binds that came from git, and a digest of what the cluster then had at those paths. */
  paths: Type.Array(Str(1024)),
  stored: Digest,
  /** The folders that cannot be delivered, each with a digest of git's files in it. It is absent if there are none. */
  undelivered: Type.Optional(Type.Array(Closed({ name: Str(1024), digest: Digest }))),
  /** Where the stack's folder was before git deployed it. */
  formerDirectory: Type.Optional(Str(1024)),
});
export type Deployed = Static<typeof Deployed>;

const Attempt = Closed({ update: Whole(), after: Deployed, before: Type.Optional(Deployed) });
export type Attempt = Static<typeof Attempt>;

export const Choices = Closed({
  force: Type.Optional(Type.Boolean({ description: 'also take an image that would no longer find its volumes' })),
  now: Type.Optional(Type.Boolean({ description: 'do not wait for the window' })),
  deleteFiles: Type.Optional(Type.Boolean({ description: 'as up --delete-files' })),
  useProject: Type.Optional(Type.Array(Str(1024), { maxItems: 16, description: 'as up --use-project' })),
  useCluster: Type.Optional(Type.Array(Str(1024), { maxItems: 16, description: 'as up --use-cluster' })),
});
export type Choices = Static<typeof Choices>;

/** README.md describes the states. */
export const LINK_STATES = ['pending', 'waiting', 'held', 'invalid', 'deploying', 'deployed', 'failed'] as const;

/** What the master found when it last compared git's files with the stack. */
export const COMPARISON_FIELDS = {
  state: Type.Enum(LINK_STATES),
  reason: Reason,
  /** What a person has to agree to. It is empty if the stack only waits for the approval that its policy asks for. */
  questions: Type.Optional(Reasons),
  /** The encrypted difference between the stack and git. */
  difference: Type.Optional(Bytes),
  notes: Type.Optional(Reasons),
};

export const Access = Type.Array(Str(256), { maxItems: GIT_LIMITS.access });
/** What commits may give a stack beyond the rights of a push. `scope-access.ts` of the API's access rules words the entries. */
export const Grant = Closed({ access: Access, by: Str(64), at: Whole() });

/** The name that the stack's files declare, if the stack has another because that one is not unique. */
const SharedName = Type.Optional(StackName);

/** Ties a stack to its folder in a repository. */
export const Link = Closed({
  ...COMPARISON_FIELDS,
  repository: RepositoryName,
  path: RepositoryPath,
  /** The log index of the record's last change. The master's commands name it, so that a late one does nothing. */
  stamp: Whole(),
  /** When the link entered its state. */
  changedAt: Whole(),
  latest: Inputs,
  deployed: Type.Optional(Deployed),
  /** The last update from git, and what was deployed before it. */
  attempt: Type.Optional(Attempt),
  /** The attempt before it, while that is still the one that a person could roll back. */
  earlierAttempt: Type.Optional(Attempt),
  /** The latest inputs have met an obstacle outside git, first at `since`, and are tried again. */
  retry: Type.Optional(Closed({ reason: Reason, since: Whole(), triedAt: Whole() })),
  /** The digests that have failed or were rolled back. */
  failed: Type.Array(Digest, { maxItems: GIT_LIMITS.failedDigests }),
  /** The stack's revision at the last comparison. It is absent while another comparison is due. */
  comparedRevision: Type.Optional(Whole()),
  /** The stack existed before git had it, or was taken down since. */
  existed: Type.Optional(Type.Literal(true)),
  /** The repository may take over a stack of this name: it had the folder when an admin added it, or has deployed the stack. */
  isClaimed: Type.Optional(Type.Literal(true)),
  isMissing: Type.Optional(Type.Literal(true)),
  policy: Type.Optional(Policy),
  grant: Type.Optional(Grant),
  sharedName: SharedName,
  /** It holds for the latest digest only. `answered` has digests of the questions that the person was shown. */
  approval: Type.Optional(Closed({ ...Choices.properties, by: Str(64), answered: Type.Array(Str(32)) })),
});
export type Link = Static<typeof Link>;

// The key of these two tables is the repository's name.
export const repositories = defineRecord({ prefix: 'git-repository', schema: Repository, exportedSince: 13 });
export const fetchStates = defineRecord({ prefix: 'git-fetch', schema: FetchState });
/** The key is the stack's name. */
export const links = defineRecord({ prefix: 'git-stack', schema: Link, exportedSince: 13 });

export const FoundStack = Closed({ stack: StackName, path: RepositoryPath, digest: Digest, sharedName: SharedName });
export type FoundStack = Static<typeof FoundStack>;
