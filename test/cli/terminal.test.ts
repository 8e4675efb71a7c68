import { expect, it } from 'vitest';
import { logWriter } from '../../src/terminal/log-output.ts';
import { formatTable } from '../../src/terminal/table.ts';
import { escapeLine, escapeText } from '../../src/model/terminal-text.ts';

it('escapes control characters, and JSON keeps its value', () => {
  const text = 'ü\x1b[2J\x9b\u202e\r\n';
  expect(escapeLine(text)).toBe(String.raw`ü\u001b[2J\u009b\u202e\r\n`);
  expect(JSON.parse(escapeText(JSON.stringify({ text }, null, 2)))).toEqual({ text });
});

it.each([
  [true, false, '\\u001b[2J\n'],
  [true, true, '\x1b[2J\n'],
  [false, false, '\x1b[2J\n'],
])('writes logs with terminal=%s and raw=%s', (isTTY, raw, expected) => {
  const written: string[] = [];
  logWriter({ isTTY, write: (data) => written.push(String(data)) }, raw)(Buffer.from('\x1b[2J\n'));
  expect(written).toEqual([expected]);
});

it('aligns wide characters', () => {
  expect(
    formatTable([
      ['A', 'B'],
      ['日本', 'x'],
      ['abc', ''],
    ]),
  ).toBe('A      B\n日本   x\nabc');
});
