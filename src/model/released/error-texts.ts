// Texts of released versions that other peers and clients decide on, because those versions send no typed value for them.

/** Sent by every version, to mark the service network's entries among the `problems` of a machine's facts. */
export const NETWORK_PROBLEM_PREFIX = 'service network: ';

/** For the answer to a submission that has no `replicationWarnings`. */
export const isReplicationWarning = (warning: string): boolean => warning.startsWith('replication ');

export const networkProblemsIn = (problems: readonly string[]): string[] =>
  problems
    .filter((one) => one.startsWith(NETWORK_PROBLEM_PREFIX))
    .map((one) => one.slice(NETWORK_PROBLEM_PREFIX.length));
