import { KNOWS_PATIENT_RENEWALS, KNOWS_QUIET_VOTES, KNOWS_ROLLBACKS } from '../../model/wire.ts';
import type { RaftMessage } from '../consensus/types.ts';
import type { RenewMessage } from '../lease/types.ts';

// During a rolling upgrade: a peer of an earlier version refuses a message with a field that it does not know. These fields can
// be done without, so they are left out for it.

/** `wireVersion`: as the receiver's facts say; undefined where they are not known. */
export function renewalFor(wireVersion: number | undefined, message: RenewMessage): RenewMessage {
  if (message.patient === undefined || (wireVersion ?? 0) >= KNOWS_PATIENT_RENEWALS) return message;
  const { patient: _, ...plain } = message;
  return plain;
}

export function raftMessageFor(wireVersion: number | undefined, message: RaftMessage): RaftMessage {
  if (message.type === 'append' && message.rolledBack !== undefined && (wireVersion ?? 0) < KNOWS_ROLLBACKS) {
    const { rolledBack: _, ...plain } = message;
    return plain;
  }
  if (message.type !== 'vote-reply' || message.quietMs === undefined) return message;
  if ((wireVersion ?? 0) >= KNOWS_QUIET_VOTES) return message;
  const { quietMs: _, ...plain } = message;
  return plain;
}
