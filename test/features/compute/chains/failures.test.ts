import { expect, test } from 'vitest';
import { startFailureOf } from '#features/compute/chains/core/failures.ts';
import type { SessionRecord } from '#features/compute/chains/model.ts';

test('the field names the handler, whatever the message says', () => {
  const startFailure = { handler: 'a', variant: 'v' };
  const message = 'handler b (w) did not start on n1: it keeps exiting';
  expect(startFailureOf({ startFailure, message } as SessionRecord)).toEqual(startFailure);
});

test.each([
  [
    'handler a (v) did not start on n1: it keeps exiting (see task-org logs c.main.a.1)',
    { handler: 'a', variant: 'v' },
  ],
  ['handler a fits no machine: no machine is available', undefined],
  ['machine n1 of handler a is being drained', undefined],
  ['', undefined],
])('reads a session of records version 9 that says "%s"', (message, expected) => {
  expect(startFailureOf({ message } as SessionRecord)).toEqual(expected);
});
