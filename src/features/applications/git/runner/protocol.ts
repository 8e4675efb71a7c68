import type { ErrorCode } from '#model/errors.ts';
import type { DeployRequest } from '#features/applications/compose/schemas.ts';
import type { Comparison } from '../core/decision.ts';
import type { Choices, Deployed, Environment, FoundStack } from '../model.ts';

// What the master's agent asks of its runner process, one request at a time.

export interface Source {
  /** The agent's API socket. */
  readonly socket: string;
  readonly gitDir: string;
  readonly commit: string;
  /** The commit's files are written here. A stack at the top of the repository is named after this directory. */
  readonly root: string;
  readonly sopsKey?: string | undefined;
  readonly environment?: Environment;
}

export interface KnownStack {
  readonly stack: string;
  readonly path: string;
  readonly sharedName?: string | undefined;
  /** Its files and binds that have come from git before. */
  readonly fromGit: readonly string[];
  readonly formerDirectory?: string | undefined;
}

export interface OtherStacks {
  /** The stacks that follow other repositories. */
  readonly foreign: readonly string[];
  /** The cluster's stacks, each with the paths of the Compose files that deployed it. */
  readonly deployed: readonly { readonly name: string; readonly source: string }[];
}

export interface Requests {
  /** `cluster` is absent until all machines can store a stack whose name repeats. */
  scan: {
    source: Source;
    patterns: readonly string[];
    known: readonly KnownStack[];
    cluster: OtherStacks;
  };
  compare: {
    source: Source;
    known: KnownStack;
    deployed?: Deployed | undefined;
    choices: Choices;
  };
  /** Uploads the binds of the stack that was compared last. */
  upload: object;
}

export interface Answers {
  scan: { stacks: FoundStack[]; warnings: string[] };
  compare: Omit<Comparison, 'privilege' | 'underDocker'> & {
    readonly request: DeployRequest;
    readonly difference: string;
    readonly notes: string[];
    readonly hasLiveFolders: boolean;
  };
  upload: object;
}

export type Request = { [T in keyof Requests]: { readonly type: T } & Requests[T] }[keyof Requests];

/** `message` includes the error's details and its hint. */
export type Answer =
  | { readonly result: Answers[keyof Answers] }
  | { readonly error: { readonly code: ErrorCode; readonly message: string; readonly retryable: boolean } };
