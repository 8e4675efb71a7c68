import { describe, expect, test } from 'vitest';
import { AT_REST_VERSION } from '#core/state/resting-volumes.ts';
import type { ChunkId } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { Records, randomIdOf } from '#test/simulate/volumes/records.ts';

const [A, B, C] = ['a', 'b', 'c'] as [NodeId, NodeId, NodeId];
const [FINAL, EDITED] = ['a', 'b'].map((letter) => `bafkrei${letter.repeat(52)}`) as [ChunkId, ChunkId];

/** A volume on A and B. Its task has stopped on A, which has saved it. */
function stopped() {
  const records = new Records([A, B, C], AT_REST_VERSION);
  const { id } = records.volume;
  records.run(A, 'replication.members', { id, term: 1, revision: 1, inSync: [A, B], checkpoint: 0, reason: '' });
  records.backUp(A, FINAL);
  records.desire('stopped');
  records.run(A, 'replication.saved', { id, term: 1, root: FINAL });
  const next = () => ({ id, revision: records.volume.revision, mountId: randomIdOf(records.volume.term) });
  return {
    records,
    id,
    openAtRest: (by: NodeId) => records.run(by, 'replication.open-at-rest', next()),
    open: (by: NodeId) => records.run(by, 'replication.open', { ...next(), drop: [] }),
    edit: (by: NodeId, term = records.volume.term) => records.run(by, 'replication.edit', { id, term }),
    markSaved: (by: NodeId, root: ChunkId, revision = records.volume.revision) =>
      records.run(by, 'replication.saved-at-rest', { id, revision, root }),
  };
}

describe.each(['stopped', 'removed'])('the volume of a task that is %s', (state) => {
  function atRest() {
    const bed = stopped();
    if (state === 'removed') bed.records.remove();
    expect([bed.openAtRest(C), bed.openAtRest(B)]).toEqual([false, true]);
    return bed;
  }

  test('stays saved while a member only reads it', () => {
    const { records } = atRest();
    expect(records.volume).toMatchObject({ term: 2, primary: B, inSync: [A, B], atRest: { copies: 2 } });
    expect(records.hasUnsavedWrites).toBe(false);
  });

  test('is unsaved from an edit until a backup that began after the last one', () => {
    const { records, id, edit, markSaved } = atRest();
    expect([edit(A), edit(B, 1), edit(B), records.hasUnsavedWrites]).toEqual([false, false, true, true]);
    const { revision } = records.volume;
    expect(records.backUp(B, EDITED, id)).toBe(true);
    edit(B);
    expect([markSaved(B, EDITED, revision), markSaved(B, FINAL), records.hasUnsavedWrites]).toEqual([
      false,
      false,
      true,
    ]);
    expect([markSaved(B, EDITED), records.hasUnsavedWrites]).toEqual([true, false]);
  });

  test('keeps its edits unsaved when another member takes over', () => {
    const { records, edit, openAtRest, markSaved } = atRest();
    edit(B);
    const { revision } = records.volume;
    expect([openAtRest(A), edit(B), markSaved(B, FINAL, revision)]).toEqual([true, false, false]);
    expect(records.hasUnsavedWrites).toBe(true);
  });
});

test("another machine's backup becomes the newest only if it is from the volume at rest", () => {
  const { records, id, openAtRest } = stopped();
  expect(records.backUp(B, EDITED, id)).toBe(false);
  openAtRest(B);
  expect([records.backUp(B, EDITED), records.backUp(B, EDITED, id)]).toEqual([false, true]);
});

test('a start ends the term at rest, and nothing marks the volume as saved while the task runs', () => {
  const { records, openAtRest, open, edit, markSaved } = stopped();
  openAtRest(B);
  records.desire('running');
  records.assign(A);
  expect([edit(B), openAtRest(B), open(A)]).toEqual([false, false, true]);
  expect([records.volume.atRest, edit(A), markSaved(A, FINAL)]).toEqual([undefined, false, false]);
  expect(records.hasUnsavedWrites).toBe(true);
});

test('a volume is not mounted at rest while its slot is being taken from a machine', () => {
  const { records, openAtRest } = stopped();
  records.desire('running');
  records.assign(A);
  records.close();
  expect([openAtRest(A), openAtRest(B)]).toEqual([false, false]);
});
