import { expect, test } from 'vitest';
import { nodeId } from '#model/ids.ts';
import { endCauseOf, endText, isHeldFor, isIdleBecause, moveCauseOf, replicaCauseOf } from '#model/released/causes.ts';

// The texts are those that the releases wrote. They must never be updated.

const PEERS = new Map([[nodeId('id-1'), { name: 'pi 1' }]]);
const FULL = { kind: 'fault', fault: 'disk-full', node: 'id-1' } as const;

test.each([
  ['pi 1 has a fault (disk-full): no space', FULL],
  ['pi 1 has stopped renewing the lease, and may not reach the master', { kind: 'unrenewed' }],
  ['pi 1 gave it up, proven dead', { kind: 'lease-released' }],
] as const)('a move is read from: %s', (reason, cause) => {
  expect(moveCauseOf({ reason }, PEERS)).toEqual(cause);
  expect(moveCauseOf({ reason, cause: { kind: 'drain' } }, PEERS)).toEqual({ kind: 'drain' });
});

test.each([
  ['pi 1 has a fault (disk-full): no space, but pi 1 has not taken its last backup; it has its data', FULL],
  ['gone has a fault (tunnel): no tunnel', { kind: 'fault', fault: 'tunnel', node: 'gone' }],
  ['pi 1 is dead', undefined],
  ['', undefined],
])('a move is read from: %s', (reason, cause) => {
  expect(moveCauseOf({ reason }, PEERS)).toEqual(cause);
});

test.each([
  ['finished', { kind: 'finished' }],
  ['stopped', { kind: 'stopped' }],
  ['failed with exit code 137', { kind: 'failed', exitCode: 137 }],
  ['failed with exit code unknown', { kind: 'failed', exitCode: null }],
] as const)('an end is read from, and written as: %s', (reason, cause) => {
  expect(endCauseOf({ reason })).toEqual(cause);
  expect(endText(cause)).toBe(reason);
  expect(endCauseOf({ reason: '', cause })).toEqual(cause);
});

test('a removal by an operator has no cause', () => {
  expect(endCauseOf({ reason: '' })).toBeUndefined();
});

test('new and retired slots', () => {
  expect(isIdleBecause({ reason: 'new' }, 'new')).toBe(true);
  expect(isIdleBecause({ reason: 'updated' }, 'new')).toBe(false);
  expect(isIdleBecause({ reason: 'reworded', cause: { kind: 'new' } }, 'new')).toBe(true);
  expect(isIdleBecause({ error: 'no machine needs this replica' }, 'retired')).toBe(true);
  expect(isIdleBecause({ error: '' }, 'retired')).toBe(false);
});

const port = (...ports: string[]) => ({ kind: 'port-in-use', ports });

test.each([
  ['Bind for 0.0.0.0:8080 failed: port is already allocated', port('8080')],
  ['listen tcp4 0.0.0.0:81: bind: address already in use', port('81')],
  ['tcp port 82 is in use on this machine', port('82')],
  ['all 2 machines have the port 80/tcp or 53/udp taken (new)', port('80/tcp', '53/udp')],
  ['waits for p-db to be healthy', { kind: 'dependency', task: 'p-db', isBlocked: false }],
  ['waits for p-db to complete, but it has failed', { kind: 'dependency', task: 'p-db', isBlocked: true }],
  ['cannot pull app:1: denied', { kind: 'image-missing' }],
  ['no machine in reach has the image app:1', { kind: 'image-missing' }],
  ['fetching image 40 %', { kind: 'image-transfer' }],
  ['unhealthy: 3 checks in a row failed (address already in use)', { kind: 'unhealthy' }],
  ['frozen: its lease expired; it resumes when the master renews it', { kind: 'frozen' }],
  ['exited with code 1', undefined],
])('the cause of a replica is read from: %s', (error, cause) => {
  expect(replicaCauseOf({ error })).toEqual(cause);
});

test('a hold is for the damage that caused it', () => {
  const check = { examples: ['a: differs'], missing: 0, different: 2, unreadable: 1 } as never;
  const held = (reason: string, damage?: { first: string; count: number }) =>
    isHeldFor({ cause: 'mismatch', reason, ...(damage && { damage }) }, check);
  expect(held('it differs from the volume: a: differs, and 2 more')).toBe(true);
  expect(held('it differs from the volume: a: differs')).toBe(false);
  expect(held('reworded', { first: 'a: differs', count: 3 })).toBe(true);
  expect(held('reworded', { first: 'b: differs', count: 3 })).toBe(false);
  expect(isHeldFor(undefined, check)).toBe(false);
});
