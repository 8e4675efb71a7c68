import { expect } from 'vitest';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState, dumpState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { rolloutController } from '#features/applications/rolling-updates/core/controller.ts';
import { oneOffCore } from '#features/applications/compose/core.ts';
import { rollingUpdatesCore } from '#features/applications/rolling-updates/core.ts';
import type { Command } from '#model/commands.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { logIndex, monoMs, taskId, wallMs } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { assign, type Draft, init, START, submit } from '#test/core/state/fixtures.ts';

/** The task `app` on n1. Every command checks that the stored records match those in memory. */
export function records(spec: Partial<TaskSpec>, version = 8) {
  const state = createState(createCatalog([rollingUpdatesCore, oneOffCore]));
  const stored = new Map<string, unknown>();
  const run = (draft: Draft) => {
    const { puts, result } = apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command);
    for (const { key, value } of puts) value === null ? stored.delete(key) : stored.set(key, value);
    expect(Object.fromEntries(stored)).toEqual(
      Object.fromEntries([...dumpState(state)].map(({ key, value }) => [key, value])),
    );
    return result;
  };
  const task = () => state.tasks.get(taskId('app')) as TaskRecord;
  const send = (name: string, body: object) =>
    run({ type: 'feature', name, body: { taskId: 'app', revision: task().update?.revision, ...body } });
  const facts = new Map<string, ReplicaFact>();
  /** Replaces what n1 reports of a slot's current replica. */
  const report = (fields: Partial<ReplicaFact>, id = 'app') => {
    const { slots, specVersion } = state.tasks.get(taskId(id)) as TaskRecord;
    const { slot, generation } = slots[fields.slot ?? 0] as SlotRecord;
    const running = {
      state: 'running',
      health: 'none',
      startedAt: wallMs(START),
      exitCode: null,
      restarts: 0,
    } as const;
    const rest = { error: '', handle: '', ports: [] };
    facts.set(`${id}.${slot}`, { taskId: taskId(id), slot, generation, specVersion, ...running, ...rest, ...fields });
  };
  let now = 0;
  let controller = rolloutController.create();
  const changeMaster = () => {
    controller = rolloutController.create();
  };
  const decide = () => {
    const view = { state, facts: new Map([['n1', { copies: [...facts.values()] }]]), isAlive: () => true };
    for (const command of controller(view as unknown as ControllerContext, monoMs(now)).commands ?? []) run(command);
  };
  const wait = (seconds: number) => {
    for (let i = 0; i < seconds; i++, now += 1000) decide();
  };
  const founding = init as Extract<Draft, { type: 'cluster.init' }>;
  run({ ...founding, cluster: { ...founding.cluster, ...(version > 7 && { version }) } });
  run(submit('app', spec));
  const g = (task().slots[0]?.generation.g ?? 0) + 1;
  run(assign('app', 0, g, 'n1'));
  return { state, stored, run, send, report, decide, wait, changeMaster, task, g };
}
