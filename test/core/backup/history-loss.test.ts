import { describe, expect, it } from 'vitest';
import { lostWithMachine, lostWithSpecs } from '#core/backup/history-loss.ts';
import { stackEventSpecs, stackEvents } from '#core/state/stack-events.ts';
import { machineAlerts } from '#features/monitoring/alerts/conditions.ts';
import { nodeId, wallMs } from '#model/ids.ts';
import type { BackupPolicy, TaskSpec } from '#model/task-spec.ts';
import { admit, assign, commit, HOUR, init, POLICY, remove, START, story, submit, taken } from '../state/fixtures.ts';

const NOW = START + 6 * HOUR;
/** The log index of the assignment, which is its generation. */
const G = 5;
const policy: BackupPolicy = { ...POLICY, keep: 5 };
const volume = (name: string) => ({ name, path: '/data', readOnly: false });

/** `db` has an hourly backup for each list of holders. */
function history(holders: readonly (readonly string[])[], spec: Partial<TaskSpec> = {}) {
  const told = story(init, admit('n2'), admit('n3'));
  told.run(submit('db', { backup: policy, volumes: [volume('data')], ...spec }));
  expect(told.run(assign('db', 0, G, 'n1')).result).toEqual({ ok: true });
  for (const [i, names] of holders.entries()) {
    const fields = { at: wallMs(START + i * HOUR), holders: names.map(nodeId), sizeBytes: 1024 * (i + 1) };
    expect(told.run(commit('db', 0, taken(i + 1, G, i + 1, fields))).result.ok).toBe(true);
  }
  const before = [...told.state.tasks.values()][0]?.spec as TaskSpec;
  const losses = (change: object, others: TaskSpec[] = []) =>
    lostWithSpecs(told.state, [{ ...before, ...change }, ...others], NOW);
  return { ...told, before, losses };
}
const FIVE = Array.from({ length: 5 }, () => ['n2', 'n3']);

describe('with a machine', () => {
  it('the cluster loses the backups that no other member holds, also old ones and those of a removed task', () => {
    const { state, run } = history([['n2'], ['n2'], ['n2', 'n3'], ['n3']]);
    const backups = { count: 2, oldestAt: START, newestAt: START + HOUR, sizeBytes: 2048 };
    expect(lostWithMachine(state, nodeId('n2'))).toEqual([{ set: 'db.0', backups }]);
    expect(lostWithMachine(state, nodeId('n1'))).toEqual([]);
    run(remove('db'));
    expect(lostWithMachine(state, nodeId('n2'))).toEqual([{ set: 'db.0', backups }]);
  });

  it('a holder that was removed is no copy', () => {
    const { state, run } = history(FIVE);
    expect(lostWithMachine(state, nodeId('n2'))).toEqual([]);
    run({ type: 'peer.remove', nodeId: nodeId('n3') });
    expect(lostWithMachine(state, nodeId('n2'))).toMatchObject([{ backups: { count: 5 } }]);
  });

  it('the alert names them', () => {
    const onlyCopies = lostWithMachine(history([['n2']]).state, nodeId('n2'));
    const [alert] = machineAlerts({ name: 'n2', status: 'dead', onlyCopies });
    expect(alert?.message).toMatch(/^machine n2 is lost, and no other machine has 1 backup \(.* old, 1 KiB\) of db.0$/);
  });
});

describe('with a change of the task', () => {
  const all = '5 backups (2 hours to 6 hours old, up to 5 KiB each)';

  it.each([
    [{ backup: { ...policy, keep: 2 } }, 'deletes 3 backups (4 hours to 6 hours old, up to 3 KiB each) of its 5'],
    [{ backup: { ...policy, copies: 1 } }, 'copies drops from 2 to 1'],
    [{ backup: { ...policy, history: 'one-machine' } }, `all machines but one delete their copies of its ${all}`],
    [{ backup: { ...policy, history: 'offsite', keep: 1 } }, `in the cluster ends at the present ${all}`],
    [{ backup: undefined }, `with backup: off, its history ends at the present ${all}`],
  ])('%j is announced', (change, text) => {
    expect(history(FIVE).losses(change)).toEqual([expect.stringContaining(text)]);
  });

  it.each([
    [{}],
    [{ backup: { ...policy, keep: 9, copies: 3, everyMs: 500 } }],
    [{ backup: undefined, group: 'owner' }],
    // A volume that is no longer mounted stays in the backups.
    [{ volumes: [volume('renamed')] }],
  ])('%j costs nothing', (change) => expect(history(FIVE).losses(change)).toEqual([]));

  it('a lower keep that still has room for every backup costs nothing', () => {
    expect(history(FIVE.slice(0, 2)).losses({ backup: { ...policy, keep: 2 } })).toEqual([]);
  });

  it('a new task with the name of a removed one is warned, but not of the final backups of that one', () => {
    const { losses, run } = history(FIVE);
    run(remove('db'));
    expect(losses({ backup: { ...policy, keep: 4 } })).toEqual([]);
    expect(losses({ backup: { ...policy, keep: 1 } })).toEqual([expect.stringContaining('deletes 4 backups')]);
  });

  it('a stack that was down is warned of a lower keep, but not of the backups that were added meanwhile', () => {
    const { before, losses, run, state } = history(FIVE, { stack: 'shop' });
    run(remove('db'));
    const backup = { ...policy, keep: 2 };
    const event = { index: 1, at: NOW, kind: 'deployment', specs: ['digest'], data: [] };
    state.tables.set(stackEvents.prefix, new Map([['shop', [event]]]));
    state.tables.set(stackEventSpecs.prefix, new Map([['shop:digest', { ...before, backup }]]));
    expect(losses({ backup })).toEqual([]);
    expect(losses({ backup: { ...policy, keep: 1 } })).toEqual([expect.stringContaining('deletes 1 backup')]);
  });
});
