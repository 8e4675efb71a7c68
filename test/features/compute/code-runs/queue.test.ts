import * as fc from 'fast-check';
import { expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import type { Change } from '#core/state/types.ts';
import {
  announceExecutor,
  assignRun,
  cancelRun,
  failAttempt,
  finishedRuns,
  finishRun,
  getRun,
  markRunning,
  submitRun,
} from '#features/compute/code-runs/core/commands.ts';
import { dispatch, expiredRuns } from '#features/compute/code-runs/core/dispatch.ts';
import { codeRunsCore } from '#features/compute/code-runs/core.ts';
import { CODE_LIMITS, MIB } from '#features/compute/code-runs/model.ts';
import { toSpec } from '#features/compute/code-runs/schemas.ts';
import { searchRuns, viewExecutors } from '#features/compute/code-runs/views.ts';
import { type LogIndex, monoMs, type NodeId, type WallMs } from '#model/ids.ts';
import type { PeerRecord } from '#model/records.ts';

const node = 'a' as NodeId;
const NO_FILES = { files: [], holders: [] };

function queue() {
  const state = createState(createCatalog([codeRunsCore]));
  state.peers.set(node, { nodeId: node, name: 'a', availability: 'active' } as PeerRecord);
  let index = 0;
  const change = (): Change => ({
    state,
    index: ++index as LogIndex,
    by: node,
    at: (index * 1000) as WallMs,
    puts: new Map(),
    events: [],
    tasks: new Set(),
    dataSets: new Set(),
    peersChanged: false,
  });
  const submit = (id: string, memory = '100m') =>
    submitRun.apply(change(), {
      id,
      input: NO_FILES,
      spec: toSpec({ source: {}, execute: { command: 'true', memory } }),
    });
  return { state, change, submit };
}

it('records one result, from the current attempt, whatever order reports arrive in', async () => {
  const steps = fc.array(fc.tuple(fc.nat(5), fc.integer({ min: 1, max: 2 })), { minLength: 20 });
  await fc.assert(
    fc.property(steps, (events) => {
      const { state, change, submit } = queue();
      const id = 'run';
      submit(id);
      for (const [kind, attempt] of events) {
        const before = finishedRuns.get(state, id);
        const execute = { exitCode: attempt, wallMs: 0, cpuMs: 0, peakMemoryBytes: 0, limit: null, cached: false };
        const actions = [
          () => submit(id),
          () => assignRun.apply(change(), { id, attempt, node }),
          () => markRunning.apply(change(), { id, attempt }),
          () => failAttempt.apply(change(), { id, attempt, message: '' }),
          () => finishRun.apply(change(), { id, attempt, compile: null, execute, output: NO_FILES }),
          () => attempt === 2 && cancelRun.apply(change(), { id }),
        ];
        actions[kind]?.();
        const run = getRun(state, id);
        expect(run).toBeDefined();
        if (before) expect(run).toBe(before);
        if (run?.execute) expect(run.execute.exitCode).toBe(run.attempt);
      }
    }),
    { seed: 1, numRuns: 300 },
  );
});

it('passes over a run that can never fit, but not over one that only has to wait', () => {
  const { state, change, submit } = queue();
  announceExecutor.apply(change(), { containers: false, processes: true, slots: 4, memoryBytes: 1000 * MIB });
  for (const memory of ['2g', '600m', '700m', '100m']) submit(memory, memory);
  const { commands } = dispatch(
    { state, self: node, wall: 0 as WallMs, members: new Map(), facts: new Map(), isAlive: () => true },
    monoMs(0),
  );
  expect(commands).toMatchObject([{ name: 'code.assign', body: { id: '600m' } }]);
});

it('keeps runs off a machine whose disk is full, unless it is the only one', () => {
  const { state, change, submit } = queue();
  const offer = { containers: false, processes: true, slots: 4, memoryBytes: 4000 * MIB };
  announceExecutor.apply(change(), offer);
  for (const id of ['1', '2', '3', '4']) submit(id);
  const facts = new Map([[node, { faults: [{ affects: ['storage'] }] } as never]]);
  const chosen = () =>
    dispatch({ state, self: node, wall: 0 as WallMs, members: new Map(), facts, isAlive: () => true }, monoMs(0))
      .commands;
  expect(chosen()).toMatchObject(Array(4).fill({ body: { node } }));
  const other = 'b' as NodeId;
  state.peers.set(other, { nodeId: other, name: 'b', availability: 'active' } as PeerRecord);
  announceExecutor.apply({ ...change(), by: other }, { ...offer, slots: 1 });
  expect(chosen()).toMatchObject([{ body: { node: other } }]);
});

it('bounds the queue, and prunes only finished runs', () => {
  const { state, change, submit } = queue();
  for (let i = 0; i < CODE_LIMITS.unfinishedRuns; i++) submit(String(i));
  expect(submit('more')).toMatchObject({ code: 'limit' });
  cancelRun.apply(change(), { id: '0' });
  expect(submit('more').ok).toBe(true);
  expect(expiredRuns(state, CODE_LIMITS.retentionMs)).toEqual([]);
  expect(expiredRuns(state, 2 * CODE_LIMITS.retentionMs)).toEqual(['0']);
});

it('fails a run with a wrong answer, and keeps fewer results that have many cases', () => {
  const { state, change, submit } = queue();
  const measured = { exitCode: 0, wallMs: 0, cpuMs: 0, peakMemoryBytes: 0 };
  const cases = Array.from({ length: 100 }, (_, i) => ({
    ...measured,
    name: String(i),
    verdict: i === 50 ? ('wrong-answer' as const) : ('passed' as const),
  }));
  const execute = { ...measured, limit: null, cached: false };
  for (let i = 0; i < 240; i++) {
    const id = String(i);
    submit(id);
    assignRun.apply(change(), { id, attempt: 1, node });
    finishRun.apply(change(), { id, attempt: 1, compile: null, execute, cases, output: NO_FILES });
  }
  expect(getRun(state, '0')?.status).toBe('run-failed');
  expect(expiredRuns(state, 0)).toEqual(['1', '0']);
});

it('shows the slots that are in use', () => {
  const { state, change, submit } = queue();
  announceExecutor.apply(change(), { containers: false, processes: true, slots: 2, memoryBytes: 1000 * MIB });
  for (const id of ['1', '2', '3']) submit(id);
  for (const id of ['1', '2']) assignRun.apply(change(), { id, attempt: 1, node });
  cancelRun.apply(change(), { id: '1' });
  expect(viewExecutors(state, () => false)).toMatchObject({
    items: [{ node: 'a', available: false, slots: 2, usedSlots: 1, usedMemoryBytes: 100 * MIB, runs: ['2'] }],
    waiting: 1,
  });
});

it('searches in order and in pages', async () => {
  const { state, submit } = queue();
  for (const id of ['a1', 'b1', 'a2', 'a3']) submit(id);
  const ids = async (query: object) => (await searchRuns(state, query, 5000)).items.map((run) => run.id);
  expect(await ids({ id: 'a', limit: 2 })).toEqual(['a3', 'a2']);
  expect(await ids({ order: 'oldest', limit: 3, page: 2 })).toEqual(['a3']);
  expect(await ids({ since: '3 seconds ago', until: '1970-01-01T00:00:03Z' })).toEqual(['a2', 'b1']);
  await expect(ids({ since: '01/02/2027' })).rejects.toThrow('since 01/02/2027 is ambiguous');
});
