import { type ErrorCode, type ErrorKind, knownKind } from '../errors.ts';

// Texts of released versions that other peers and clients decide on, because those versions send no typed value for them.

/** Sent by every version, to tell a proven member that it was removed. It is part of the admission protocol. */
export const NOT_LISTED = 'not in the allow-list';

/** Sent by every version, to mark the service network's entries among the `problems` of a machine's facts. */
export const NETWORK_PROBLEM_PREFIX = 'service network: ';

const KINDS: readonly (readonly [ErrorCode, RegExp, ErrorKind])[] = [
  ['not_admitted', new RegExp(`^${NOT_LISTED}$`), 'not_listed'],
  ['not_found', /^no method /, 'unknown_method'],
  ['not_found', / is a schedule, not a job$/, 'is_schedule'],
  ['disk_full', /no other machine stored/, 'no_holder'],
  ['disk_full', /of its quota/, 'over_quota'],
  ['invalid_input', /^architecture /, 'in_architecture'],
];

/** The kind of an error from a peer: the one that it `sent`, or else the one that a released version's text stands for. */
export const receivedKind = (code: ErrorCode, message: string, sent?: unknown): ErrorKind | undefined =>
  knownKind(sent) ?? KINDS.find(([of, text]) => of === code && text.test(message))?.[2];

/** For the answer to a submission that has no `replicationWarnings`. */
export const isReplicationWarning = (warning: string): boolean => warning.startsWith('replication ');

export const networkProblemsIn = (problems: readonly string[]): string[] =>
  problems
    .filter((one) => one.startsWith(NETWORK_PROBLEM_PREFIX))
    .map((one) => one.slice(NETWORK_PROBLEM_PREFIX.length));
