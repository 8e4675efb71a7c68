import { Command } from 'commander';
import { afterEach, expect, test, vi } from 'vitest';
import { whatIfCommand } from '#cli/commands/node/what-if.ts';
import { psCommand } from '#cli/commands/task/ps.ts';
import { ApiClient } from '#client/api-client.ts';
import { whatIf } from '#core/master/what-if.ts';
import { lsCommand } from '#features/data/backup/cli/volume/ls.ts';
import { VOLUME_LIST_HOOK } from '#features/data/replication/cli.ts';
import { allSlotData, viewVolume, viewWhatIf } from '#services/api/views-data.ts';
import { copyStatus, N1, N2, N3, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

afterEach(() => void vi.restoreAllMocks());

/** Runs a listing against made-up records. Returns its first row by column title, and its warnings. */
async function list(args: string[], options?: Parameters<typeof replicatedCluster>[0], replica?: object) {
  const { driver, facts, task, view, views, taskView } = replicatedCluster(options);
  const { id: taskId, slots } = task('db');
  const running = { taskId, slot: 0, generation: slots[0]?.generation, state: 'running', error: '', ports: [] };
  if (replica) facts.set(N1, { ...facts.get(N1), copies: [{ ...running, health: 'none', ...replica }] } as never);
  const { peer } = driver;
  const answers: Record<string, unknown> = {
    '/v1/tasks?all=false': { items: [taskView()] },
    '/v1/volumes': { items: allSlotData(peer).map((slot) => viewVolume(peer, new Map(), views, slot)) },
    '/v1/named-volumes': { items: [{ name: 'd', ref: 'db.0', set: 'db.0', path: '', mounts: [], dangling: false }] },
    '/v1/nodes/n1/what-if': viewWhatIf(peer, new Map(), 'n1', whatIf(view, N1)),
  };
  vi.spyOn(ApiClient.prototype, 'get').mockImplementation(async (path) => answers[path]);
  const [stdout, stderr] = [process.stdout, process.stderr].map((to) => vi.spyOn(to, 'write').mockReturnValue(true));
  const program = new Command().option('--host <host>', '', 'unix:/nonexistent/api.sock');
  for (const add of [psCommand, whatIfCommand]) add(program);
  lsCommand(program, VOLUME_LIST_HOOK);
  await program.parseAsync(args, { from: 'user' });
  const [out = '', warnings] = [stdout, stderr].map((spy) => spy?.mock.calls.map(([text]) => text).join(''));
  vi.restoreAllMocks();
  const [header = '', line = ''] = out.split('\n');
  const titles = [...header.matchAll(/\S+( \S+)*/g)];
  const cells = titles.map((title, i) => [title[0], line.slice(title.index, titles[i + 1]?.index).trim()]);
  return { row: Object.fromEntries(cells), warnings };
}

test.each(['ps', 'ls'])('%s shows the age of the backup only while writes since then are at risk', async (verb) => {
  expect((await list([verb])).row).toMatchObject({ REPLICATION: 'in sync 2/2', 'RECOVERY POINT': 'now' });
  expect((await list([verb], { inSync: [N1], status: { copies: [copyStatus(N2)] } })).row).toMatchObject({
    REPLICATION: 'catching up 1/2 (n2 40%)',
    'RECOVERY POINT': expect.stringMatching(/\d/),
  });
});

test.each([
  [{}, 'running'],
  [{ cause: { kind: 'frozen' } }, 'frozen'],
  [{ error: 'frozen: as an earlier release reports it' }, 'frozen'],
])('ps in a pipe calls the replica %j %s', async (replica, state) => {
  expect((await list(['ps'], {}, replica)).row.STATE).toBe(state);
});

test('ps says why a volume is degraded', async () => {
  expect((await list(['ps'], { dead: [N2, N3] })).warnings).toContain(
    'warning: volume db.0: degraded: n2 is not alive; no spare machine can hold a copy',
  );
});

test('what-if says what would be lost', async () => {
  expect((await list(['what-if', 'n1'])).row).toMatchObject({ 'WOULD RUN ON': 'n2', 'WOULD LOSE': 'unflushed writes' });
  expect((await list(['what-if', 'n1'], { dead: [N2] })).row).toMatchObject({
    'WOULD RUN ON': 'nowhere',
    'WOULD LOSE': 'writes since the backup',
  });
});
