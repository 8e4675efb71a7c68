import { TaskOrgError } from './errors.ts';

// Where bytes become text: UTF-8, or UTF-16 with a byte order mark, as Windows saves it.

/**
 * The text without a byte order mark, and with `\n` as its only line ending. Decoded files are in this form already. A text that the
 * API received in a field, or that the cluster stores as it was written, is not.
 */
export const plainText = (text: string): string => text.replace(/^\ufeff+/, '').replace(/\r\n?/g, '\n');

function decoderFor(bytes: Uint8Array, fatal: boolean): InstanceType<typeof TextDecoder> {
  const mark = ((bytes[0] ?? 0) << 8) | (bytes[1] ?? 0);
  return new TextDecoder(mark === 0xfffe ? 'utf-16le' : mark === 0xfeff ? 'utf-16be' : 'utf-8', { fatal });
}

/** Returns plain text, with U+FFFD for invalid bytes. It is for stored values, and for keys and tokens, which have their own checks. */
export const decodeText = (bytes: Uint8Array): string => plainText(decoderFor(bytes, false).decode(bytes));

/** Returns plain text. Throws invalid_input with `name` and the line if the bytes are not text. */
export function decodeValidText(bytes: Uint8Array, name: string): string {
  const invalidAt = (character: string): TaskOrgError => {
    const line = decodeText(bytes).split(character, 1).join().split('\n').length;
    return new TaskOrgError('invalid_input', `${name}:${line} is not valid UTF-8 text; save the file as UTF-8`);
  };
  let text: string;
  try {
    text = decoderFor(bytes, true).decode(bytes);
  } catch {
    throw invalidAt('\ufffd');
  }
  // UTF-16 without a byte order mark is valid UTF-8, with a NUL beside each ASCII character.
  if (text.includes('\0')) throw invalidAt('\0');
  return plainText(text);
}
