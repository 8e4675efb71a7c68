import { afterEach, describe, expect, it, vi } from 'vitest';
import { printLosses } from '#cli/commands/node/what-if.ts';
import { problemLines, problemsShown } from '#features/monitoring/status/text.ts';
import { statusOf } from '#cli/commands/status.ts';
import { summarizeData } from '#cli/commands/task/summaries.ts';
import { whyNeverPlaced } from '#core/master/place-on-cluster.ts';
import { whatIf } from '#core/master/what-if.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { backupCore } from '#features/data/backup/core.ts';
import { formerNames, peerName, withNames } from '#core/state/peer-name.ts';
import { openVolume } from '#features/data/replication/core/commands.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { hostPathSetOf } from '#model/host-path-backups.ts';
import { commitHostPathBackup, declareHostPath } from '#features/data/backup/core-host-paths.ts';
import { nodeId, taskId, wallMs } from '#model/ids.ts';
import { memoryWarnings } from '#model/task-document-warnings.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { nodeCondition } from '#services/api/node-condition.ts';
import type { ClusterView, NodeView, TaskList, TaskView } from '#services/api/schemas.ts';
import { viewDecisions } from '#services/api/views.ts';
import { viewWhatIf } from '#services/api/views-data.ts';
import { nodeFacts } from '#test/core/master/harness.ts';
import {
  admit,
  assign,
  choose,
  close,
  commit,
  desire,
  POLICY,
  release,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';
import { N1, N2, N3, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';
import { taskSpec } from '#test/model/fixtures.ts';

// What `status`, `ps`, `why` and `what-if` say, from the records to the text.

type Cluster = ReturnType<typeof replicatedCluster>;
type Options = Parameters<typeof replicatedCluster>[0];

const PLAIN = { runtime: 'process', volumes: [{ name: 'd', path: '/d', readOnly: false }] } satisfies Partial<TaskSpec>;
const BACKED_UP = { ...PLAIN, backup: POLICY, onPartition: 'stop' } satisfies Partial<TaskSpec>;
const BIND = { source: '/srv/x', target: '/x', readOnly: false };
const PINNED = { runtime: 'process', binds: [BIND], onNodeLoss: 'wait' } satisfies Partial<TaskSpec>;

function upgraded(options?: Options): Cluster {
  const c = replicatedCluster(options);
  c.run({ type: 'setting.set', key: VERSION_SETTING, value: '11' });
  return c;
}

const generationOf = (c: Cluster): number => c.task('t').slots[0]?.generation.g ?? 0;

/** Adds the task `t`, on n1 unless `waits`. */
function withTask(spec: Partial<TaskSpec>, ...steps: ('waits' | 'saved' | 'stopped' | 'cannot start')[]): Cluster {
  const c = upgraded();
  const run: Cluster['run'] = (draft) => {
    const applied = c.run(draft);
    expect(applied.result).toMatchObject({ ok: true });
    return applied;
  };
  run(submit('t', spec));
  if (!steps.includes('waits')) run(assign('t', 0, generationOf(c) + 1, 'n1'));
  if (steps.includes('saved')) run(commit('t', 0, taken(1, generationOf(c), 1, { holders: [N1, N2, N3] })));
  if (steps.includes('stopped')) run(desire('t', 'stopped'));
  if (steps.includes('cannot start')) c.facts.set(N1, failedStart({ generation: { epoch: 1, g: generationOf(c) } }));
  return c;
}

function failedStart(fields: Partial<ReplicaFact>): NodeFacts {
  const replica = { taskId: taskId('t'), slot: 0, state: 'failed', startedAt: null, exitCode: null, restarts: 0 };
  return nodeFacts(N1, { copies: [{ ...replica, error: 'it failed', ports: [], ...fields } as ReplicaFact] });
}

function status(items: TaskView[], nodes: Partial<NodeView>[] = [], more: Partial<TaskList> = {}) {
  const cluster = { quorum: { ok: true }, conflicts: [], unaccounted: [] } as unknown as ClusterView;
  return statusOf(cluster, nodes as NodeView[], { items, ...more } as TaskList);
}

/** The lines of `what-if n1` that name the task. */
function whatIfText(c: Cluster, name: string): string {
  const write = vi.spyOn(process.stdout, 'write').mockReturnValue(true);
  printLosses(viewWhatIf(c.driver.peer, new Map(), 'n1', whatIf(c.view, N1)), {});
  const lines = write.mock.calls.flatMap(([text]) => String(text).split('\n'));
  write.mockRestore();
  return lines.filter((line) => line.includes(`${name}.0`)).join('\n');
}

afterEach(() => vi.restoreAllMocks());

describe('each kind of data location', () => {
  const shared = { runtime: 'process', binds: [{ ...BIND, shared: true }] } satisfies Partial<TaskSpec>;
  const member = { ...PLAIN, group: 'db', onPartition: 'stop' } satisfies Partial<TaskSpec>;
  it.each<[string, () => Cluster, RegExp, number, RegExp]>([
    ['no data', () => withTask({ runtime: 'process' }), /^-$/, 0, /has none/],
    ['no backup', () => withTask(PLAIN), /UNPROTECTED/, 1, /ALONE +never backed up +everything/],
    ['no backup, stopped', () => withTask(PLAIN, 'stopped'), /UNPROTECTED/, 1, /^No other machine .*t\.0/],
    ['no backup, never ran', () => withTask(PLAIN, 'waits'), /none yet/, 0, /^$/],
    ['no backup, stopped before it ran', () => withTask(PLAIN, 'waits', 'stopped'), /none yet/, 0, /^$/],
    ['before the first backup', () => withTask(BACKED_UP), /NO BACKUP YET/, 1, /ALONE +never backed up/],
    ['backed up', () => withTask(BACKED_UP, 'saved'), /^backup /, 0, /is there .* since the backup .*newest backup/],
    ['backed up, stopped', () => withTask(BACKED_UP, 'saved', 'stopped'), /^backup /, 0, /^$/],
    ['backed up, never ran', () => withTask(BACKED_UP, 'waits'), /none yet/, 0, /^$/],
    ['backed up, never started', () => withTask(BACKED_UP, 'cannot start'), /none yet/, 0, /never backed up/],
    ['a second replica never ran', () => withTask({ ...BACKED_UP, replicas: 2 }, 'saved'), /^backup /, 0, /is there/],
    ['a host path', () => withTask(PINNED), /PATH NOT BACKED UP/, 1, /ALONE .*everything.*\n.*only n1 has \/srv\/x/],
    ['a host path, stopped', () => withTask(PINNED, 'stopped'), /PATH NOT BACKED UP/, 1, /^No other machine .*t\.0/],
    ['a share', () => withTask(shared), /^-$/, 0, /on a share +now +unflushed writes/],
    ["its group's replicated volume", () => withTask(member), /in sync 2\/2/, 0, /in sync +now +unflushed writes/],
  ])('%s', (_, make, summary, atRisk, loss) => {
    const c = make();
    expect(summarizeData(c.taskView('t'))).toMatch(summary);
    expect(status([c.taskView('t')]).data.atRisk).toBe(atRisk);
    expect(whatIfText(c, 't')).toMatch(loss);
  });

  it.each<[string, Options, number, RegExp]>([
    ['in sync, with too few copies of its backup', {}, 0, /n2 .*in sync +now +unflushed writes .*has an in-sync copy/],
    ['in sync, with a host path', { spec: PINNED }, 1, /in sync +now +its host paths.*\n.*only n1 has \/srv\/x/],
    ['in sync, but its copies differ', { status: { differingPieces: 1 } }, 1, /in sync/],
    ['degraded', { dead: [N2] }, 1, /nowhere .*NO IN-SYNC COPY .*writes since the backup/],
  ])('replicated: %s', (_, options, atRisk, loss) => {
    const c = upgraded(options);
    expect(status([c.taskView()]).data).toEqual({ tasks: 1, atRisk });
    expect(whatIfText(c, 'db')).toMatch(loss);
  });

  it("a member's data is reported with the backed-up owner of its group", () => {
    const c = withTask(BACKED_UP, 'saved');
    c.run(submit('m', { ...member, group: 't' }));
    c.run(assign('m', 0, 1, 'n1'));
    expect(whatIfText(c, 'm')).toContain('see t');
  });

  it('status names the host paths with backup: off beside the data that it counts', () => {
    const c = withTask({ ...PINNED, noBackup: true });
    expect(status([c.taskView('t')]).data).toEqual({ tasks: 0, atRisk: 0, onHostPaths: 1 });
  });

  it("the machine's own paths hold no data", () => {
    const binds = ['/var/log', '/run/app.sock', '/dev/dri'].map((source) => ({ ...BIND, source, target: source }));
    expect(status([withTask({ ...PINNED, binds }).taskView('t')]).data).toEqual({ tasks: 0, atRisk: 0 });
  });

  it('a host path is at risk until another machine has its backup', () => {
    const c = withTask(PINNED);
    c.run({ type: 'setting.set', key: VERSION_SETTING, value: '15' });
    Object.assign(c.state, { catalog: createCatalog([backupCore]) });
    const meta = { by: N1, at: wallMs(0) };
    const set = hostPathSetOf(N1, BIND.source);
    const hostPath = { node: N1, path: BIND.source, mountPoint: '/', policy: { everyMs: 60_000, copies: 2, keep: 5 } };
    c.run(declareHostPath.create(meta, { set, hostPath, constraints: [] }));
    expect(summarizeData(c.taskView('t'))).toBe('NO BACKUP YET');
    const first = { ...taken(1, 1, 1), source: N1, parent: null, holders: [N1] };
    c.run(commitHostPathBackup.create(meta, { set, backup: first }));
    expect(summarizeData(c.taskView('t'))).toBe('ONE MACHINE');
    expect(status([c.taskView('t')]).data.atRisk).toBe(1);
    const second = { ...taken(2, 1, 2), source: N1, parent: first.root, holders: [N2, N3] };
    c.run(commitHostPathBackup.create(meta, { set, backup: second }));
    expect(status([c.taskView('t')]).data).toEqual({ tasks: 1, atRisk: 0 });
    expect(whatIfText(c, 't')).toMatch(/in a backup .*writes since the backup/);
  });

  it('what-if promises no start of a task that is failing', () => {
    expect(whatIfText(withTask({ runtime: 'process' }, 'cannot start'), 't')).toContain('may fail there too');
    expect(whatIfText(withTask({ runtime: 'process' }), 't')).not.toContain('fail');
  });

  it('a task that lost its machine before its first backup has run', () => {
    const c = withTask(BACKED_UP);
    const g = generationOf(c);
    for (const step of [close('t', 0, g), release('t', 0, g), assign('t', 0, g + 1, 'n1')]) c.run(step);
    c.facts.set(N1, failedStart({ generation: { epoch: 1, g: g + 1 } }));
    expect(status([c.taskView('t')]).data.atRisk).toBe(1);
  });

  it('a branch of an earlier release is advice, and not at risk', () => {
    const c = withTask(BACKED_UP, 'saved');
    c.run(commit('t', 0, taken(2, generationOf(c), 2, { holders: [N1, N2, N3] })));
    c.run(desire('t', 'stopped'));
    c.run(release('t', 0, generationOf(c)));
    c.run(choose('t', 0, 1));
    expect(status([c.taskView('t')])).toMatchObject({
      data: { atRisk: 0 },
      problems: [{ next: expect.stringContaining('task-org volume branches t --seen'), isAdvice: true }],
    });
  });
});

it('status names every task with lost writes, also one with a held backup', () => {
  const task = withTask(BACKED_UP, 'saved').taskView('t');
  const differs = { files: 2, sizeBytes: 4096 };
  const lostWrites = [{ kind: 'branch', set: 't.0', index: 9, node: 'n2', backup: 'b', differs }];
  const held = [{ backup: 'a', cause: 'shrunk', reason: 'it shrank' }];
  const names = Array.from({ length: 12 }, (_, i) => `t${i}`);
  const tasks = names.map((name) => ({ ...task, name, data: { ...task.data, lostWrites, held } }) as typeof task);
  const shown = problemsShown(problemLines(status(tasks).problems));
  const problem = 'writes on n2 were left behind (4 KiB in 2 files), and are kept as a branch';
  expect(shown.filter(({ kind }) => kind === 'lost-writes')).toMatchObject(names.map((title) => ({ title, problem })));
  expect(shown.filter(({ kind }) => kind === 'data')).toHaveLength(1);
  expect(shown.some(({ isAdvice }) => isAdvice)).toBe(false);
});

describe('advice', () => {
  const machines = (count: number): Partial<NodeView>[] =>
    Array.from({ length: count }, (_, i) => ({ name: `n${i + 1}`, status: 'alive' }));
  const withData = (task: TaskView, data: object): TaskView =>
    ({ ...task, data: { ...task.data, ...data } }) as TaskView;
  const alone = (): TaskView => ({
    ...withData(upgraded({ inSync: [N1] }).taskView(), { copies: 0 }),
    state: 'running',
  });

  it('is what the lack of a copy is only while no machine could take it', () => {
    expect(status([alone()], machines(1)).problems).toMatchObject([{ kind: 'data', isAdvice: true }]);
    expect(status([alone()], machines(2)).problems.map(({ isAdvice }) => isAdvice)).toEqual([undefined]);
  });

  it('does not hide a fault', () => {
    const { problems } = status([withData(alone(), { error: 'disk full' })], machines(1));
    expect(problems).toEqual([{ kind: 'data', name: 'db', problem: 'backup: disk full', next: 'task-org why db' }]);
  });
});

describe('machines', () => {
  it('get advice to run doctor only if they are known to be on', () => {
    const advice = (state: string) => status([], [{ name: 'b', status: state }]).problems[0]?.next;
    expect(advice('agent-down')).toBe('on b: task-org doctor');
    expect(advice('dead')).toMatch(/^check its power.*node rm b$/);
    expect(advice('suspect')).toBe('check its power, network and peer');
  });

  it("are not blamed for a task's image or user", () => {
    expect(nodeCondition(failedStart({ cause: { kind: 'image-missing' } }), 'alive')).toBe('ok');
    expect(nodeCondition(failedStart({ error: 'unable to find user nobody2' }), 'alive')).toBe('ok');
  });

  it('are not called lost after an orderly shutdown', () => {
    const c = upgraded();
    c.members.set(N2, { status: 'left' });
    const body = { set: 'db.0', id: 'a'.repeat(32), revision: 1, mountId: 'b'.repeat(32), drop: [N2] };
    const change = { state: c.state, by: N1, index: 99, at: 0, puts: new Map(), events: [], tasks: new Set() };
    openVolume.apply(change as never, body as never);
    expect(c.state.events.at(-1)?.message).toMatch(/copy on n2 .*its machine is off or unreachable$/);
    c.members.set(N1, { status: 'left' });
    expect(c.taskView().error).toBe('n1 has left');
  });

  it('keep their names after their removal, up to a limit', () => {
    const c = upgraded();
    const id = nodeId(`12D3KooW${'a'.repeat(44)}`);
    const join = (node: string): void => void c.run(admit(node));
    join(id);
    c.run({ type: 'peer.update', nodeId: id, patch: { name: 'attic' } });
    c.run(submit('t'));
    c.run(assign('t', 0, 1, id));
    c.run({ type: 'peer.remove', nodeId: id });
    const peer = { ...c.driver.peer, provisionalDecisions: () => [] };
    expect(viewDecisions(peer, c.task('t')).at(-1)).toMatchObject({ what: 'closed', node: 'attic' });
    expect(withNames(c.state, `cannot reach ${id} at /p2p/${id}`)).toBe(`cannot reach attic at /p2p/${id}`);
    for (let i = 0; i < 256; i++) {
      join(`m${i}`);
      c.run({ type: 'peer.remove', nodeId: nodeId(`m${i}`) });
    }
    expect([formerNames.all(c.state).size, peerName(c.state, id)]).toEqual([256, id]);
  });

  it('leave no record of their names that an earlier release could not read', () => {
    const c = replicatedCluster();
    expect(c.run({ type: 'peer.remove', nodeId: N3 }).result).toMatchObject({ ok: true });
    expect(formerNames.all(c.state).size).toBe(0);
  });
});

it("many failing tasks do not hide a domain's problem", () => {
  const failing = Array.from({ length: 9 }, () => ({ ...withTask({}).taskView('t'), state: 'failed' }));
  const { problems } = status(failing, [], {
    certificateProblems: [{ name: 'a.test', kind: 'failed', message: 'no' }],
  });
  expect(problemsShown(problems).map(({ kind }) => kind)).toEqual([...Array(6).fill('task'), 'domain']);
});

describe('a new task gets a warning', () => {
  it('if no machine could run it, but not if they are only full', () => {
    const { memoryBytes } = nodeFacts(N1).resources;
    const c = withTask({ runtime: 'process', memoryBytes });
    const warning = (spec: Partial<TaskSpec>) => whyNeverPlaced(c.view, taskSpec({ runtime: 'process', ...spec }));
    expect(warning({ memoryBytes, constraints: ['node.name==n1'] })).toBeUndefined();
    expect(warning({ memoryBytes: 2 * memoryBytes })).toMatch(/^no machine can run it \(all 4 machines lack memory/);
    expect(warning({ constraints: ['node.name==n9'] })).toContain('node.name==n9');
  });

  it('if its memory lacks a unit', () => {
    const count = (memoryBytes: number): number => memoryWarnings(taskSpec({ memoryBytes })).length;
    expect([0, 512, 2 ** 20].map(count)).toEqual([0, 1, 0]);
  });
});

it("a machine's condition names its broken disk before the records that it therefore misses", () => {
  const faults = [
    { kind: 'clock', affects: [], cause: 'its clock is wrong', remedy: 'set it' },
    { kind: 'disk-read-only', affects: ['storage'], cause: 'its disk is read-only', remedy: 'repair it' },
  ];
  expect(nodeCondition({ faults, problems: [], copies: [] } as never, 'alive', 'no records')).toBe(
    'its disk is read-only; repair it; no records; its clock is wrong; set it',
  );
});
