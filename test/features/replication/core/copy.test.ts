import { expect, test } from 'vitest';
import { createCopy, stepCopy } from '../../../../src/features/replication/core/copy.ts';
import type { ToCopy } from '../../../../src/features/replication/core/messages.ts';

const HEADER = { term: 2, period: 10, checkpoint: 10, confirmed: 9 };

function loadCopy() {
  const state = createCopy({ extentBytes: 16, pieceBytes: 8 }, HEADER, new Map());
  const receive = (message: ToCopy) => stepCopy(state, { type: 'message', message });
  return { receive, synced: () => stepCopy(state, { type: 'synced' }) };
}

test('a new term is durable before it is answered', () => {
  const { receive, synced } = loadCopy();
  expect(receive({ type: 'hello', term: 3 })).toEqual([{ type: 'sync', header: { ...HEADER, term: 3 } }]);
  expect(synced()).toEqual([
    { type: 'reply', message: { type: 'state', period: 10, checkpoint: 10, confirmed: 9, changed: [] } },
  ]);
});

test('nothing that follows a refused hello is applied', () => {
  const { receive } = loadCopy();
  expect(receive({ type: 'hello', term: 1 })).toEqual([{ type: 'refuse' }]);
  expect(receive({ type: 'write', period: 11, offset: 0, length: 4, data: undefined })).toEqual([]);
});

test('flushes that arrive during a sync share the next one, and an unchanged header is not written', () => {
  const { receive, synced } = loadCopy();
  const flush = () => receive({ type: 'flush', period: 10, checkpoint: 10, confirmed: 10 });
  const sync = { type: 'sync', header: undefined };
  expect([flush(), flush(), flush()]).toEqual([[sync], [], []]);
  expect(synced()).toEqual([{ type: 'reply', message: { type: 'flushed', count: 1 } }, sync]);
  expect(synced()).toEqual([{ type: 'reply', message: { type: 'flushed', count: 2 } }]);
});
