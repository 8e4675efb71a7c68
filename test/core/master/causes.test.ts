import { describe, expect, test } from 'vitest';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { Command } from '#model/commands.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { clusterId, monoMs, taskId, wallMs } from '#model/ids.ts';
import { A, B, C } from '../lease/fixtures.ts';
import { POLICY } from '../state/fixtures.ts';
import { harness } from './harness.ts';

// Each decision that depends on why a slot was closed: from the cause alone, and from the text that records from before
// version 10 have in its place.

const FULL = { kind: 'disk-full', affects: ['storage'], cause: 'its disk is full', remedy: 'free space' } as const;
const KEY = { taskId: taskId('t'), slot: 0, generation: { epoch: 0, g: 2 } };

const TEXTS: Record<string, string> = {
  fault: 'C has a fault (disk-full): its disk is full',
  unrenewed: 'C has stopped renewing the lease, and may not reach the master',
  'lease-released': 'C gave it up, proven dead',
};
const asCause = (command: Command): Command => ({ ...command, reason: 'reworded' }) as Command;
function asText(command: Command): Command {
  const { cause, ...rest } = command as Command & { cause?: { kind: string } };
  return (cause && TEXTS[cause.kind] ? { ...rest, reason: TEXTS[cause.kind] } : rest) as Command;
}

describe.each([
  ['a text', asText],
  ['a cause', asCause],
])('recorded as %s', (_, recorded) => {
  const version = RECORDS_VERSION;
  function runningOnC(spec = {}) {
    const h = harness([A, B, C]);
    h.state.cluster = { clusterId: clusterId('c'), epoch: 0, epochId: 'e', name: 'c', version };
    const { apply } = h;
    h.apply = (commands) => apply(commands.map(recorded));
    for (const id of [A, B, C]) h.fact(id, { wireVersion: version, runtimes: id === C ? ['process'] : [] });
    h.submit({ backup: POLICY, stopGraceMs: 1000 as never, ...spec });
    h.settle();
    h.fact(B, { runtimes: ['process'] });
    const pass = (seconds: number) => Array.from({ length: seconds }).flatMap(() => h.at(h.now + 1000));
    return { h, pass };
  }

  test('a task resumes on a full disk, and that fault does not move it again soon', () => {
    const { h, pass } = runningOnC();
    h.fact(C, { faults: [FULL] });
    expect(pass(400)).toEqual(['close t.0 g2', 'assign t.0 g3 C']);
  });

  test('a task that waits for its machine starts there again after the machine released its lease', () => {
    const { h, pass } = runningOnC({ onPartition: 'stop', onNodeLoss: 'wait' });
    h.granter.onRenew(C, { type: 'lease-renew', seq: 1, leases: [], released: [KEY] }, monoMs(h.now));
    h.fact(C, { runtimes: [] });
    expect(pass(30)).toEqual(['close t.0 g2']);
    h.fact(C, { runtimes: ['process'] });
    expect(pass(5)).toEqual(['assign t.0 g3 C']);
  });

  test('a replicated task that waits for its machine starts there again, however late a new master hears of the release', () => {
    const { h, pass } = runningOnC({ onPartition: 'stop', onNodeLoss: 'wait' });
    const volume = { epochId: 'e', primary: C, stale: [], inSync: [C, B], active: { chosen: '' } };
    h.state.tables.set(replicatedVolumes.prefix, new Map([['t.0', volume]]));
    expect(pass(30)).toEqual([]);
    h.granter.onRenew(C, { type: 'lease-renew', seq: 1, leases: [], released: [KEY] }, monoMs(h.now));
    expect(pass(5)).toEqual(['close t.0 g2', 'assign t.0 g3 C']);
  });

  test('a frozen replica whose lease is not renewed is not awaited', () => {
    const { h, pass } = runningOnC({ onPartition: 'stop' });
    const volume = { epochId: 'e', primary: C, stale: [], inSync: [C, B], active: { chosen: '' } };
    h.state.tables.set(replicatedVolumes.prefix, new Map([['t.0', volume]]));
    h.replica(C, 0, 2, {});
    // B renews no lease either, so more follows.
    expect(pass(30).slice(0, 2)).toEqual(['close t.0 g2', 'assign t.0 g3 B']);
  });
});

describe('a new master that finds an exclusive slot closed', () => {
  function closedBecause(kind: 'lease-released' | 'lost', epoch = 0) {
    const h = harness([A, B, C]);
    h.state.cluster = { clusterId: clusterId('c'), epoch: 0, epochId: 'e', name: 'c', version: 10 };
    for (const id of [A, B, C]) h.fact(id, { wireVersion: 10, runtimes: id === C ? ['process'] : [] });
    h.submit({ onPartition: 'stop', backup: POLICY });
    h.settle();
    h.lead(null);
    h.apply([{ type: 'slot.close', by: B, at: wallMs(h.now), ...KEY, reason: 'any', cause: { kind }, evidence: [] }]);
    h.state.cluster = { ...h.state.cluster, epoch };
    h.lead(2);
    return h;
  }

  test('assigns it at once if its holder had released the lease', () => {
    expect(closedBecause('lease-released').settle()).toEqual(['assign t.0 g3 C']);
  });

  test.each([
    ['for another cause', 'lost', 0],
    ['before a forced recovery', 'lease-released', 1],
  ] as const)('waits for the lease if it was closed %s', (_, kind, epoch) => {
    const h = closedBecause(kind, epoch);
    expect([h.settle(), h.at(h.now + h.granter.waitMs - 1)]).toEqual([[], []]);
    expect(h.at(h.now + 1)).toEqual([expect.stringMatching(/^assign t.0 /)]);
  });
});
