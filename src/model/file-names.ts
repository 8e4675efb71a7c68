// A file name is bytes. Its printable form is text that maps back to exactly those bytes.

/** `name` has one character per byte (latin1). Bytes that are not UTF-8, and a backslash before an x, become \xNN. */
export function printable(name: string): string {
  const bytes = Buffer.from(name, 'latin1');
  const text = bytes.toString('utf8');
  if (!text.includes('\ufffd') && !text.includes('\\x')) return text;
  // Escapes only where needed, so that valid characters stay readable.
  let out = '';
  for (let at = 0; at < bytes.length;) {
    const lead = bytes[at] as number;
    const length = lead < 0x80 ? 1 : lead >= 0xf0 ? 4 : lead >= 0xe0 ? 3 : 2;
    const piece = bytes.subarray(at, at + length).toString('utf8');
    const whole = piece.length > 0 && !piece.includes('\ufffd') && !(lead === 0x5c && bytes[at + 1] === 0x78);
    out += whole ? piece : `\\x${lead.toString(16).padStart(2, '0')}`;
    at += whole ? length : 1;
  }
  return out;
}

export const printableOf = (name: string | Uint8Array): string => printable(Buffer.from(name).toString('latin1'));

/** The inverse of `printable`. */
export function bytesOfName(name: string): Buffer {
  if (!name.includes('\\x')) return Buffer.from(name);
  const parts = name.split(/\\x([0-9a-f]{2})/);
  return Buffer.concat(parts.map((part, i) => Buffer.from(part, i % 2 === 0 ? 'utf8' : 'hex')));
}
