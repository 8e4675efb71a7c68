import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { restoreData } from '#features/data/backup/service/restore.ts';
import { nodeId } from '#model/ids.ts';
import type { Runtime } from '#ports/runtime.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

let cluster: DataCluster;
beforeEach(() => {
  cluster = new DataCluster(['a', 'b', 'c'], 1);
  for (const name of ['b', 'c']) cluster.machines.add(name);
});
afterEach(() => cluster.machines.end());

function dirOf(machine: string, volume: string): string {
  const path = join(cluster.machines.dir, machine, 'volumes', volume);
  mkdirSync(path, { recursive: true });
  return path;
}
const fileOf = (machine: string, volume: string): string => join(dirOf(machine, volume), 'rows');
const withoutBackup = (): string => (cluster.newest?.holders.includes(nodeId('b')) ? 'c' : 'b');

/** Starts the task with these volumes. `backUp` returns the parts of a new backup. */
async function start(machine: string, names: readonly string[]) {
  const { records } = cluster;
  if (cluster.slot.state.kind === 'assigned') records.release(cluster.slot);
  records.assign(cluster.slot, nodeId(machine));
  const plain = await cluster.ctx(cluster.machines.add(machine));
  const runtime: Runtime = {
    ...(plain.runtime('docker') as Runtime),
    dataParts: async (replica) =>
      replica.spec.volumes.map(({ name }) => ({ name: `volume/${name}`, path: dirOf(machine, name) })),
  };
  const spec = {
    ...records.task.spec,
    stack: 'shop',
    volumes: names.map((name) => ({ name, path: `/${name}`, readOnly: false })),
  };
  const taskId = records.task.id;
  const state = () => ({
    ...records.latest,
    tasks: new Map([[taskId, { ...records.task, spec }]]),
  });
  const ctx = { ...plain, runtime: () => runtime, peer: { ...plain.peer, state } } as BackupContext;
  const { slot, generation, state: slotState } = cluster.slot;
  const base = slotState.kind === 'assigned' && slotState.base !== undefined ? { base: slotState.base } : {};
  await restoreData(ctx, { taskId, slot, generation, specVersion: 1, spec, exclusive: true, ...base }, runtime, never);
  const scheduler = cluster.scheduler(ctx);
  return { ctx, scheduler, backUp: async () => ctx.trees.parts((await scheduler.backUpNow(SET)).root, never) };
}

async function backUpBoth(): Promise<void> {
  const { backUp } = await start('a', ['data', 'old']);
  for (const name of ['data', 'old']) writeFileSync(fileOf('a', name), name);
  await backUp();
}

it('fails over with a backup that holds a removed volume, and overwrites no local files', async () => {
  await backUpBoth();
  const target = withoutBackup();
  writeFileSync(fileOf(target, 'old'), 'only here');
  const { ctx, backUp } = await start(target, ['data']);
  for (const name of ['data', 'old']) expect(readFileSync(fileOf(target, name), 'utf8')).toBe(name);
  expect(await backUp()).toEqual(['volume/data', 'volume/old']);
  const kept = (await ctx.local.aside()).flatMap(({ parts }) => parts);
  expect(kept.map(({ path }) => readFileSync(join(path, 'rows'), 'utf8'))).toEqual(['only here']);
});

it('continues its backups when the removed volume is deleted by hand', async () => {
  await backUpBoth();
  const { ctx, backUp } = await start('a', ['data']);
  writeFileSync(fileOf('a', 'data'), 'newer');
  await backUp();
  rmSync(dirOf('a', 'old'), { recursive: true });
  await backUp();
  expect(cluster.newest && (await ctx.trees.parts(cluster.newest.root, never))).toEqual(['volume/data']);
});

it('runs and fails over with nothing to back up, and warns', async () => {
  const { scheduler, backUp } = await start('a', []);
  expect(await backUp()).toEqual([]);
  expect(scheduler.statuses().get(SET)?.error).toContain('no volume to back up');
  expect(await (await start(withoutBackup(), [])).backUp()).toEqual([]);
});
