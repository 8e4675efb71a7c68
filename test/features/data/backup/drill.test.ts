import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import { checkInside } from '#adapters/process/check-inside.ts';
import { openProcessSandbox } from '#adapters/process/process-sandbox.ts';
import { createSystemClock } from '#adapters/clock/system-clock.ts';
import { runDrill } from '#features/data/backup/service/drill.ts';
import type { BackupContext } from '#features/data/backup/service/context.ts';
import { createSandboxes } from '#driver/sandboxes.ts';
import { type DataPart, dataSetOf, type DataSetRecord } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { clusterId, nodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { admit, assign, commit, init, POLICY, story, submit, taken } from '#test/core/state/fixtures.ts';
import { useLongTimeouts } from '#test/fixtures/long-timeouts.ts';

// A task of n1 with a backup on n2, rehearsed on n2 with real processes; only records and chunks are made up.

const dir = mkdtempSync(join(tmpdir(), 'task-org-drill-'));
const clock = createSystemClock();
afterAll(() => {
  clock.close();
  rmSync(dir, { recursive: true, force: true });
});

async function drill(script: string, more: Partial<TaskSpec> = {}, holders = ['n1', 'n2']) {
  const command = ['/bin/sh', '-c', script];
  const volumes = [{ name: 'kept', path: '/data', readOnly: false }];
  const s = story(init, admit('n2'), submit('db', { runtime: 'process', command, backup: POLICY, volumes, ...more }));
  s.run(assign('db', 0, 4, 'n1'));
  s.run(commit('db', 0, taken(1, 4, 1, { holders: holders.map(nodeId) })));
  const said: Command[] = [];
  const self = nodeId('n2');
  const ctx = {
    peer: { self, state: () => s.state, members: () => new Map([[nodeId('n1'), { status: 'alive' }]]) },
    propose: async (order: Command) => {
      said.push(order);
      return { ok: true, result: { ok: true } };
    },
    blobs: { usage: async () => ({ availableBytes: 1e9 }), get: async () => 0 },
    trees: {
      parts: async () => ['work', 'volume/kept'],
      restore: async (_root: string, parts: readonly DataPart[]) => {
        for (const { name, path } of parts) if (name === 'volume/kept') writeFileSync(join(path, 'word'), 'saved');
      },
    },
    clock,
    log: SILENT_LOG,
  } as unknown as BackupContext;
  const own = { clusterId: clusterId('test'), nodeId: nodeId(dir), log: SILENT_LOG };
  const boot = { registered: () => new Map(), register: async () => {}, deadline: () => {}, forget: () => {} };
  const open = async (_kind: string, dataDir: string) => {
    const sandbox = await openProcessSandbox({ ...own, dataDir });
    const start = sandbox.runtime.start.bind(sandbox.runtime);
    sandbox.runtime.start = (...given) => {
      // As for any replica: an engine that is not told so fills what was empty from the image.
      expect(given[3], 'its volumes are said to be in place').toBeDefined();
      return start(...given);
    };
    return sandbox;
  };
  const sandboxes = createSandboxes({ dir: join(dir, 'sandbox'), open, boot, clock, log: SILENT_LOG });
  const tools = { sandboxes, checkHealth: checkInside, bringImage: async () => {} };
  const set = s.state.dataSets.get(dataSetOf('db', 0)) as DataSetRecord;
  const drilled = await runDrill(ctx, tools, set, new AbortController().signal);
  expect(said).toMatchObject([{ type: 'backup.drill', set: 'db.0', drilled }]);
  expect(readdirSync(join(dir, 'sandbox'))).toEqual([]);
  return drilled;
}

const ONCE = { restart: { policy: 'no', maxAttempts: 0, backoffMs: 100, backoffCapMs: 100 } } as const;
const healthCheck: NonNullable<TaskSpec['healthCheck']> = {
  check: { type: 'command', command: ['test', '-e', 'data/ready'] },
  ...{ intervalMs: 10_000, timeoutMs: 5000, retries: 3, startPeriodMs: 0 },
};

it.each<[string, string, Partial<TaskSpec>]>([
  ['its health check passes', 'grep -q saved data/word && touch data/ready; exec sleep 60', { healthCheck }],
  ['it is to end, and ends with 0', 'grep -q saved data/word', ONCE],
  [
    'the command of its label passes',
    'touch data/ready; exec sleep 60',
    { healthCheck, labels: { 'task-org.check': 'true' } },
  ],
  ['it stays up', 'grep -q saved data/word && exec sleep 60', {}],
])('passes when %s', async (_name, script, spec) => {
  const began = performance.now();
  const drilled = await drill(script, spec);
  expect(drilled).toMatchObject({ error: '', by: 'n2', sizeBytes: 10 });
  expect(Math.min(drilled.restoreMs, drilled.startMs)).toBeGreaterThan(0);
  // Its own start, which leaves out the 3 s for which a task without a check is watched.
  if (spec.healthCheck === undefined && spec.restart === undefined)
    expect(performance.now() - began - drilled.startMs).toBeGreaterThan(2500);
});

it.each<[string, string, Partial<TaskSpec>, string]>([
  ['it is to end, and ends otherwise', 'exit 3', ONCE, 'it ended with exit code 3'],
  ['it does not stay up', 'echo no licence >&2; exit 0', {}, 'it ended with exit code 0; its last output: no licence'],
  ['it ends before it is healthy', 'exit 1', { healthCheck }, 'it ended with exit code 1'],
  [
    'the command of its label fails',
    'touch data/ready; exec sleep 60',
    { healthCheck, labels: { 'task-org.check': 'cat data/word; exit 4' } },
    'the command of its label task-org.check exited with code 4: saved',
  ],
  ['its program is missing', '', { command: ['/nowhere/db'] }, 'command not found: /nowhere/db'],
])('fails when %s, and says why', async (_name, script, spec, error) => {
  useLongTimeouts();
  expect(await drill(script, spec)).toMatchObject({ error });
});

it('takes nothing from the machine that runs the task: what only that one holds would be lost', async () => {
  expect(await drill('true', ONCE, ['n1'])).toMatchObject({ error: 'no other machine in reach holds its data' });
});
