import { expect, test } from 'vitest';
import { createCopy, stepCopy } from '#features/data/replication/core/copy.ts';
import type { ToCopy } from '#features/data/replication/core/messages.ts';

const HEADER = { term: 2, period: 10, checkpoint: 10, confirmed: 9 };

function loadCopy() {
  const state = createCopy({ extentBytes: 16, pieceBytes: 8, deviceBytes: 160 }, HEADER, new Map(), false);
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

/** Writes pieces at these offsets, with a disk that saves marks before the next write. */
function marksFor(offsets: readonly number[], length = 8) {
  const state = createCopy({ extentBytes: 16, pieceBytes: 8, deviceBytes: 160 }, HEADER, new Map(), false);
  const waited: number[] = [];
  for (const offset of offsets) {
    const message = { type: 'write', period: 11, offset, length, data: new Uint8Array(length) } as const;
    const effects = stepCopy(state, { type: 'message', message });
    if (!effects.some(({ type }) => type === 'write')) waited.push(offset);
    for (const effect of effects)
      if (effect.type === 'save-marks') effects.push(...stepCopy(state, { type: 'marks-saved', marks: effect.marks }));
    stepCopy(state, { type: 'written' });
  }
  return { waited, marked: [...state.marks.keys()] };
}

test('sequential writes wait only for their first mark, and nothing is marked beyond the device', () => {
  const { waited, marked } = marksFor(Array.from({ length: 16 }, (_, i) => 8 * i));
  expect([waited, Math.max(...marked)]).toEqual([[0], 7]);
  expect(marksFor([96, 104, 112, 120, 128, 136, 144, 152]).marked).toEqual([6, 7, 8, 9]);
});

test('small or scattered writes mark only their own extents', () => {
  expect(marksFor([0, 4, 8, 12], 4).marked).toEqual([0]);
  expect(marksFor([0, 64, 128]).marked).toEqual([0, 4, 8]);
});
