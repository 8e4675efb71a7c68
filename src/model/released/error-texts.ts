import type { ErrorKind } from '../errors.ts';

// Texts of released versions that other peers and clients decide on, because those versions send no typed value for them.

/** Sent by every version, to tell a proven member that it was removed. It is part of the admission protocol. */
export const NOT_LISTED = 'not in the allow-list';

export const refusalKind = (reason: string): ErrorKind | undefined =>
  reason === NOT_LISTED ? 'not_listed' : undefined;

/** Sent by every version, to mark the service network's entries among the `problems` of a machine's facts. */
export const NETWORK_PROBLEM_PREFIX = 'service network: ';

export const networkProblemsIn = (problems: readonly string[]): string[] =>
  problems
    .filter((one) => one.startsWith(NETWORK_PROBLEM_PREFIX))
    .map((one) => one.slice(NETWORK_PROBLEM_PREFIX.length));
