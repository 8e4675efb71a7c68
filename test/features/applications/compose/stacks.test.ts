import { expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { removeStack } from '#features/applications/compose/core/removal.ts';
import { dependenciesToAwait, unmetDependency } from '#features/applications/compose/core/dependencies.ts';
import { stacks, stagedParts } from '#features/applications/compose/model.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { logIndex, nodeId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  assign,
  close,
  commit,
  type Draft,
  desire,
  end,
  init,
  POLICY,
  START,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';
import { stateDigest } from '#test/core/state/state-digest.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { taskNamed } from '#core/state/task-named.ts';

const META = { by: nodeId('n1'), at: wallMs(START) };
const service = (name: string, fields: Partial<TaskSpec> = {}): TaskSpec =>
  taskSpec({ name, stack: 'shop', ...fields });
const onPort = (name: string, host: number): TaskSpec =>
  service(name, { ports: [{ host, container: 80, protocol: 'tcp', mode: 'ingress' }] });

function cluster() {
  const state = createState(createCatalog(FEATURE_CORES));
  const run = (draft: Draft) =>
    applyEntry(state, logIndex(state.applied + 1), encodeCommand({ ...META, ...draft } as Command)).result;
  run(init);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '8' });
  const commands = (specs: TaskSpec[]) =>
    deploymentCommands(META, { name: 'shop', id: `d${state.applied}`, source: '', specs });
  const deploy = (...specs: TaskSpec[]) => commands(specs).map(run).at(-1);
  return { state, run, commands, deploy, task: (name: string) => taskNamed(state, name) as TaskRecord };
}

it('accepts a stack larger than one command only with all of its parts', () => {
  const { state, run, commands } = cluster();
  const all = commands(['a', 'b', 'c', 'd'].map((name) => service(name, { env: { A: 'x'.repeat(30_000) } })));
  expect(all.slice(1).map(run)).toMatchObject([{ ok: true }, { ok: true }, { code: 'stale' }]);
  expect(state.tasks.size).toBe(0);
  for (const command of [...all, ...all.slice(-1)]) expect(run(command)).toEqual({ ok: true });
  expect([state.tasks.size, stagedParts.all(state).size, stacks.get(state, 'shop')?.revision]).toEqual([4, 0, 1]);
});

it('refuses the whole stack for one taken name or port, but lets services swap ports', () => {
  const { state, run, deploy, task } = cluster();
  run(submit('other'));
  expect(deploy(service('a'), service('other'))).toMatchObject({ code: 'name_in_use' });
  expect(deploy(onPort('a', 80), onPort('b', 80))).toMatchObject({ ok: false });
  expect(state.tasks.size).toBe(1);
  deploy(onPort('a', 80), onPort('b', 81));
  expect(deploy(onPort('a', 81), onPort('b', 80))).toEqual({ ok: true });
  expect(['a', 'b'].map((name) => task(name).spec.ports[0]?.host)).toEqual([81, 80]);
});

it('changes only what differs, and dependents that ask for it', () => {
  const { state, run, deploy, task } = cluster();
  const others = [
    service('b', { dependsOn: [{ task: 'a', restart: true }] }),
    service('c', { dependsOn: [{ task: 'a' }] }),
  ];
  deploy(service('a'), ...others);
  run(desire(task('a').id, 'stopped'));
  deploy(service('a', { args: ['new'] }), ...others);
  expect(['a', 'b', 'c'].map((name) => `${task(name).desired} ${task(name).specVersion}`)).toEqual([
    'running 2',
    'running 2',
    'running 1',
  ]);
  expect(stateDigest(restoreState(dumpState(state), state.applied, state.catalog))).toBe(stateDigest(state));
});

it('keeps data after down, until a later down -v', () => {
  const { state, run, deploy, task } = cluster();
  deploy(service('db', { backup: POLICY }));
  const [{ id }, g] = [task('db'), state.applied + 1];
  run(assign(id, 0, g, 'n1'));
  run(commit(id, 0, taken(1, g, 1), 'db'));
  run(removeStack.create(META, { name: 'shop', data: false }));
  expect([state.tasks.size, state.dataSets.size]).toEqual([0, 1]);
  run(removeStack.create(META, { name: 'shop', data: true }));
  expect([stacks.all(state).size, state.dataSets.size]).toEqual([0, 0]);
});

it('meets each condition at its own time', () => {
  const { state, run, deploy, task } = cluster();
  deploy(service('db'));
  const { id } = task('db');
  const met = (health: ReplicaFact['health']) => {
    const replica = { taskId: id, slot: 0, generation: { epoch: 1, g: 1 }, state: 'running', health } as ReplicaFact;
    const facts = new Map([[META.by, { copies: [replica] }]]);
    return (['started', 'healthy', 'completed'] as const).filter(
      (condition) => !unmetDependency(state, facts, [{ task: 'db', condition }]),
    );
  };
  run(assign(id, 0, 1, 'n1'));
  expect([met('starting'), met('healthy')]).toEqual([['started'], ['started', 'healthy']]);
  run(desire(id, 'running', true));
  expect(met('healthy')).toEqual([]);
  run(end(id, 0, 1));
  expect(met('none')).toEqual(['started', 'completed']);
  expect(unmetDependency(state, new Map(), [{ task: 'x', required: false }, { task: 'y' }])).toEqual({
    reason: 'waits for y to start, but it does not exist',
    cause: { kind: 'dependency', task: 'y', isBlocked: true },
  });
});

it('lets a task that is no service wait only for jobs after a failover', () => {
  const start = { slot: 0, after: undefined, waitedMs: 0, facts: new Map() };
  const { state, run, deploy, task } = cluster();
  const dependsOn = [{ task: 'db' }, { task: 'migrate', condition: 'completed' as const }];
  deploy(service('db'), service('migrate'), service('app', { dependsOn }));
  run(assign(task('app').id, 0, 1, 'n1'));
  expect(dependenciesToAwait(state, task('app'), dependsOn, start)).toEqual(dependsOn);
  run(close(task('app').id, 0, 1));
  expect(dependenciesToAwait(state, task('app'), dependsOn, start)).toEqual(dependsOn.slice(1));
});

it('starts an exited service again, but not a completed job until the cluster is upgraded', () => {
  const { run, deploy, task } = cluster();
  const specs = [service('migrate'), service('app', { dependsOn: [{ task: 'migrate', condition: 'completed' }] })];
  deploy(...specs);
  for (const { name } of specs)
    for (const draft of [assign(task(name).id, 0, 1, 'n1'), end(task(name).id, 0, 1)]) run(draft);
  deploy(...specs);
  expect(specs.map(({ name }) => task(name).slots[0]?.state.kind)).toEqual(['finished', 'pending']);
});
