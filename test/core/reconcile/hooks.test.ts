import { expect, it } from 'vitest';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReconcileEvent } from '#core/reconcile/types.ts';
import { monoMs, wallMs } from '#model/ids.ts';
import { bench, observed, wanted } from './machine.ts';

const replica = wanted(1, { onPartition: 'stop', preStop: [{ command: ['flush'] }] });
const replicaId = formatReplicaId(replica);

function running() {
  const machine = bench();
  machine.listing([]);
  machine.lease(1, 60_000);
  machine.desired([replica]);
  machine.run({ type: 'started', replica: observed(replica), hasHook: true });
  return machine;
}

it('reports post_start while it runs, and its failure without stopping the replica', () => {
  const machine = running();
  expect(machine.fact()).toMatchObject({ state: 'running', cause: { kind: 'hook' } });
  expect(machine.run({ type: 'hook-ended', replicaId, error: 'exited with code 3' })).toEqual([]);
  expect(machine.fact()).toMatchObject({ state: 'running', cause: { kind: 'hook-failed' } });
  expect(machine.incidents).toMatchObject([{ kind: 'hook-failed', reason: 'exited with code 3' }]);
});

const unwanted = { type: 'desired', replicas: [], current: true } as const;

it.each<[string, ReconcileEvent, number, boolean]>([
  ['it is no longer assigned', unwanted, 2000, true],
  ['its lease has run out', unwanted, 60_000, false],
  ['it is killed', { ...unwanted, graces: new Map([[replicaId, 0]]) }, 2000, false],
  ['another replica has its slot', { ...unwanted, lost: [replicaId] }, 2000, false],
])('asks for pre_stop or not when %s', (_, event, now, hasHooks) => {
  const effects = running().core.step(event, monoMs(now), wallMs(now));
  expect(effects.flatMap((effect) => (effect.type === 'stop' ? effect.spec !== undefined : []))).toEqual([hasHooks]);
});
