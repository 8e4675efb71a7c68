import { existsSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Command } from 'commander';
import { afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { formatRecoveryKey, newRecoveryKey } from '#features/data/export/recovery-key.ts';
import { addCommand } from '#features/data/offsite/cli/add.ts';
import { keyCommand, updateCommand } from '#features/data/offsite/cli/manage.ts';
import { nowCommand } from '#features/data/offsite/cli/runs.ts';
import { restoreInstructions } from '#features/data/offsite/cli/recovery-key.ts';
import { TaskOrgError } from '#model/errors.ts';
import { shellWords } from '#model/shell-words.ts';
import { Poll } from '#terminal/poll.ts';

type Peer = (request: string, body: Record<string, unknown>) => unknown;

let dir: string;
let keyFile: string;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), 'offsite-cli-'));
  keyFile = join(dir, 'key');
});
afterEach(() => rmSync(dir, { recursive: true }));

/** Runs `task-org offsite ...` against a made-up peer. */
async function offsite(args: string[], peer: Peer = (request) => expect.unreachable(request)) {
  vi.spyOn(ApiClient.prototype, 'json').mockImplementation(async (method, path, body) =>
    peer(`${method} ${path}`, body as Record<string, unknown>),
  );
  vi.spyOn(Poll.prototype, 'pause').mockResolvedValue();
  const spies = [process.stdout, process.stderr].map((to) => vi.spyOn(to, 'write').mockReturnValue(true));
  const program = new Command().option('--host <host>', '', 'unix:/nonexistent/api.sock').exitOverride();
  for (const add of [addCommand, keyCommand, updateCommand, nowCommand]) add(program);
  try {
    await program.parseAsync(args, { from: 'user' });
    const [stdout, stderr] = spies.map((spy) => spy.mock.calls.map(([text]) => text).join(''));
    return { code: process.exitCode ?? 0, stdout, stderr };
  } finally {
    process.exitCode = undefined;
    vi.restoreAllMocks();
  }
}

const fails = (code: number, text: string) => ({ code, stderr: expect.stringContaining(text) });
const savedKey = (): string => readFileSync(keyFile, 'utf8').trim();
const unreachable = (): never => {
  throw new TaskOrgError('unreachable', 'no answer');
};

describe('offsite add', () => {
  const add = (peer?: Peer) => offsite(['add', 'disk', '/mnt/usb', '--key-file', keyFile], peer);
  const EMPTY = { isNew: true, snapshots: 0, url: '/mnt/usb' };

  it('refuses without a place for the key, or with one inside the target', async () => {
    expect(await offsite(['add', 'disk', '/mnt/usb'])).toMatchObject(fails(2, '--key-file is required'));
    expect(await offsite(['add', 'disk', dir, '--key-file', keyFile])).toMatchObject(fails(2, 'inside the target'));
  });

  it('saves the key before the cluster gets it, and uses it again after a failure', async () => {
    const sent: unknown[][] = [];
    const peer =
      (answer: () => unknown): Peer =>
      (_request, { dryRun, recoveryKey }) => {
        if (dryRun) return EMPTY;
        sent.push([recoveryKey, savedKey()]);
        return answer();
      };
    expect(await add(peer(unreachable))).toMatchObject(fails(1, 'Keep the recovery key'));
    const key = savedKey();
    expect(statSync(keyFile).mode & 0o777).toBe(0o600);
    const { code, stdout, stderr } = await add(peer(() => EMPTY));
    expect(code).toBe(0);
    expect(sent.flat()).toEqual([key, key, key, key]);
    expect(`${stdout}${stderr}`).not.toContain(key);
  });

  it('makes no key for a target that fails its test, or that has one', async () => {
    expect((await add(unreachable)).code).toBe(1);
    expect(await add(() => ({ ...EMPTY, isNew: false }))).toMatchObject(fails(2, 'has a recovery key already'));
    expect(existsSync(keyFile)).toBe(false);
  });

  it('sends no key that it could not save, and overwrites no other file', async () => {
    writeFileSync(keyFile, 'my notes');
    expect(await add()).toMatchObject(fails(2, keyFile));
    expect(savedKey()).toBe('my notes');
    keyFile = join(dir, 'missing/key');
    expect(await add((_request, { dryRun }) => (dryRun ? EMPTY : unreachable()))).toMatchObject(
      fails(2, 'cannot be written'),
    );
  });

  it('prints a restore command that a shell reads back, without the access key', () => {
    const location = { kind: 's3', bucket: 'b', path: "it's $HOME", endpoint: 'https://s3.test' } as const;
    const text = restoreInstructions(location, { accessKeyId: 'AKID', keyFile: 'my key' });
    expect(shellWords(/task-org cluster restore (.*)/.exec(text)?.[1] ?? '')).toEqual({
      ok: true,
      words: ['--from', "s3://b/it's $HOME", '--endpoint', 'https://s3.test', '--key-file', 'my key'],
    });
    expect(text).not.toContain('AKID');
  });
});

