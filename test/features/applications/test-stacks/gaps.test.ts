import { describe, expect, it } from 'vitest';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { runCheckCommand } from '#features/applications/test-stacks/service/check-commands.ts';
import { gapsOfTask } from '#features/applications/test-stacks/service/task-gaps.ts';
import { TEST_STACK_LIMITS } from '#features/applications/test-stacks/model.ts';
import { checkCommandOf } from '#model/check-labels.ts';
import { wallMs } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { encodeFrame, FRAME } from '#services/remote/stream-frames.ts';
import { admit, assign, commit, init, POLICY, rootOf, START, story, submit, taken } from '#test/core/state/fixtures.ts';

const NEVER = new AbortController().signal;
const mount = (path: string, name = 'data') => ({ volumes: [{ name, path, readOnly: false }] });
const SAVED = { ...mount('/data'), backup: { ...POLICY, keep: 10 } };

/** `backups` has the number of files that the volume `data` has in each, oldest first. `now` is the number in a new one. */
async function gaps(
  spec: Partial<TaskSpec>,
  { backups = [] as number[], now = -1, containerData = [] as string[] } = {},
) {
  const s = story(init, admit('n2'), submit('db', { runtime: 'docker', image: 'db:1', onPartition: 'stop', ...spec }));
  const { g } = nextGeneration(s.state, s.task('db').slots[0] as SlotRecord);
  expect(s.run(assign('db', 0, g, 'n1')).result).toEqual({ ok: true });
  const files = new Map<string, number>();
  function backUp(count: number): string {
    const n = files.size + 1;
    s.run(commit('db', 0, taken(n, g, n, { at: wallMs(START + n * 1000) })));
    files.set(rootOf(n), count);
    return rootOf(n);
  }
  for (const count of backups) backUp(count);
  const views = { ask: async () => views, slotFields: () => ({ containerData }) };
  const peer = { self: 'n1', state: () => s.state, facts: () => new Map(), members: () => new Map() };
  const data = { looks: async () => new Map(), backUpNow: async () => (now < 0 ? rootOf(files.size) : backUp(now)) };
  const paths = {
    of: ({ root }: { root: string }) => ({ root }),
    call: async (method: string, [{ root }]: [{ root: string }]) =>
      method === 'parts' ? ['volume/data'] : { files: files.get(root), sizeBytes: files.get(root) },
  };
  const api = { driver: { peer, readCurrent: async () => {} }, views, data };
  const ctx = { api, blobs: { paths }, offsite: { targets: () => [] } };
  const found = await gapsOfTask(ctx as never, s.task('db'), NEVER);
  return found.map(({ service, path, problem, next }) => `${service} ${path} ${problem}; ${next}`);
}

const SHARE = { source: '/mnt/nas', target: '/films', shared: true, readOnly: false } as const;

it.each<[string, ...Parameters<typeof gaps>, RegExp]>([
  ['its backups are off', mount('/data'), {}, /^db \/data .*backups are off; .*backup policy db/],
  ['it has no backup yet', SAVED, {}, /^db \/data is in no backup yet; run task-org backup now db$/],
  ['a volume is younger than the backup', { ...SAVED, ...mount('/new', 'new') }, { backups: [1] }, /\/new .*no backup/],
  ['a volume was emptied', SAVED, { backups: [5, 0, 0] }, /\/data is empty in the backup, but had data at /],
  ['only the live volume has data', SAVED, { backups: [0], now: 5 }, /has got data since; run task-org backup now/],
  ['its container has data', SAVED, { backups: [1], containerData: ['/srv/data'] }, /\/srv\/data has data outside/],
  ['it writes to a share', { binds: [SHARE] }, {}, /^db \/films is on a share/],
  ['it writes to a host path', { binds: [{ source: '/srv/a', target: '/a' }] }, {}, /^db \/a is in no backup yet/],
])('a task has a gap if %s', async (_name, spec, situation, text) =>
  expect(await gaps(spec, situation)).toEqual([expect.stringMatching(text)]),
);

it.each<[string, ...Parameters<typeof gaps>]>([
  ['a volume with a backup', SAVED, { backups: [0, 5] }],
  ['a volume that never had data', SAVED, { backups: [0, 0] }],
  ['a spool that was emptied', { ...SAVED, ...mount('/app/spool') }, { backups: [5, 0] }],
  ['a cache by its path', mount('/root/.cache'), { containerData: ['/app/.next/cache'] }],
  ['a cache by its name', mount('/models', 'model-cache'), {}],
  ['a volume of sockets', mount('/var/run/postgresql'), {}],
  ['a tmpfs', { tmpfs: ['/scratch'] }, {}],
  [
    'read-only binds',
    {
      binds: [
        { ...SHARE, readOnly: true },
        { source: '/srv/a', target: '/a', readOnly: true },
      ],
    },
    {},
  ],
  ['a socket', { binds: [{ source: '/run/dbus/system_bus_socket', target: '/bus' }] }, {}],
  ['excepted paths', { ...mount('/a/b'), binds: [SHARE], labels: { 'task-org.check.ignore': '/a/, /films' } }, {}],
])('a task has no gap for %s', async (_name, spec, situation) => expect(await gaps(spec, situation)).toEqual([]));

describe("the owner's command", () => {
  const exit = (exitCode: number) => encodeFrame(FRAME.exit, JSON.stringify({ exitCode }));
  function run(frames: Uint8Array[], hangs = false) {
    async function* exec(...given: unknown[]) {
      yield* frames;
      if (hangs) await new Promise((_, reject) => (given[4] as AbortSignal).addEventListener('abort', reject));
    }
    const task = { spec: { service: 'db' } } as TaskRecord;
    return runCheckCommand(
      { remote: { exec } as never },
      task,
      { command: ['x'], timeoutMs: hangs ? 10 : 5000 },
      NEVER,
    );
  }

  it('runs in a shell unless it is a JSON array', () => {
    expect(checkCommandOf({ 'task-org.check': '[ -s /a ]' })).toEqual(['/bin/sh', '-c', '[ -s /a ]']);
    expect(checkCommandOf({ 'task-org.check': '["/app", "check"]' })).toEqual(['/app', 'check']);
    expect(checkCommandOf({ 'task-org.check': ' ' })).toBeUndefined();
  });

  it('passes with exit code 0', async () => expect(await run([exit(0)])).toBeUndefined());

  it('keeps the end of its output, apart from the reason', async () => {
    const failure = await run([
      encodeFrame(FRAME.stdout, 'x'.repeat(99_999)),
      encodeFrame(FRAME.stderr, 'end'),
      exit(2),
    ]);
    expect(failure?.reason).toBe('db: the command of its label task-org.check exited with code 2');
    expect(failure?.output).toBe(`${'x'.repeat(TEST_STACK_LIMITS.logLength - 3)}end`);
  });

  it('fails at its time limit', async () => expect((await run([], true))?.reason).toContain('did not end within'));

  it('proves nothing if its exit is not seen', () => expect(run([])).rejects.toMatchObject({ retryable: true }));
});
