import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { containerToolsCore, slotHostname } from '#features/applications/container-tools/core.ts';
import { hostnameKeeper } from '#features/applications/container-tools/hostname-keeper.ts';
import { hostnameRestore } from '#features/applications/container-tools/restore.ts';
import { encodeCbor } from '#model/cbor.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, taskId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { assign, type Draft, init, START, submit } from '#test/core/state/fixtures.ts';

function cluster(version: number, fields: Partial<TaskSpec> = {}) {
  const state = createState(createCatalog([containerToolsCore]));
  const run = (draft: Draft | Command) =>
    apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command).result;
  const upgrade = (to: number) => run({ type: 'setting.set', key: 'cluster.version', value: String(to) });
  run(init);
  upgrade(version);
  run(submit('mq', { runtime: 'docker', image: 'x', replicas: 2 }));
  for (const slot of [0, 1]) expect(run(assign('mq', slot, 1, 'n1'))).toMatchObject({ ok: true });
  const spec = { ...state.tasks.get(taskId('mq'))?.spec, ...fields } as TaskSpec;
  return { state, run, upgrade, names: () => [0, 1].map((slot) => slotHostname(state, spec, slot)) };
}

it('derives a name from the task and the slot alone, which no release may change', () => {
  expect(cluster(10).names()).toEqual(['f3439366d7c2', '38906943f948']);
});

it.each<Partial<TaskSpec>>([
  { hostname: 'mine' },
  { uts: 'host' },
  { networks: [{ name: 'host', aliases: [] }] },
  { namespaces: { network: 'vpn' } },
  { binds: [{ source: '/var/run/docker.sock', target: '/var/run/docker.sock' }] },
  { runtime: 'process' },
])('leaves the name to the task or the engine with %j', (fields) => {
  expect(cluster(10, fields).names()).toEqual([undefined, undefined]);
});

it("records the name of an earlier release's container once, but not that of a superseded one", async () => {
  const { state, run, names } = cluster(14);
  const dataDir = mkdtempSync(join(tmpdir(), 'task-org-hostnames-'));
  onTestFinished(() => rmSync(dataDir, { recursive: true }));
  const container = (slot: number, g: number, hostname: string) => ({
    taskId: taskId('mq'),
    slot,
    generation: { epoch: 1, g },
    handle: hostname,
    hostname,
  });
  const unnamed = vi.fn(async () => [container(0, 1, 'current'), container(1, 0, 'superseded')]);
  const propose = vi.fn(async (command: Command) => ({ ok: true, result: run(command) }));
  propose.mockRejectedValueOnce(new Error('no master'));
  const readCurrent = vi.fn(async () => ({ ok: true }));
  const facts = new Map([['n1', { runtimes: ['docker'] }]]);
  const peer = { self: 'n1', state: () => state, facts: () => facts, replicas: () => [] };
  const startPeer = (): void => {
    const keeper = hostnameKeeper({
      dataDir,
      driver: { peer, propose, readCurrent },
      clock: { wall: () => START, mono: () => 0, at: (_: number, retry: () => void) => void setImmediate(retry) },
      log: SILENT_LOG,
      unnamed,
    } as unknown as Parameters<typeof hostnameKeeper>[0]);
    onTestFinished(keeper.stop);
    keeper.check();
    keeper.check();
  };
  startPeer();
  await expect.poll(() => existsSync(join(dataDir, 'hostnames-recorded'))).toBe(true);
  expect(names()).toEqual(['current', cluster(14).names()[1]]);
  startPeer();
  expect(readCurrent).toHaveBeenCalledTimes(2);
});

it('imports the kept names of an export, except for a task that the cluster runs already', async () => {
  const value = Buffer.from(encodeCbor({ hostname: 'old' })).toString('base64url');
  const records = ['hostname/mq.0', 'hostname/db.0'].map((key) => ({ key, value }));
  const json = vi.fn();
  const client = { json, get: async () => ({ items: [{ name: 'db' }] }) } as unknown as ApiClient;
  await hostnameRestore(client, { clusterId: 'c1', dataKeys: [], records }).importRecords?.();
  expect(json.mock.calls).toEqual([['POST', '/v1/import/records', records[0]]]);
});
