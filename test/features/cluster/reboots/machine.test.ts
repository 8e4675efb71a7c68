import { expect, test } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { rebootMachines, setMachine, startReboot } from '#features/cluster/reboots/core/records.ts';
import { Machine } from '#features/cluster/reboots/machine.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { NodeFacts } from '#model/facts.ts';
import { N1, N2, N3, N4, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

test('a machine passes up its turn once to copy images to its successors, even if that fails', async () => {
  const { state, view, facts, run } = replicatedCluster({ spec: { runtime: 'docker', image: 'built:1' } });
  for (const node of [N1, N2, N3, N4])
    facts.set(node, { ...facts.get(node), runtimes: ['docker'], images: node === N2 ? [] : ['built:1'] } as NodeFacts);
  const meta = { by: N1, at: 0 as never };
  const propose = async (command: never) => ({ ok: true, result: run(command).result, index: state.applied });
  const steps: string[] = [];
  const ctx = {
    driver: {
      peer: { self: N1, state: () => state, facts: () => facts },
      propose,
      readCurrent: async () => ({ ok: true }),
      clusterView: () => view,
    },
    clock: { wall: () => 0 },
    log: { error: () => {} },
    departure: { stopTasks: (_: number, isAlone: boolean) => new Promise(() => steps.push(`stop, alone: ${isAlone}`)) },
  };
  const system = { bootId: () => 'boot', obstacle: () => undefined };
  const machine = new Machine(ctx as never, system as never, {
    isSaved: async () => true,
    copyImage: async ({ on }) => {
      steps.push(`copy to ${on}`);
      throw new Error('planted failure');
    },
  });
  Object.assign(state, { catalog: createCatalog(FEATURE_CORES) });
  run({ type: 'setting.set', key: VERSION_SETTING, value: '11' });
  run(startReboot.create(meta, { ifRequired: false, timeoutMs: 60_000 }));
  const id = state.applied;
  const giveTurn = () => run(setMachine.create(meta, { id, node: N1, state: 'rebooting', detail: '' }));
  await machine.step();
  giveTurn();
  await machine.step();
  await machine.step();
  expect([rebootMachines.get(state, N1)?.state, steps]).toEqual(['waiting', [`copy to ${N2}`]]);
  giveTurn();
  void machine.step();
  await expect.poll(() => steps).toEqual([`copy to ${N2}`, 'stop, alone: true']);
});
