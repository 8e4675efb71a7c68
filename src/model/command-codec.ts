import { decodeCbor, encodeCbor } from './cbor.ts';
import { type Command, COMMAND_SCHEMAS, COMMAND_VERSION } from './commands.ts';
import { LIMITS } from './limits.ts';
import { checkerByType } from './record-schemas.ts';

// Commands as bytes of a log entry: dag-cbor of {v: 1, ...command}.

/** Longest command, bytes: a task document at its limit and what goes with it. */
export const COMMAND_BYTES = LIMITS.gossipFrameBytes;

const checkCommand = checkerByType(COMMAND_SCHEMAS, 'command');

/** Canonical: equal commands give equal bytes. Texts over their limits are cut here, so that a long error is not a lost command. */
export function encodeCommand(command: Command): Uint8Array {
  return encodeCbor({ v: COMMAND_VERSION, ...cutTexts(command), at: Math.max(0, Math.floor(command.at)) });
}

export type DecodedCommand =
  { readonly ok: true; readonly command: Command } | { readonly ok: false; readonly error: string };

/** Never throws. */
export function decodeCommand(bytes: Uint8Array): DecodedCommand {
  const decoded = decodeCbor(bytes, COMMAND_BYTES);
  if (!decoded.ok) return decoded;
  const checked = checkCommand(decoded.value, bytes.length);
  if (!checked.ok) return checked;
  const { v: _v, ...command } = checked.value as unknown as Command & { readonly v: number };
  return { ok: true, command: command as Command };
}

function cutTexts(command: Command): Command {
  switch (command.type) {
    case 'slot.assign':
    case 'slot.drop':
    case 'slot.close':
      return {
        ...command,
        reason: cut(command.reason, 2048),
        evidence: command.evidence.slice(0, 64).map((e) => cut(e, 1024)),
      };
    case 'slot.release':
    case 'task.refuse':
      return { ...command, reason: cut(command.reason, 2048) };
    case 'slot.end':
      return { ...command, error: cut(command.error, 8192) };
    case 'backup.verify':
      return { ...command, verified: { ...command.verified, error: cut(command.verified.error, 1024) } };
    case 'backup.drill':
      return { ...command, drilled: { ...command.drilled, error: cut(command.drilled.error, 1024) } };
    default:
      return command;
  }
}

const cut = (text: string, max: number): string => (text.length <= max ? text : `${text.slice(0, max - 3)}...`);
