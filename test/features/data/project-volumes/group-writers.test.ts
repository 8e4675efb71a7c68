import { mkdirSync } from 'node:fs';
import { expect, onTestFinished, test, vi } from 'vitest';
import { updateLinks } from '#core/state/groups.ts';
import { groupWriters } from '#features/data/backup/service/group-writers.ts';
import { nodeId, taskId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Runtime } from '#ports/runtime.ts';
import { DataCluster, SET } from '#test/fixtures/data-cluster.ts';
import { never } from '#test/fixtures/trees.ts';

vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

test.each([false, true])('a backup pauses the whole group and delays starts (a pause fails: %s)', async (fails) => {
  const cluster = new DataCluster(['a'], 1);
  onTestFinished(() => cluster.machines.end());
  cluster.records.assign(cluster.slot, nodeId('a'));
  const ctx = await cluster.ctx(cluster.machines.add('a'));
  mkdirSync(cluster.volume('a'), { recursive: true });
  // The real capture skips the pause while the data is at rest.
  const captureInSteps: typeof ctx.blobs.captureInSteps = async ({ freeze, ...request }, steps, signal) => {
    try {
      await freeze?.pause();
      return await ctx.blobs.captureInSteps(request, steps, signal);
    } finally {
      await freeze?.resume();
    }
  };
  const { latest, task } = cluster.records;
  const id = taskId('member');
  const spec = { ...task.spec, name: id, group: task.spec.name };
  latest.tasks.set(id, { ...task, id, spec });
  updateLinks(latest, undefined, spec);
  const log: string[] = [];
  const who = (replica: string) => (replica === id ? id : 'owner');
  let start: Promise<unknown> | undefined;
  Object.assign(ctx.runtime('process') as Runtime, {
    list: async () => [id, 'stranger'].map((name) => ({ replicaId: name, taskId: name, running: true })),
    pause: async (replica: string) => {
      log.push(`pause ${who(replica)}`);
      start ??= groupWriters(ctx).start(id, spec, never, async () => log.push('start'));
      if (fails && replica === id) throw new Error('cannot pause');
    },
    resume: async (replica: string) => void log.push(`resume ${who(replica)}`),
  });
  const [backup] = await Promise.allSettled([
    cluster.scheduler({ ...ctx, blobs: { ...ctx.blobs, captureInSteps } }).backUpNow(SET),
  ]);
  await start;
  expect(backup.status).toBe(fails ? 'rejected' : 'fulfilled');
  expect(log).toEqual(['pause owner', 'pause member', 'resume owner', 'resume member', 'start']);
});

test("a folder's backup pauses only its writers, and delays no start outside the pause", async () => {
  const cluster = new DataCluster(['a'], 1);
  onTestFinished(() => cluster.machines.end());
  cluster.records.assign(cluster.slot, nodeId('a'));
  const ctx = await cluster.ctx(cluster.machines.add('a'));
  mkdirSync(cluster.volume('a'), { recursive: true });
  const { latest, task } = cluster.records;
  const addUser = (name: string, readOnly: boolean): TaskSpec => {
    const spec = { ...task.spec, name, volumes: [{ name: 'data', path: '/data', readOnly, from: task.spec.name }] };
    latest.tasks.set(taskId(name), { ...task, id: taskId(name), spec });
    updateLinks(latest, undefined, spec);
    return spec;
  };
  const writer = addUser('writer', false);
  addUser('reader', true);
  const log: string[] = [];
  const captureInSteps: typeof ctx.blobs.captureInSteps = async ({ freeze, ...request }, steps, signal) => {
    await groupWriters(ctx).start(taskId('writer'), writer, never, async () => log.push('start'));
    await freeze?.pause();
    await freeze?.resume();
    return await ctx.blobs.captureInSteps(request, steps, signal);
  };
  const users = ['writer', 'reader'];
  Object.assign(ctx.runtime('process') as Runtime, {
    list: async () => users.map((name) => ({ replicaId: name, taskId: name, running: true })),
    pause: async (replica: string) => void log.push(`pause ${users.includes(replica) ? replica : 'folder'}`),
    resume: async () => {},
  });
  await cluster.scheduler({ ...ctx, blobs: { ...ctx.blobs, captureInSteps } }).backUpNow(SET);
  expect(log).toEqual(['start', 'pause folder', 'pause writer']);
});
