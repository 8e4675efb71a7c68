import { hash } from 'node:crypto';
import { expect, test } from 'vitest';
import { contentOf, type Found, Ledger, labelOf } from './oracle.ts';

const write = (version: number, block = 0) => ({ type: 'write', file: 'a', block, version }) as const;
const found = (version: number, block = 0): Found => {
  const written = write(version, block);
  return { file: 'a', block, label: labelOf(written), digest: hash('sha1', contentOf(written)) };
};

test.each([
  ['the acknowledged write', undefined, [found(2)], []],
  ['an earlier write', undefined, [found(1)], ['lost']],
  ['nothing', undefined, [], ['lost']],
  ['the right label on other bytes', undefined, [{ ...found(2), digest: 'other' }], ['wrong']],
  ["another block's content", undefined, [{ ...found(2, 1), block: 0 }], ['wrong']],
  ['bytes where none were written', undefined, [found(2), { file: 'b', block: 0, digest: 'other' }], ['wrong']],
  ['an unreadable block', undefined, [{ file: 'a', block: 0, error: 'EIO' }], []],
  ['an unreadable file', undefined, [{ file: 'a', error: 'EIO' }], []],
  ['a pending write that happened', write(3), [found(3)], []],
  ['a pending write that did not happen', write(3), [found(2)], []],
  ['nothing, with a pending write', write(3), [], ['lost']],
  ['a pending removal that happened', { type: 'remove', file: 'a' } as const, [], []],
])('a reading of %s', (_, pending, reading, kinds) => {
  const ledger = new Ledger();
  ledger.acknowledge(write(1));
  ledger.acknowledge(write(2));
  ledger.pending = pending;
  expect(ledger.compare(reading).map(({ kind }) => kind)).toEqual(kinds);
});

test('a removed file that returns is a lost write', () => {
  const ledger = new Ledger();
  ledger.acknowledge(write(1));
  ledger.acknowledge({ type: 'remove', file: 'a' });
  expect([ledger.compare([]), ledger.compare([found(1)])]).toMatchObject([[], [{ kind: 'lost' }]]);
});
