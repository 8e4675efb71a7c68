import type { ErrorCode, TaskOrgError } from '../model/errors.ts';

/** The cluster's trouble, such as a backup whose holders are away: no other machine would fare better. */
const CLUSTER_FAULTS: ReadonlySet<ErrorCode> = new Set([
  'unreachable',
  'not_found',
  'no_master',
  'not_master',
  'no_quorum',
]);

/** Whether a failed start may succeed on another machine. Unknown causes count as the machine's: trying elsewhere costs little. */
export const isMachineFault = ({ code, kind }: TaskOrgError): boolean =>
  !CLUSTER_FAULTS.has(code) && kind !== 'bad_command';
