/**
 * The text without a byte order mark, and with `\n` as its only line ending. Decoded files are in this form already. A text that the
 * API received in a field, or that the cluster stores as it was written, is not.
 */
export const plainText = (text: string): string => text.replace(/^\ufeff+/, '').replace(/\r\n?/g, '\n');
