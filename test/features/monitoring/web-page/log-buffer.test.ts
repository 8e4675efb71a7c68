import { expect, test } from 'vitest';
import { formatLine, LogBuffer, type LogPiece, plainText, withColorsOnly } from '#web/log-buffer.ts';

const NOW = 9_000_000;
const timestamp = (second: number): string => `${new Date(second * 1000).toISOString()} `;
const out = (source: string, text: string): LogPiece => ({ source, stream: 'stdout', text });
const line = (source: string, second: number, text: string) => out(source, `${timestamp(second)}${text}\n`);
const mark = (source: string, text: string): LogPiece => ({ source, stream: 'mark', text });

function bufferOf(pieces: LogPiece[], maxLines = 100): LogBuffer {
  const buffer = new LogBuffer(maxLines);
  for (const piece of pieces) buffer.add(piece, NOW);
  return buffer;
}
const texts = (buffer: LogBuffer): string[] => buffer.lines().map(({ text }) => text);

test("merges by time, and keeps a replica's order when its next machine's clock is behind", () => {
  const pieces = [line('a', 1, 'a1'), line('a', 5, 'a2'), line('a', 2, 'a3'), line('b', 3, 'b1'), line('b', 6, 'b2')];
  expect(texts(bufferOf(pieces))).toEqual(['a1', 'b1', 'a2', 'a3', 'b2']);
});

test('puts a mark before the next line of its replica, or else at the present', () => {
  const pieces = [line('a', 1, 'a1'), mark('a', 'moved'), line('a', 3, 'a2'), mark('a', 'silent'), line('b', 2, 'b1')];
  expect(texts(bufferOf([...pieces, line('b', 4, 'b2')]))).toEqual(['a1', 'b1', 'moved', 'a2', 'b2', 'silent']);
});

test('joins the parts of a line, for each stream, and shows the last state of a progress bar', () => {
  const error = { ...line('a', 2, 'error'), stream: 'stderr' as const };
  const buffer = bufferOf([out('a', `${timestamp(1)}10%\r`), error, out('a', '99%\rdo'), out('a', 'ne\r\n')]);
  expect(buffer.lines().map(formatLine)).toEqual([`${timestamp(1)}a | done\n`, `${timestamp(2)}a | error\n`]);
});

test('keeps the latest lines, whichever arrive first, and says that it is cut', () => {
  const of = (source: string, first: number) =>
    Array.from({ length: 50 }, (_, i) => line(source, first + i, `${first + i}`));
  const buffer = bufferOf([...of('a', 100), ...of('b', 1)], 3);
  expect([texts(buffer), buffer.isCut]).toEqual([['147', '148', '149'], true]);
  expect(bufferOf(of('a', 1)).isCut).toBe(false);
});

test('bounds long lines, and a line without an end', () => {
  const long = Array.from({ length: 90 }, (_, i) => line('a', i + 1, 'x'.repeat(10_000)));
  expect(texts(bufferOf(long))).toHaveLength(5);
  const [endless] = texts(bufferOf(Array.from({ length: 90 }, () => out('a', 'x'.repeat(10_000)))));
  expect(endless).toMatch(/^x{16384} \[line cut\]$/);
});

test('drops every escape sequence but colours', () => {
  const text =
    '\x1b]0;title\x07\x1b[2K\x1b[1;31mred\x1b(B\x1b[m\t\x1b]8;;http://x\x1b\\link\x1b]8;;\x1b\\\x1b[?25l\x00';
  expect([withColorsOnly(text), plainText(text)]).toEqual(['\x1b[1;31mred\x1b[m\tlink', 'red\tlink']);
});
