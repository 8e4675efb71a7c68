// The first bytes on a connection to the fast port name who expects it: a ticket, or the PSK identity in a TLS ClientHello
// (RFC 8446, sections 4.1.2 and 4.2.11). They come from anybody, and prove nothing that TLS does not check afterwards.

export const TICKET_BYTES = 32;
/** A ClientHello with a post-quantum key share has about 1.6 KiB. */
export const MAX_GREETING_BYTES = 4096;

const TICKET = 1;
const TLS_HANDSHAKE = 22;
const RECORD_HEADER_BYTES = 5;
/** The headers of the record and the message, the version and the random value. */
const SESSION_ID_AT = RECORD_HEADER_BYTES + 4 + 2 + 32;
const PRE_SHARED_KEY = 41;

export type Greeting =
  | { readonly kind: 'ticket' | 'identity'; readonly name: string }
  | { readonly kind: 'incomplete' }
  | { readonly kind: 'invalid' };

/** `ticket` is in hex. */
export const encodeTicket = (ticket: string): Buffer => Buffer.concat([Buffer.of(TICKET), Buffer.from(ticket, 'hex')]);

export function readGreeting(bytes: Buffer): Greeting {
  if (bytes.length > 0 && bytes[0] !== TICKET && bytes[0] !== TLS_HANDSHAKE) return { kind: 'invalid' };
  if (bytes.length < RECORD_HEADER_BYTES) return { kind: 'incomplete' };
  const length = bytes[0] === TICKET ? 1 + TICKET_BYTES : RECORD_HEADER_BYTES + bytes.readUInt16BE(3);
  if (Math.max(length, bytes.length) > MAX_GREETING_BYTES) return { kind: 'invalid' };
  if (bytes.length < length) return { kind: 'incomplete' };
  if (bytes[0] === TICKET) return { kind: 'ticket', name: bytes.toString('hex', 1, length) };
  try {
    return { kind: 'identity', name: identityIn(bytes.subarray(0, length)) };
  } catch {
    return { kind: 'invalid' };
  }
}

/** Throws RangeError if the record ends before an identity. */
function identityIn(record: Buffer): string {
  let at = SESSION_ID_AT;
  // The session id, the cipher suites and the compression methods.
  for (const lengthBytes of [1, 2, 1]) at += lengthBytes + record.readUIntBE(at, lengthBytes);
  for (at += 2; record.readUInt16BE(at) !== PRE_SHARED_KEY;) at += 4 + record.readUInt16BE(at + 2);
  return record.toString('latin1', at + 8, at + 8 + record.readUInt16BE(at + 6));
}
