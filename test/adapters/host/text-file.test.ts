import { expect, test } from 'vitest';
import { decodeTextFile } from '#adapters/host/text-file.ts';

const TEXT = '# café\nname: Zoë \ufffd\n';

test.each([
  ['UTF-8', Buffer.from(TEXT)],
  ['a byte order mark and CRLF', Buffer.from(`\ufeff${TEXT.replaceAll('\n', '\r\n')}`)],
  ['two byte order marks', Buffer.from(`\ufeff\ufeff${TEXT}`)],
  ['CR', Buffer.from(TEXT.replaceAll('\n', '\r'))],
  ['UTF-16LE', Buffer.from(`\ufeff${TEXT}`, 'utf16le')],
  ['UTF-16BE', Buffer.from(`\ufeff${TEXT}`, 'utf16le').swap16()],
])('reads a file with %s', (_, bytes) => {
  expect(decodeTextFile(bytes, 'a.yaml')).toBe(TEXT);
});

test.each([
  ['Latin-1 in a value', Buffer.from('a: 1\r\nb: ü\r\n', 'latin1'), 2],
  ['Latin-1 after a #, which is no comment in a script or a password', Buffer.from('a: |\n  x\n  # ü\n', 'latin1'), 3],
  ['UTF-16 without a byte order mark', Buffer.from('a: 1\n', 'utf16le'), 1],
  ['UTF-16 that was cut off', Buffer.from('\ufeffa: 1\nb: 2', 'utf16le').subarray(0, -1), 2],
])('names the line of %s', (_, bytes, line) => {
  expect(() => decodeTextFile(bytes, 'a.yaml')).toThrow(`a.yaml:${line} is not valid UTF-8 text`);
});
