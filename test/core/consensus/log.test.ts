import { expect, test } from 'vitest';
import { RaftLog } from '#core/consensus/log.ts';

test('the log holds only the bytes of its commands, not the buffers in which they arrived', () => {
  const arrived = Buffer.alloc(65_536, 'abcdef');
  const entry = (index: number) =>
    ({ index, term: 1, payload: { kind: 'command', bytes: arrived.subarray(index, index + 3) } }) as never;
  const log = new RaftLog(0, 0, [entry(1)]);
  log.append([entry(2)]);
  const stored = log.slice(1, 3).map(({ payload }) => 'bytes' in payload && `${Buffer.from(payload.bytes.buffer)}`);
  expect(stored).toEqual(['bcd', 'cde']);
});
