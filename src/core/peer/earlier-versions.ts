import { KNOWS_ROLLBACKS } from '../../model/wire.ts';
import type { RaftMessage } from '../consensus/types.ts';

/**
 * Leaves `rolledBack` out for a peer of an earlier version, which would drop a message with an unknown field.
 * `wireVersion` is from the receiver's facts, and undefined while they are not known.
 */
export function raftMessageFor(wireVersion: number | undefined, message: RaftMessage): RaftMessage {
  if (message.type !== 'append' || message.rolledBack === undefined || (wireVersion ?? 0) >= KNOWS_ROLLBACKS)
    return message;
  const { rolledBack: _, ...plain } = message;
  return plain;
}
