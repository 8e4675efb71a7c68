import { execFileSync } from 'node:child_process';
import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { quoteWord, shellWords } from '#model/shell-words.ts';

const ASCII = Array.from({ length: 127 }, (_, i) => String.fromCharCode(i + 1));
const PIECES = ['a', 'é', '😀', '$HOME', '$(echo)', '`echo`', '{a,b}', '~/', "'\\''", '\\\n', 'A=~'];
const word = fc.string({ unit: fc.oneof(fc.constantFrom(...ASCII), fc.constantFrom(...PIECES)), maxLength: 6 });

/** The shell has no PATH, so a word that escapes its quotes finds no program. */
function argumentsInShell(words: readonly string[]): string[] {
  const input = `printf '%s\\0' first ${words.map(quoteWord).join(' ')}`;
  const output = execFileSync('/bin/sh', { input, cwd: '/proc', env: { PATH: '/nonexistent', HOME: '/home' } });
  return output.toString().split('\0').slice(1, -1);
}

it('a shell reads every ASCII character back, alone and beside a letter', () => {
  const words = ['', ...ASCII.flatMap((c) => [c, `${c}a`, `a${c}`])];
  expect(argumentsInShell(words)).toEqual(words);
});

it('a shell and shellWords read any quoted words back', async () => {
  await fc.assert(
    fc.property(fc.array(word, { maxLength: 50, size: 'max' }), (words) => {
      expect(argumentsInShell(words)).toEqual(words);
      expect(shellWords(words.map(quoteWord).join(' '))).toEqual({ ok: true, words });
    }),
    { numRuns: 40 },
  );
});

it('quotes only the words that need it', () => {
  expect(['--to=a@b:/c.d', '=ls', 'a b'].map(quoteWord)).toEqual(['--to=a@b:/c.d', "'=ls'", "'a b'"]);
});
