import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { excludedBy, excludedFrom } from '#core/backup/exclusions.ts';
import { backupBlobUser } from '#features/data/backup/service/blob-user.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { repairBackups } from '#features/data/backup/service/repair.ts';
import { dataRiskOf } from '#features/monitoring/status/text.ts';
import { nodeId } from '#model/ids.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { viewTaskData } from '#services/api/task-data.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { describeTree, never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

const NAMES = ['home1', 'home2', 'vm'];

/** The task runs on home1. */
async function site(copies: number) {
  const cluster = new DataCluster(NAMES, copies);
  const { machines, records } = cluster;
  onTestFinished(() => machines.end());
  const [home1, home2, vm] = (await Promise.all(NAMES.map((name) => cluster.ctx(machines.add(name))))) as [
    BackupContext,
    BackupContext,
    BackupContext,
  ];
  for (const name of ['home1', 'home2'])
    records.commit({ type: 'peer.update', nodeId: nodeId(name), patch: { labels: { site: 'home', [name]: 'yes' } } });
  mkdirSync(cluster.volume('home1'));
  let round = 0;
  return {
    cluster,
    home1,
    home2,
    vm,
    constrain: (...constraints: string[]) => {
      const { id, spec } = records.task;
      // Changing a running task would begin an update, which is not the subject here.
      records.latest.tasks.set(id, Object.assign(records.task, { spec: { ...spec, constraints } }));
    },
    backUp: async () => {
      if (round === 0) records.assign(cluster.slot, nodeId('home1'));
      writeFileSync(join(cluster.volume('home1'), 'file'), bytesOf(200_000, ++round));
      await cluster.scheduler(home1).backUpNow(SET);
    },
    repair: async () => {
      for (const ctx of [home1, home2, vm]) if (!machines.down.has(ctx.peer.self)) await repairBackups(ctx, never);
    },
    holders: () => cluster.newest?.holders.toSorted(),
    view: () => viewTaskData(home1.peer, new Map(), records.task),
  };
}

it('labels and ruled-out machines bind copies; pins and platforms do not', async () => {
  const { home1 } = await site(2);
  const excluded = (...constraints: string[]) =>
    excludedBy({ state: home1.peer.state(), facts: home1.peer.facts() }, constraints);
  for (const binding of ['node.labels.site==home', 'node.name!=vm', 'node.hostname!=VM', 'node.id!=vm'])
    expect(excluded(binding, 'node.name==home1')).toEqual(['vm']);
  expect(excluded('node.labels.site!=home')).toEqual(['home1', 'home2']);
  expect(excluded('node.name==home1', 'node.id==home1', 'node.platform.arch==arm64')).toEqual([]);
});

it('an excluded machine gets no backup, not even while the other holder is down', async () => {
  const { cluster, constrain, backUp, repair, holders, view } = await site(2);
  constrain('node.labels.site==home');
  await backUp();
  expect(holders()).toEqual(['home1', 'home2']);
  expect(view()).toMatchObject({ copies: 1, copiesWanted: 1 });
  expect(view()).not.toHaveProperty('excluded');
  cluster.machines.down.add(nodeId('home2'));
  await backUp();
  await repair();
  expect(holders()).toEqual(['home1']);
});

it('backups leave an excluded machine only once another has them', async () => {
  const { cluster, home2, vm, constrain, backUp, repair, holders } = await site(1);
  const { down } = cluster.machines;
  down.add(nodeId('home2'));
  await backUp();
  constrain('node.name!=vm');
  await repair();
  const isKeptOnVm = async () =>
    [...((await backupBlobUser(vm, () => undefined).snapshots?.())?.roots ?? [])].length > 0;
  expect(holders()).toEqual(['home1', 'vm']);
  expect(await isKeptOnVm()).toBe(true);

  down.clear();
  await repair();
  expect(holders()).toEqual(['home1', 'home2']);
  expect(await isKeptOnVm()).toBe(false);
  down.add(nodeId('home1')).add(nodeId('vm'));
  cluster.records.close(cluster.slot);
  cluster.records.assign(cluster.slot, nodeId('home2'));
  await cluster.restore(home2);
  expect(describeTree(cluster.volume('home2'))).toEqual(describeTree(cluster.volume('home1')));
});

it('constraints that leave one machine keep the present copies, and are a risk in the status', async () => {
  const { constrain, backUp, repair, holders, view } = await site(2);
  await backUp();
  constrain('node.labels.home1==yes');
  await repair();
  expect(holders()).toEqual(NAMES);
  expect(dataRiskOf({ name: 'db', slots: [], data: view() } as unknown as TaskView)).toMatchObject({
    problem: 'no other machine may hold its data, because its constraints exclude home2, vm',
    isSafe: false,
  });
});

it('the data of a removed task keeps its constraints', async () => {
  const { cluster, home1, constrain, backUp } = await site(2);
  const { records } = cluster;
  Object.assign(records.latest.cluster ?? {}, { version: 15 });
  constrain('node.name!=vm');
  await backUp();
  records.commit({ type: 'task.remove', taskId: records.task.id });
  expect(records.latest.tasks.size).toBe(0);
  expect(excludedFrom({ state: records.latest, facts: home1.peer.facts() }, SET)).toEqual(['vm']);
});
