import { describe, expect, test } from 'vitest';
import { recordSaved } from '#core/backup/record-saved.ts';
import { whatIf } from '#core/master/what-if.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { backupCore } from '#features/data/backup/core.ts';
import { monoMs, taskId, wallMs } from '#model/ids.ts';
import { A, B, C } from '../lease/fixtures.ts';
import { choose, commit, desire, POLICY, taken } from '../state/fixtures.ts';
import { harness, nodeFacts } from './harness.ts';
import type { Command } from '#model/commands.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';

const VOLUMES = [{ name: 'data', path: '/data', readOnly: false }];
const DB = { volumes: VOLUMES, backup: POLICY, onPartition: 'stop' };
const TEN_MINUTES = 600_000;

/** The task t runs on C, and B has its backup unless `isBackedUp` is false. */
function onC(spec: object, { isBackedUp = true, version = 15 } = {}) {
  const h = harness([A, B, C]);
  Object.assign(h.state, { catalog: createCatalog([backupCore]) });
  h.state.cluster = { epoch: 1, version } as never;
  const run = (draft: object) => expect(h.apply([{ by: C, at: wallMs(h.now), ...draft } as Command])).toEqual([true]);
  for (const id of [A, B, C]) h.fact(id, { resources: { ...nodeFacts(id).resources, canReplicate: true } });
  for (const id of [A, B]) h.fact(id, { runtimes: [] });
  h.submit(spec);
  h.settle();
  for (const id of [A, B]) h.fact(id, { runtimes: ['process'] });
  const task = () => h.state.tasks.get(taskId('t')) as TaskRecord;
  const slot = () => task().slots[0] as SlotRecord;
  const { generation } = slot();
  h.replica(C, 0, generation.g, { generation });
  const backup = taken('21', generation.g, 1, { generation, source: C, holders: [C, B] });
  if (isBackedUp && 'backup' in spec) run(commit('t', 0, backup));
  /** The machine that has the slot once every lease and time limit has run out. */
  const later = () => {
    for (let step = 0; step <= 4; step++) h.at(h.now + Math.min(step, 1) * TEN_MINUTES);
    const { state } = slot();
    return state.kind === 'assigned' ? state.node : 'nowhere';
  };
  return { h, run, task, later, generation, reason: () => h.master.waiting().get(taskId('t'))?.reason };
}

describe('volumes that are not replicated', () => {
  test('wait for their dead machine, and the reason has the command that goes on from the backup', () => {
    const { h, run, later, reason } = onC(DB);
    h.status(C, 'dead');
    expect(later()).toBe(C);
    expect(reason()).toMatch(/written after 2023-.*Z: task-org restore t --backup \w+$/);
    for (const draft of [desire('t', 'stopped'), choose('t', 0, '21'), desire('t', 'running')]) run(draft);
    expect(later()).toBe(B);
  });

  test.each([
    ['its document says none', { ...DB, noReplication: true }, {}],
    ['it may run on both sides of a partition', { ...DB, onPartition: 'keep' }, {}],
    ['it has no volumes and asks for backups', { ...DB, volumes: [] }, {}],
    ['a choice of none cannot be stored yet', DB, { version: 14 }],
  ])('fail over from the backup if %s', (_, spec, options) => {
    const { h, later } = onC(spec, options);
    h.status(C, 'dead');
    expect(later()).toBe(B);
  });

  test("fail over if the cluster's setting is none", () => {
    const { h, run, later } = onC(DB);
    run({ type: 'setting.set', key: 'cluster.replication', value: 'none' });
    h.status(C, 'dead');
    expect(later()).toBe(B);
  });

  test.each([
    ['before the first backup', { ...DB, noReplication: true }],
    ['without backups', { volumes: VOLUMES, onPartition: 'stop' }],
  ])('never start empty %s', (_, spec) => {
    const { h, later, reason } = onC(spec, { isBackedUp: false });
    h.status(C, 'dead');
    expect(later()).toBe(C);
    expect(reason()).toContain('the only copy of its volumes');
  });

  test("without backups stay on a machine that is drained, also if they are the image's", () => {
    const { run, later } = onC({ onPartition: 'keep' });
    run({ type: 'task.image-volumes', taskId: 't', specVersion: 1, volumes: VOLUMES });
    run({ type: 'peer.update', nodeId: C, patch: { availability: 'drain' } });
    expect(later()).toBe(C);
  });

  test('move with a final backup, but not if the machine dies before it', () => {
    const moved = onC(DB);
    const dying = onC(DB);
    for (const { h, run } of [moved, dying]) {
      run({ type: 'slot.move', taskId: 't', slot: 0, to: B });
      h.settle();
    }
    moved.run({ type: 'slot.release', taskId: 't', slot: 0, generation: moved.generation, reason: 'saved' });
    dying.h.status(C, 'dead');
    expect([moved.later(), dying.later()]).toEqual([B, 'nowhere']);
  });

  test('wait for a machine whose engine stays down', () => {
    const chosen = onC({ ...DB, noReplication: true });
    const silent = onC(DB);
    for (const { h } of [chosen, silent]) h.fact(C, { runtimes: [] });
    expect([chosen.later(), silent.later()]).toEqual([B, 'nowhere']);
  });

  test.each([true, false])('of a stopped task start elsewhere only if all was saved: %s', (isSaved) => {
    const { h, run, later, generation } = onC(DB);
    run(desire('t', 'stopped'));
    if (isSaved) run(recordSaved.create({ by: C, at: wallMs(0) }, { taskId: taskId('t'), slot: 0, generation }));
    h.status(C, 'dead');
    run(desire('t', 'running'));
    expect(later()).toBe(isSaved ? B : 'nowhere');
  });

  test('wait after a shutdown without a last backup, also while their machine is back and not ready', () => {
    const { h, run, generation } = onC({ ...DB, noReplication: true });
    const key = { taskId: taskId('t'), slot: 0, generation };
    run({ type: 'peer.update', nodeId: C, patch: { maintenance: 'shutdown' } });
    h.fact(C, { runtimes: [], copies: [] });
    h.granter.onRenew(C, { type: 'lease-renew', seq: h.now, leases: [], released: [key] }, monoMs(h.now));
    expect([...h.settle(), ...h.at(h.now + 10_000)]).toEqual([`close t.0 g${generation.g}`]);
    run({ type: 'peer.update', nodeId: C, patch: { maintenance: null } });
    expect([...h.settle(), ...h.at(h.now + 10_000)]).toEqual([]);
    h.fact(C, { runtimes: ['process'] });
    expect(h.settle()).toEqual([`assign t.0 g${generation.g + 1} C`]);
  });

  test('wait while they are being converted', () => {
    const { h, task, later } = onC({ ...DB, replication: { copies: 2, minCopies: 1 } });
    h.state.tasks.set(task().id, { ...task(), update: { revision: 2, status: 'updating', message: '' } });
    h.status(C, 'dead');
    expect(later()).toBe(C);
  });

  test('wait in what-if, unless the machine shuts down in order', () => {
    const { h } = onC(DB);
    const view = { state: h.state, facts: h.facts, isAlive: () => true, voters: [A] };
    expect(whatIf(view, C).losses).toMatchObject([{ to: null, reason: expect.stringContaining('not replicated') }]);
    expect(whatIf({ ...view, isPlanned: true }, C).losses).toMatchObject([{ to: B }]);
  });
});
