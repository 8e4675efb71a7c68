import { describe, expect, it, vi } from 'vitest';
import { createClusterView } from '#core/master/cluster-view.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { beginReplacement, endReplacement, stopForReplacement, replacements } from '#core/state/replacements.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { backupCore, replacementController } from '#features/data/backup/core.ts';
import { checkNewest } from '#features/data/backup/routes/files.ts';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { decodeCommand, encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import { logIndex, nodeId, taskId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { whyUnsupported } from '#model/released/commands.ts';
import type { ApiContext } from '#services/api/context.ts';
import { type DataReplacement, replaceData, resumeAbandoned } from '#services/api/replace-data.ts';
import { checkFinalBackups, stopInOrder } from '#services/api/stop-task.ts';
import {
  admit,
  assign,
  choose,
  commit,
  type Draft,
  desire,
  init,
  POLICY,
  rootOf,
  START,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';

const meta = { by: nodeId('n1'), at: wallMs(START) };
const SET = 'db.0' as DataSetId;
let ids = 0;

/** The peer n1 with the real state machine. The tasks db and web run on n2, and each has the backups 1 and 2. */
function cluster(version = 14, onNodeLoss: 'reschedule' | 'wait' = 'reschedule') {
  const state = createState(createCatalog([backupCore]));
  const run = (draft: Draft) => apply(state, logIndex(state.applied + 1), { ...meta, ...draft } as Command).result;
  for (const draft of [init, admit('n2')]) run(draft);
  run({ type: 'setting.set', key: VERSION_SETTING, value: `${version}` });
  for (const name of ['db', 'web']) {
    run(submit(name, { backup: POLICY, onNodeLoss }));
    const g = state.applied + 1;
    run(assign(name, 0, g, 'n2'));
    for (const n of [1, 2]) run(commit(name, 0, taken(n, g, n, { source: nodeId('n2') })));
  }
  const n2 = { status: 'alive', copies: [] as object[] };
  const propose = vi.fn(async (command: Command): Promise<object> => {
    expect(decodeCommand(encodeCommand(command)).ok).toBe(true);
    expect(whyUnsupported(state, command)).toBeUndefined();
    return { ok: true, result: run(command), index: state.applied, copies: 2 };
  });
  const saveStopped = vi.fn(async () => {});
  const isFinal = vi.fn(async () => false);
  const remote = new Map([['n2', n2]]);
  let now = 0;
  const peer = { self: 'n1', state: () => state, members: () => remote, facts: () => remote };
  const silence = { kind: 'unsure' };
  const clusterView = () => ({ condition: () => silence });
  const ctx = {
    self: 'n1',
    driver: { peer, propose, clusterView, readCurrent: async () => ({ ok: true, result: { ok: true } }) },
    data: { saveStopped, isFinal, isSaving: async () => false },
    views: { dataWarnings: () => [] },
    // Every reading is 20 s later, so that timeouts pass quickly.
    clock: { wall: () => START, mono: () => (now += 20_000) },
    random: { bytes: (length: number) => new Uint8Array(length).fill(++ids) },
    notices: { subscribe: () => {} },
    log: { warn: () => {} },
  } as unknown as ApiContext;
  const task = (name: string) => state.tasks.get(taskId(name)) as TaskRecord;
  const chosen = (root: number) => [{ ...meta, ...choose('db', 0, root) } as Command];
  const restore = (more: Partial<DataReplacement> = {}) =>
    replaceData(ctx, {
      what: 'restore of db.0',
      kind: 'restore',
      stop: [[task('web')], [task('db')]],
      sets: [SET],
      readsData: false,
      stage: () => chosen(1),
      ...more,
    });
  const view = () => ({
    db: task('db').desired,
    web: task('web').desired,
    newest: newestBackup(state.dataSets.get(SET))?.root,
    records: replacements.all(state).size,
  });
  /** What a master proposes that sees n1 in this state. */
  const masterStep = (status: string, now = 0) => {
    const members = new Map([['n1', { status, since: 0 }]]);
    const time = { since: 0, now, wall: START, agentDownMs: 5000 };
    const seen = { ...createClusterView('n2' as never, { state, members } as never, time as never), self: 'n2' };
    const { commands = [], wakeAt } = replacementController.create()(seen as never, now as never);
    for (const command of commands) run(command);
    return wakeAt;
  };
  return { state, ctx, run, n2, silence, propose, saveStopped, isFinal, task, chosen, restore, view, masterStep };
}

const UNCHANGED = { db: 'running', web: 'running', newest: rootOf(2), records: 0 };
const RESTORED = { ...UNCHANGED, newest: rootOf(1) };

describe.each([14, 15])('at records version %i', (version) => {
  it('saves the last writes of the stopped tasks, commits, and starts those that ran', async () => {
    const c = cluster(version);
    c.run(desire('web', 'stopped'));
    c.saveStopped.mockImplementation(async () => expect(c.view()).toMatchObject({ db: 'stopped', newest: rootOf(2) }));
    expect(await c.restore()).toEqual({ items: [{ set: SET, backup: rootOf(1), former: rootOf(2) }] });
    expect(c.saveStopped).toHaveBeenCalledWith(SET, 'n2', expect.anything());
    expect(c.view()).toEqual({ ...RESTORED, web: 'stopped' });
  });

  it('takes a replica under a silent agent for stopped only once its machine is lost', async () => {
    const c = cluster(version);
    Object.assign(c.n2, { status: 'agent-down', copies: [{ taskId: 'db', state: 'stopping' }] });
    await expect(c.restore()).rejects.toMatchObject({ code: 'timeout' });
    c.silence.kind = 'lost';
    await c.restore();
    expect(c.view()).toEqual(RESTORED);
  });

  it('starts a task again that does not stop in time', async () => {
    const c = cluster(version);
    c.n2.copies.push({ taskId: 'db', state: 'stopping' });
    await expect(c.restore()).rejects.toMatchObject({ code: 'timeout', hint: expect.stringContaining('starts again') });
    expect(c.view()).toEqual(UNCHANGED);
  });

  it('starts the tasks again when the staging fails', async () => {
    const c = cluster(version);
    await expect(c.restore({ stage: () => Promise.reject(new Error('disk full')) })).rejects.toThrow('disk full');
    expect(c.view()).toEqual(UNCHANGED);
  });

  it('does not build on a backup that lacks the last writes, and warns when it replaces them', async () => {
    const c = cluster(version);
    c.saveStopped.mockRejectedValue(new TaskOrgError('disk_full', 'over the quota', { retryable: true }));
    await expect(c.restore({ readsData: true })).rejects.toThrow(/last writes of db.0 .* over the quota/);
    expect(c.saveStopped).toHaveBeenCalledOnce();
    expect(c.view()).toEqual(UNCHANGED);
    expect((await c.restore()).warnings).toEqual([expect.stringContaining('become a branch')]);
    expect(c.view()).toEqual(RESTORED);
  });

  it('goes on without a machine that is lost, and says so', async () => {
    const c = cluster(version);
    c.n2.status = 'dead';
    expect((await c.restore({ readsData: true })).warnings).toEqual([expect.stringContaining('does not answer')]);
    expect(c.view()).toEqual(RESTORED);
  });
});

describe("a replicated volume's machine that fails during the stop", () => {
  function failing(inSync: string[]) {
    const c = cluster();
    const volume = { id: 'a'.repeat(32), epochId: 'e1', term: 1, primary: 'n2', inSync, active: { chosen: '' } };
    replicatedVolumes.put({ state: c.state, puts: new Map() } as never, SET, volume as never);
    const ahead = async () => void Object.assign(c.n2, { status: 'dead' });
    return { ...c, restore: () => c.restore({ ahead }) };
  }

  it('ends a restore once, because the other copy has writes that its undo would lack', async () => {
    const c = failing(['n2', 'n1']);
    await expect(c.restore()).rejects.toThrow(/nothing was changed, because .* failed before the last writes of db.0/);
    expect(c.view()).toEqual(UNCHANGED);
    expect((await c.restore()).warnings).toEqual([expect.stringContaining('no final backup')]);
  });

  it('does not end it if no other copy is in sync', async () => {
    const c = failing(['n2']);
    expect((await c.restore()).warnings).toEqual([expect.stringContaining('no final backup')]);
    expect(c.view()).toEqual(RESTORED);
  });
});

describe('with the last machine lost', () => {
  const lost = (onNodeLoss: 'reschedule' | 'wait') => {
    const c = cluster(14, onNodeLoss);
    c.n2.status = 'dead';
    return { ...c, remove: (isChecked = true) => stopInOrder(c.ctx, c.task('db'), isChecked) };
  };
  const WARNING = [expect.stringContaining('ran db.0 last and does not answer')];

  it('warns of the removal of a task that would fail over', async () => {
    expect(await lost('reschedule').remove()).toEqual(WARNING);
  });

  it('neither removes a task that waits for it, nor builds on its backup', async () => {
    const c = lost('wait');
    await expect(c.restore({ readsData: true })).rejects.toMatchObject({ hint: expect.stringContaining('node rm') });
    expect(c.view()).toEqual(UNCHANGED);
    await expect(c.remove()).rejects.toMatchObject({ code: 'refused', hint: expect.stringContaining('rm -f db') });
    expect(await c.remove(false)).toEqual([]);
  });

  it('restores a task that waits for it, with a warning', async () => {
    expect((await lost('wait').restore()).warnings).toEqual(WARNING);
  });

  it('goes on once that machine is removed, and in silence if the final backup is known', async () => {
    const c = lost('wait');
    c.isFinal.mockResolvedValueOnce(true);
    expect(await c.remove()).toEqual([]);
    c.run({ type: 'peer.remove', nodeId: nodeId('n2') });
    expect(await c.remove()).toEqual(WARNING);
  });
});

describe('after a stop', () => {
  const check = (c: ReturnType<typeof cluster>) => checkFinalBackups(c.ctx, [c.task('db')]);

  it('warns only if the final backup cannot be made, and names the next step', async () => {
    const c = cluster();
    c.run(desire('db', 'stopped'));
    expect(await check(c)).toEqual({});
    c.saveStopped.mockRejectedValue(new TaskOrgError('disk_full', 'over the quota'));
    expect(await check(c)).toEqual({ warnings: [expect.stringMatching(/over the quota.*task-org stop db again/)] });
  });

  it('does not ask about a task that was started again', async () => {
    const c = cluster();
    expect(await check(c)).toEqual({});
    expect(c.saveStopped).not.toHaveBeenCalled();
  });
});

describe('copying out of a task', () => {
  const check = (c: ReturnType<typeof cluster>, leader: string | null = 'n1') => {
    Object.assign(c.ctx.driver.peer, { leader: () => leader });
    return checkNewest(c.ctx as never, { id: SET, task: c.task('db') } as never);
  };

  it('warns if it is stopped and its last writes cannot be confirmed', async () => {
    const c = cluster();
    expect(await check(c, null)).toBeUndefined();
    c.run(desire('db', 'stopped'));
    expect(await check(c)).toBeUndefined();
    expect(await check(c, null)).toContain('no master answers');
    c.n2.status = 'dead';
    expect(await check(c)).toMatch(/ran db.0 last and does not answer.*this copy lacks them/);
    Object.assign(c.ctx.driver, { readCurrent: async () => ({ ok: false }) });
    expect(await check(c)).toContain('no master answers');
  });
});

it('removes a task that does not stop in time only by force', async () => {
  const c = cluster();
  c.n2.copies.push({ taskId: 'db', state: 'stopping' });
  await expect(stopInOrder(c.ctx, c.task('db'), true)).rejects.toMatchObject({ code: 'timeout' });
  expect(await stopInOrder(c.ctx, c.task('db'), false)).toEqual([]);
});

it('gives the reason for the stop and the start', async () => {
  const c = cluster();
  await c.restore();
  const reasons = c.task('db').decisions.map(({ reason }) => reason);
  expect(reasons.slice(-2)).toEqual(['for the restore of db.0', 'the restore of db.0 is complete']);
});

// The peer's later proposals never arrive.
describe.each([
  ['its record', 1, UNCHANGED],
  ['the first stop', 2, UNCHANGED],
  ['the second stop', 3, UNCHANGED],
  ['the commit', 4, RESTORED],
])('when the peer dies after %s', (_step, entries, outcome) => {
  async function interrupted() {
    const c = cluster();
    const real = c.propose.getMockImplementation() as (command: Command) => Promise<object>;
    let left = entries;
    c.propose.mockImplementation((command) => (left-- > 0 ? real(command) : Promise.reject(new Error('killed'))));
    await c.restore().catch(() => {});
    c.propose.mockImplementation(real);
    expect(c.view().records).toBe(1);
    return c;
  }

  it('the master starts the tasks, on all of the old or all of the new data', async () => {
    const c = await interrupted();
    for (const status of ['alive', 'suspect']) c.masterStep(status);
    expect(c.view().records).toBe(1);
    c.masterStep('dead');
    expect(c.view()).toEqual(outcome);
  });

  it("the master waits out an agent's short silence, but not a long one", async () => {
    const c = await interrupted();
    expect([c.masterStep('agent-down', 800), c.view().records]).toEqual([5000, 1]);
    c.masterStep('agent-down', 5000);
    expect(c.view()).toEqual(outcome);
  });

  it('so does the peer, if it is back before the master notices', async () => {
    const c = await interrupted();
    const closing = new AbortController();
    resumeAbandoned(c.ctx, closing.signal);
    closing.abort();
    expect(c.view()).toEqual(outcome);
  });
});

it('a commit is refused after a master gave the peer up, even if the task is stopped again', async () => {
  const c = cluster();
  const stage = () => {
    c.masterStep('dead');
    c.run(desire('db', 'stopped'));
    return c.chosen(1);
  };
  await expect(c.restore({ stage })).rejects.toThrow('nothing was changed');
  expect(c.view()).toEqual({ ...UNCHANGED, db: 'stopped' });
});

it('refuses a start and another replacement meanwhile', async () => {
  const c = cluster();
  const stage = async () => {
    expect(c.run(desire('db', 'running')).ok).toBe(false);
    await expect(c.restore()).rejects.toThrow('the restore of db.0 is under way');
    return c.chosen(1);
  };
  await c.restore({ stage });
  expect(c.view()).toEqual(RESTORED);
});

describe('a log of version 11, in which nothing keeps other operations out,', () => {
  const id = { first: '1'.repeat(32), second: '2'.repeat(32) };
  function withReplacements(...ids: string[]) {
    const c = cluster(11);
    const tasks = [c.task('web').id, c.task('db').id];
    for (const one of ids) {
      c.run(beginReplacement.create(meta, { id: one, what: 'restore of db.0', tasks, keepStopped: [] }));
      c.run(stopForReplacement.create(meta, { id: one, tasks }));
    }
    return {
      ...c,
      commit: (one: string, root: number) => c.run({ ...choose('db', 0, root), commits: [one] }),
      end: (one: string) => c.run(endReplacement.create(meta, { id: one })),
    };
  }

  it('refuses a commit after a task has run, even if the task is stopped again', () => {
    const c = withReplacements(id.first);
    c.run(desire('db', 'running'));
    c.run(desire('db', 'stopped'));
    expect(c.commit(id.first, 1)).toMatchObject({ ok: false, reason: expect.stringContaining('nothing was changed') });
    c.end(id.first);
    expect(c.view()).toEqual({ ...UNCHANGED, db: 'stopped' });
  });

  it('refuses a commit after another replacement has changed the data', () => {
    const c = withReplacements(id.first, id.second);
    expect(c.commit(id.second, 1).ok).toBe(true);
    c.end(id.second);
    expect(c.commit(id.first, 2)).toMatchObject({ reason: expect.stringContaining('got other data meanwhile') });
    c.end(id.first);
    expect(c.view()).toEqual(RESTORED);
  });

  it('keeps a task stopped while a later replacement needs it, and starts it after that one', () => {
    const c = withReplacements(id.first, id.second);
    c.end(id.first);
    expect(c.view()).toMatchObject({ db: 'stopped', web: 'stopped' });
    c.commit(id.second, 1);
    c.end(id.second);
    expect(c.view()).toEqual(RESTORED);
  });
});

it('does not start a task that an operator has stopped meanwhile', async () => {
  const c = cluster();
  const stage = () => {
    c.run(desire('web', 'stopped'));
    return c.chosen(1);
  };
  await c.restore({ stage });
  expect(c.view()).toEqual({ ...RESTORED, web: 'stopped' });
});

it.each([false, true])('reports a commit whose answer was lost as done (ended meanwhile: %s)', async (isEnded) => {
  const c = cluster();
  const real = c.propose.getMockImplementation() as (command: Command) => Promise<object>;
  const stage = (id = '') => {
    c.propose.mockImplementationOnce(async (command) => {
      await real(command);
      if (isEnded) c.run(endReplacement.create(meta, { id }));
      return { ok: false, reason: 'timeout', message: 'no answer' };
    });
    return c.chosen(1);
  };
  expect((await c.restore({ stage })).items).toEqual([{ set: SET, backup: rootOf(1), former: rootOf(2) }]);
  expect(c.view()).toEqual(RESTORED);
});
