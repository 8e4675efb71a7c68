import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Command } from 'commander';
import { expect, it, onTestFinished, vi } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { verifyAlias, verifyCommand } from '#features/data/verify/cli.ts';
import { TaskOrgError } from '#model/errors.ts';
import { Poll } from '#terminal/poll.ts';

const LIVE = { node: 'n1', compared: 2, changed: 0, missing: 0, different: 0, unreadable: 0, examples: [] };
const trial = (set: string, more: object = {}) => ({
  set,
  node: 'n2',
  sizeBytes: 1,
  ms: 1,
  ok: true,
  error: '',
  live: { ...LIVE, leftOut: 0, leftOutExamples: [] },
  ...more,
});
const volume = (task: string, name: string) => ({ id: `${task}.0`, task, backups: 1, volumes: [{ name }] });
const copies = (differingPieces: number) => ({
  items: [{ set: 'shop-db.0', comparedBytes: 1, repairedPieces: 0, differingPieces }],
});
const target = (check: object) => ({ runs: [], snapshot: {}, results: [{ id: 7, check }] });

const COPIES = 'POST /v1/tasks/shop-db/replication/verify';
const BACKUP = 'POST /v1/volumes/shop-db.0/verify';
const ANSWERS: Record<string, unknown> = {
  'GET /v1/volumes': { items: [{ ...volume('shop-db', 'shop_db'), replication: {} }, volume('notes', 'text')] },
  'GET /v1/volumes?task=nothing': new TaskOrgError('not_found', 'no task nothing'),
  'GET /v1/tasks?all=true': {
    items: [
      { name: 'shop-db', stack: 'shop' },
      { name: 'shop-worker', stack: 'shop', group: 'shop-db' },
      { name: 'notes' },
    ],
  },
  [COPIES]: copies(0),
  [BACKUP]: trial('shop-db.0'),
  'POST /v1/volumes/notes.0/verify': trial('notes.0'),
  'GET /v1/offsite': { items: [{ name: 'nas' }] },
  'POST /v1/offsite/nas/verify': { id: 7 },
  'GET /v1/offsite/nas': target({ readBytes: 1, problems: [] }),
};

/** Runs the command against a made-up peer. `rows` has the first three cells of each row of the table. */
async function run(line: string, answers: Record<string, unknown> = {}) {
  vi.spyOn(ApiClient.prototype, 'json').mockImplementation(async (method, path) => {
    const answer = { ...ANSWERS, ...answers }[`${method} ${path}`] ?? expect.unreachable(path);
    if (answer instanceof Error) throw answer;
    return answer;
  });
  vi.spyOn(Poll.prototype, 'pause').mockResolvedValue();
  const spies = [process.stdout, process.stderr].map((to) => vi.spyOn(to, 'write').mockReturnValue(true));
  const program = new Command().option('--host <host>', '', 'unix:/nonexistent/api.sock').exitOverride();
  verifyCommand(program);
  verifyAlias(program.command('backup'), 'backup');
  verifyAlias(program.command('volume'), 'copies');
  verifyAlias(program.command('offsite'), 'snapshots');
  try {
    await program.parseAsync(line.split(' '), { from: 'user' });
    const [stdout = '', stderr] = spies.map((spy) => spy.mock.calls.map(([text]) => text).join(''));
    const lines = stdout.trim().split('\n').slice(1);
    return { code: process.exitCode ?? 0, rows: lines.map((row) => row.split(/ +/, 3).join(' ')), stdout, stderr };
  } finally {
    process.exitCode = undefined;
    vi.restoreAllMocks();
  }
}

const SHOP = ['shop-db.0 copies ok', 'shop-db.0 backup ok'];

it.each([
  ['verify', [...SHOP, 'notes.0 backup ok']],
  ['verify shop', SHOP],
  ['verify shop_db', SHOP],
  ['verify shop-worker', SHOP],
  ['verify db', SHOP],
  ['verify notes', ['notes.0 backup ok']],
  ['verify --offsite', ['nas snapshots ok']],
  ['volume verify shop-db', ['shop-db.0 copies ok']],
  ['backup verify shop-db', ['shop-db.0 backup ok']],
  ['offsite verify nas --all', ['nas snapshots ok']],
])('%s runs the checks that apply', async (line, rows) => expect(await run(line)).toMatchObject({ code: 0, rows }));

it('never says ok without a comparison', async () => {
  const stopped = trial('shop-db.0', { live: undefined, ms: 0, notCompared: 'n2 is unreachable' });
  const ran = await run('verify shop', { [BACKUP]: stopped });
  expect(ran).toMatchObject({ code: 3, rows: ['shop-db.0 copies ok', 'shop-db.0 backup unproven'] });
  expect(ran.stdout).toContain('read on n2; restore only, because n2 is unreachable');
});

it('goes on after a check that could not run, and lets damage decide the exit code', async () => {
  const live = { ...trial('').live, different: 1, examples: ['/data/a'] };
  const answers = {
    [COPIES]: new TaskOrgError('refused', 'it is stopped'),
    [BACKUP]: trial('shop-db.0', { ok: false, live }),
  };
  expect(await run('verify', answers)).toMatchObject({
    code: 1,
    rows: ['shop-db copies unproven', 'shop-db.0 backup FAILED', 'notes.0 backup ok'],
    stderr: expect.stringContaining('shop-db.0: differs: /data/a'),
  });
  expect(await run('volume verify shop-db', { [COPIES]: copies(1) })).toMatchObject({ code: 1 });
});

it.each([
  [{}, 'offsite now nas'],
  [{ isNewestIntact: true }, 'offsite forget nas'],
])('names the next step for a damaged target: %j', async (more, next) => {
  const answers = { 'GET /v1/offsite/nas': target({ readBytes: 1, problems: ['a pack'], ...more }) };
  expect(await run('verify --offsite nas', answers)).toMatchObject({ code: 1, stderr: expect.stringContaining(next) });
  const { stdout } = await run('offsite verify --format json', answers);
  expect(JSON.parse(stdout)).toMatchObject({ result: 'failed', readBytes: 1, problems: ['a pack'] });
});

it.each([
  ['verify shop --offsite', 2],
  ['verify --all', 2],
  ['verify --key-file key', 2],
  ['verify nothing', 1],
  ['volume verify notes', 1],
])('refuses %s', async (line, code) => expect(await run(line)).toMatchObject({ code, stdout: '' }));

it('does not call an empty directory sound', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'verify-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  expect(await run(`verify --from ${dir}`)).toMatchObject({ code: 1, stderr: expect.stringContaining('no backups') });
});