it("offsite key does not replace another target's key", async () => {
  const [own, other] = [newRecoveryKey(), newRecoveryKey()].map(formatRecoveryKey);
  const write = (recoveryKey: unknown) =>
    offsite(['key', 'disk', '--key-file', keyFile], () => ({
      location: { kind: 'directory', path: '/a' },
      recoveryKey,
    }));
  expect([(await write(own)).code, (await write(own)).code, (await write(other)).code]).toEqual([0, 0, 1]);
  expect(savedKey()).toBe(own);
});

it.each([
  ['--schedule 6h', { schedule: '6h' }],
  ['--bwlimit 2m/s --keep daily=7', { bwlimit: '2m', keep: { daily: 7 } }],
  ['--no-images --append-only --node a', { images: false, appendOnly: true, node: 'a' }],
  ['--images --no-append-only --no-node', { images: true, appendOnly: false, node: null }],
])('offsite update %s changes nothing else', async (flags, expected) => {
  const peer = vi.fn<Peer>(unreachable);
  await offsite(['update', 'disk', ...flags.split(' ')], peer);
  // A dry run comes first if snapshots may expire.
  const changes = peer.mock.calls.filter(([, body]) => !(body as { dryRun?: boolean }).dryRun);
  expect(changes).toEqual([['PATCH /v1/offsite/disk', expected]]);
});

describe('a run', () => {
  const snapshot = { at: 0, tasks: 1, sizeBytes: 1, sentBytes: 1, gaps: [], problems: [] };
  /** Queues run 7, and then shows these states of the only target. */
  const peerWith =
    (...states: (object | undefined)[]): Peer =>
    (request) => {
      if (request === 'GET /v1/offsite') return { items: [{ name: 'disk' }] };
      if (request.startsWith('POST')) return { id: 7 };
      return { runs: [], results: [], snapshot, ...(states.shift() ?? unreachable()) };
    };
  const on = (node: string) => ({ runs: [{ id: 7, node, progress: { step: 'db.0', bytes: 1 } }] });

  it('is followed behind another, over a restart of the peer and to another machine', async () => {
    const earlier = { runs: [{ id: 6, kind: 'verify' }, { id: 7 }], results: [{ id: 5, error: { message: 'old' } }] };
    expect(
      await offsite(['now'], peerWith({}, earlier, on('a'), undefined, on('b'), { results: [{ id: 7 }] })),
    ).toEqual({
      code: 0,
      stdout: 'disk: snapshot 1970-01-01T00:00:00.000Z, 1 task, 1B of data; 1B sent\n',
      stderr: 'Waiting for an earlier verify run\na: db.0\nb: db.0\n',
    });
  });

  it('says why the target is being retried', async () => {
    const runs = [{ id: 7, node: 'a', progress: { step: 'db.0', bytes: 1, retrying: 'no answer' } }];
    expect((await offsite(['now'], peerWith({ runs }, { results: [{ id: 7 }] }))).stderr).toBe(
      'a: retrying: no answer\n',
    );
  });

  it.each([
    ['now', { results: [{ id: 7, error: { code: 'invalid_input', message: 'the target is full' } }] }, 'is full'],
    ['now', { results: [{ id: 7 }], snapshot: { ...snapshot, problems: ['db is old'] } }, 'db is old'],
  ])('of %s exits with 1 for %j', async (verb, state, text) => {
    expect(await offsite([verb], peerWith(state))).toMatchObject(fails(1, text));
  });

  it('is not awaited with --detach, and needs a name among several targets', async () => {
    expect(await offsite(['now', '-d', '--format', 'json'], peerWith())).toMatchObject({ stdout: '{"id":7}\n' });
    expect(await offsite(['now'], () => ({ items: [{ name: 'a' }, { name: 'b' }] }))).toMatchObject(fails(2, 'a, b'));
  });
});
