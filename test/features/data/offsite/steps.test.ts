import { randomBytes } from 'node:crypto';
import { decode, encode } from '@ipld/dag-cbor';
import { expect, it } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { ownGrants } from '#core/state/host-grants.ts';
import { openRepository, parseRecoveryKey } from '#features/data/export/client.ts';
import { formerTargets, type Snapshot } from '#features/data/offsite/model.ts';
import { type Call, NEVER, type RunJob } from '#features/data/offsite/runner/protocol.ts';
import { runSteps } from '#features/data/offsite/runner/steps.ts';
import { DEFAULT_SETTINGS, readSettings } from '#features/data/offsite/service/settings.ts';
import { webhooks } from '#features/monitoring/alerts/core.ts';
import { TaskOrgError } from '#model/errors.ts';
import { nodeId } from '#model/ids.ts';
import { memoryStore } from '#test/fixtures/memory-store.ts';
import { RECOVERY_KEY } from './site.ts';

const keeping = (keep: number) => readSettings({ keep }, DEFAULT_SETTINGS, { wall: 0, findNode: nodeId });

/** A cluster without tasks, and a target that is full with `limit.snapshots` snapshots. */
async function target() {
  const store = memoryStore();
  const limit = { snapshots: Infinity };
  const goodAt: number[] = [];
  const records: { key: string; value: string }[] = [];
  const tasks: object[] = [];
  const manifests = (): string[] => [...store.objects.keys()].filter((name) => /^manifests\/.*-\w{32}$/.test(name));
  const write: typeof store.write = async (name, parts, signal) => {
    if (/^manifests\/.*-\w{32}$/.test(name) && manifests().length >= limit.snapshots)
      throw new TaskOrgError('disk_full', 'it is full');
    await store.write(name, parts, signal);
  };
  const repository = openRepository({ ...store, write }, NEVER);
  const dataKey = randomBytes(32);
  const request = { clusterId: 'ours', dataKeys: [dataKey], given: parseRecoveryKey(RECOVERY_KEY) };
  await (await repository.keyFor(request)).initialise?.();
  const recorded: Snapshot[] = [];
  const record = async (one: Call): Promise<void> => void (one.type === 'snapshot' && recorded.push(one.snapshot));

  function run(kind: RunJob['kind'], fields: Partial<RunJob> = {}, call = record) {
    const { clusterId = 'ours' } = fields;
    const view = { clusterId, goodAt, records, at: Date.now(), dataKeys: [dataKey.toString('base64url')] };
    const client = { get: async () => ({ ...view, settings: [], tasks, removed: [] }) } as unknown as ApiClient;
    const job = { kind, clusterId, recoveryKey: RECOVERY_KEY, settings: keeping(9), mayDelete: true };
    const full = { ...job, newestAt: recorded.at(-1)?.at, ...fields } as RunJob;
    return runSteps({ job: full, client, repository, agent: { call, advance: () => {} } });
  }
  for (let i = 0; i < 3; i++) await run('backup');
  return { store, limit, goodAt, records, tasks, manifests, recorded, run };
}

it('notices that the snapshots were deleted, in a check and in a backup', async () => {
  const { store, recorded, run } = await target();
  expect((await run('verify')).check?.problems).toEqual([]);
  for (const name of store.objects.keys()) if (name.startsWith('manifests/')) store.objects.delete(name);
  const { check } = await run('verify');
  expect([check?.problems, check?.isNewestIntact]).toEqual([[expect.stringContaining('is missing')], undefined]);
  expect((await run('backup', { isDamaged: true })).check?.problems).toEqual([]);
  expect(recorded.map(({ hasLostHistory }) => hasLostHistory)).toEqual([undefined, undefined, undefined, true]);
});

it('tells damage to an old snapshot from damage to the newest, and removes it by name', async () => {
  const { store, manifests, run } = await target();
  const [, old = ''] = manifests();
  store.objects.set(old, randomBytes(9));
  expect((await run('verify')).check).toMatchObject({ problems: [expect.any(String)], isNewestIntact: true });
  expect(await run('prune', { remove: [old], isDamaged: true })).toMatchObject({ check: { problems: [] } });
  await expect(run('prune', { remove: manifests() })).rejects.toThrow('is the newest');
  expect(manifests()).toHaveLength(2);
});

it("fails a check that meets a later release's snapshot, instead of calling the target damaged", async () => {
  const { store, manifests, run } = await target();
  const [, name = ''] = manifests();
  store.objects.set(name, Buffer.from(encode({ ...decode<object>(store.objects.get(name) as Buffer), version: 99 })));
  await expect(run('verify')).rejects.toMatchObject({ code: 'wrong_version' });
});

it('records the new snapshot before it removes an expired one', async () => {
  const { manifests, run } = await target();
  const expired = manifests();
  const left: string[][] = [];
  const call = async ({ type }: Call): Promise<void> => void (type === 'snapshot' && left.push(manifests()));
  await run('backup', { settings: keeping(1) }, call);
  expect(left).toEqual([[...expired, ...manifests()]]);
  expect(manifests()).toHaveLength(1);
});

it('keeps the snapshot from before a mass rewrite until the hold ends', async () => {
  const { goodAt, manifests, recorded, run } = await target();
  const good = manifests()[1];
  goodAt.push(recorded[1]?.at ?? 0);
  await run('backup', { settings: keeping(1) });
  expect(manifests()).toEqual([good, expect.any(String)]);
  goodAt.pop();
  await run('prune', { settings: keeping(1) });
  expect(manifests()).not.toContain(good);
});

it('recovers from a full target once fewer snapshots are to be kept', async () => {
  const { limit, recorded, run } = await target();
  limit.snapshots = 3;
  await expect(run('backup')).rejects.toMatchObject({ code: 'disk_full', hint: expect.stringContaining('update') });
  await run('backup', { settings: keeping(2) });
  expect(recorded).toHaveLength(4);
});

it("writes no empty snapshot over another cluster's, and does not prune those", async () => {
  const { records, manifests, run } = await target();
  for (const { prefix } of [formerTargets, webhooks, ownGrants]) records.push({ key: `${prefix}/new`, value: '{}' });
  const fields = { clusterId: 'next', newestAt: undefined, settings: keeping(1) };
  await expect(run('backup', fields)).rejects.toThrow('this cluster is empty');
  await run('prune', fields);
  expect(manifests()).toHaveLength(3);
});

it("writes no snapshot without tasks over another cluster's tasks, whatever was set up first", async () => {
  const { records, tasks, run } = await target();
  const next = { clusterId: 'next', newestAt: undefined };
  const task = { id: 'id', name: 'web', document: { name: 'web', cmd: ['true'] }, desired: 'running' };
  tasks.push({ ...task, unprotectedPaths: [], data: [] });
  await run('backup');
  const saved = tasks.splice(0);
  records.push({ key: 'secret/token', value: '{}' });
  await expect(run('backup', next)).rejects.toThrow('this cluster is empty');
  tasks.push(...saved);
  await run('backup', next);
});

it('saves a restored cluster that never had tasks', async () => {
  const { records, manifests, run } = await target();
  records.push({ key: 'secret/token', value: '{}' });
  await run('backup', { clusterId: 'next', newestAt: undefined });
  expect(manifests()).toHaveLength(4);
});
