import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterEach, beforeEach, expect, it, vi } from 'vitest';
import { prefetchData } from '#features/data/backup/service/restore.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { nodeId } from '#model/ids.ts';
import type { Runtime } from '#ports/runtime.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

const VOLUME = { name: 'image-db-0123abcd', path: '/db', readOnly: false };
const PART = `volume/${VOLUME.name}`;

let cluster: DataCluster;
beforeEach(() => {
  cluster = new DataCluster(['source', 'second', 'target'], 1);
  cluster.records.assign(cluster.slot, nodeId('source'));
  mkdirSync(cluster.volume('source'), { recursive: true });
  for (const name of ['second', 'target']) cluster.machines.add(name);
});
afterEach(() => cluster.machines.end());

/** A machine with its image volume in `dir`, and the path of a file in that volume. */
async function machine(name: string, { imageHasVolume = true, isRecorded = true, dir = 'image' } = {}) {
  const plain = await cluster.ctx(cluster.machines.add(name));
  const path = join(cluster.machines.dir, name, dir);
  mkdirSync(path, { recursive: true });
  const runtime: Runtime = {
    ...(plain.runtime('docker') as Runtime),
    imageVolumeParts: async (_replica, retained) =>
      imageHasVolume || retained.includes(PART) ? [{ name: PART, path }] : [],
  };
  const state = () => {
    const { latest, task } = cluster.records;
    const tasks = new Map([[task.id, isRecorded ? { ...task, imageVolumes: [VOLUME] } : task]]);
    return { ...latest, tasks };
  };
  const ctx = { ...plain, runtime: () => runtime, peer: { ...plain.peer, state } } as BackupContext;
  return { ctx, file: join(path, 'rows') };
}

/** The task is as it was before image volumes were backed up. */
const WITHOUT_VOLUME = { imageHasVolume: false, isRecorded: false };

async function backUp(rows: string, options = {}): Promise<readonly string[]> {
  const { ctx, file } = await machine('source', options);
  writeFileSync(file, rows);
  return await ctx.trees.parts((await cluster.scheduler(ctx).backUpNow(SET)).root, never);
}

function assignTo(name: string): void {
  cluster.records.release(cluster.slot);
  cluster.records.assign(cluster.slot, nodeId(name));
}

it('adds the image volume of a running task to its backups once it is recorded', async () => {
  expect(await backUp('rows', WITHOUT_VOLUME)).toEqual(['volume/data']);
  expect(await backUp('rows')).toEqual(['volume/data', PART]);
});

it('restores an image volume on a machine that has neither the backup nor an image that declares it', async () => {
  await backUp('rows');
  const name = cluster.newest?.holders.includes(nodeId('target')) ? 'second' : 'target';
  assignTo(name);
  const { ctx, file } = await machine(name, { imageHasVolume: false });
  await cluster.restore(ctx);
  expect(readFileSync(file, 'utf8')).toBe('rows');
});

it("restores into a new task's volume although the machine has the data in the old one", async () => {
  await backUp('rows');
  assignTo('source');
  const { ctx, file } = await machine('source', { dir: 'new-task' });
  await cluster.restore(ctx);
  expect(readFileSync(file, 'utf8')).toBe('rows');
});

it('sets aside an image volume that is in no backup instead of overwriting it', async () => {
  await backUp('old', WITHOUT_VOLUME);
  await prefetchData((await machine('target', WITHOUT_VOLUME)).ctx, SET, never);
  const { ctx, file } = await machine('target');
  writeFileSync(file, 'only here');
  await backUp('new');
  assignTo('target');
  await cluster.restore(ctx);
  expect(readFileSync(file, 'utf8')).toBe('new');
  const kept = (await ctx.local.aside()).flatMap(({ parts }) => parts);
  expect(kept.map(({ path }) => readFileSync(join(path, 'rows'), 'utf8'))).toEqual(['only here']);
});
