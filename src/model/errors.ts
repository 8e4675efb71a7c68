import { describeNetworkError } from './network-errors.ts';

const CODES = [
  'invalid_input',
  'unauthorized',
  'forbidden',
  'rate_limited',
  'not_found',
  'name_in_use',
  'already_exists',
  'refused',
  'busy',
  'no_master',
  'not_master',
  'no_quorum',
  'timeout',
  'unreachable',
  'not_admitted',
  'token_expired',
  'token_invalid',
  'token_other_cluster',
  'data_dir_locked',
  'data_dir_unusable',
  'disk_full',
  'log_lost',
  'store_failed',
  'port_in_use',
  'no_runtime',
  'runtime_failed',
  'image_missing',
  'too_large',
  'wrong_version',
  'aborted',
  'internal',
] as const;

/** Every failure a caller can meet by name. `code` is stable; `hint` is the next step for a person. */
export type ErrorCode = (typeof CODES)[number];

/** The cluster has no master, or none within reach. An election usually ends that. */
export const NO_MASTER_CODES: readonly ErrorCode[] = ['no_master', 'not_master', 'no_quorum'];

/** A code read from the wire; unknown ones become `internal`. */
export const errorCode = (value: unknown): ErrorCode => CODES.find((code) => code === value) ?? 'internal';

const KINDS = [
  /** A system call failed because a disk is full, read-only or broken. */
  'disk_error',
  /** The chunk store has reached its quota. */
  'over_quota',
  /** No other machine stored a backup. */
  'no_holder',
  /** The image lacks the task's command or user. */
  'bad_command',
  /** The peer is not in the allow-list. */
  'not_listed',
  /** The peer does not have this RPC method. */
  'unknown_method',
  /** The name is a schedule's, not a job's. */
  'is_schedule',
  /** The `details` are fields of an architecture, not of the document that uses it. */
  'in_architecture',
] as const;
/** Tells apart failures that have the same code, where a caller acts on the difference. */
export type ErrorKind = (typeof KINDS)[number];
export const knownKind = (value: unknown): ErrorKind | undefined => KINDS.find((kind) => kind === value);

const MAX_CAUSE_DEPTH = 8;

export interface ErrorOptionsEx {
  /** By default that of the `cause`. */
  readonly kind?: ErrorKind | undefined;
  readonly hint?: string;
  readonly retryable?: boolean;
  readonly cause?: unknown;
  readonly details?: readonly FieldIssue[];
}

/** One wrong field of an input: where, what was found, what was expected. */
export interface FieldIssue {
  /** Dotted path into the document, e.g. `ports[0].container`. Empty for the document itself. */
  readonly path: string;
  readonly message: string;
  /** For a mistake in a Compose project. Lines and columns count from 1. */
  readonly file?: string;
  readonly line?: number;
  readonly column?: number;
}

export class TaskOrgError extends Error {
  readonly code: ErrorCode;
  readonly kind: ErrorKind | undefined;
  readonly retryable: boolean;
  readonly hint: string | undefined;
  readonly details: readonly FieldIssue[];
  constructor(code: ErrorCode, message: string, options: ErrorOptionsEx = {}) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.name = 'TaskOrgError';
    this.code = code;
    this.kind = options.kind ?? kindOf(options.cause);
    this.retryable = options.retryable ?? false;
    this.hint = options.hint;
    this.details = options.details ?? [];
  }
}

/** A host port that a replica needs is taken. */
export class PortInUse extends TaskOrgError {
  /** Undefined if the engine does not name it. */
  readonly port: number | undefined;
  constructor(port: number | undefined, message: string, cause?: unknown) {
    super('port_in_use', message, { cause, retryable: true, hint: 'choose another host port, or 0 for a free one' });
    this.port = port;
  }
}

/** No machine's allow-list has all that a task needs. */
export class NotAllowed extends TaskOrgError {
  readonly missingGrants: readonly { readonly entry: string; readonly nodes: readonly string[] }[];
  constructor(message: string, hint: string, missingGrants: NotAllowed['missingGrants']) {
    super('refused', message, { hint });
    this.missingGrants = missingGrants;
  }
}

/** The error itself and all that led to it, outermost first. */
export function causesOf(error: unknown, depth = 0): (Error & { readonly code?: string })[] {
  if (!(error instanceof Error) || depth > MAX_CAUSE_DEPTH) return [];
  const causes: unknown[] = error instanceof AggregateError ? error.errors : [error.cause];
  return [error, ...causes.flatMap((cause) => causesOf(cause, depth + 1))];
}

/** Whether a system error with one of these codes led to the error. */
export const hasErrno = (error: unknown, ...codes: string[]): boolean =>
  causesOf(error).some(({ code = '' }) => codes.includes(code));

/** Node has no names for EUCLEAN (117) and EBADMSG (74) yet. Some calls put the number in `code`, others only in `errno`. */
const DAMAGE_CODES = ['EIO', 'EUCLEAN', 'EBADMSG', 'Unknown system error -117', 'Unknown system error -74'];

/** Whether a system call failed because the disk is broken or its file system is corrupt. */
export function isDiskDamage(error: unknown): boolean {
  const { code = '', errno } = error as { readonly code?: string; readonly errno?: number };
  return DAMAGE_CODES.includes(code) || errno === -117 || errno === -74;
}

function kindOf(cause: unknown): ErrorKind | undefined {
  const kind = cause instanceof Error && 'kind' in cause ? knownKind(cause.kind) : undefined;
  return kind ?? (hasErrno(cause, 'ENOSPC', 'EDQUOT', 'EROFS', 'EIO') ? 'disk_error' : undefined);
}

export function toTaskOrgError(cause: unknown): TaskOrgError {
  if (cause instanceof TaskOrgError) return cause;
  const message = cause instanceof Error ? cause.message : String(cause);
  const code = cause instanceof Error && 'code' in cause ? cause.code : undefined;
  // Can come of any write: whoever made it need not think of that.
  if (code === 'ENOSPC' || code === 'EDQUOT')
    return new TaskOrgError('disk_full', `the disk is full: ${message}`, {
      cause,
      retryable: true,
      hint: 'free some space on the disk of that machine',
    });
  return new TaskOrgError('internal', (code !== undefined && describeNetworkError(cause as object)) || message, {
    cause,
  });
}

export const hasCode = (error: unknown, ...codes: ErrorCode[]): boolean =>
  error instanceof TaskOrgError && codes.includes(error.code);

/** For `catch`: turns ENOENT into undefined, and throws anything else. */
export function ignoreEnoent(error: { readonly code?: string | undefined }): undefined {
  if (error.code !== 'ENOENT') throw error;
}

/** For `catch`: turns not_found into undefined, and throws anything else. */
export function ignoreNotFound(error: unknown): undefined {
  if (!hasCode(error, 'not_found')) throw error;
}
