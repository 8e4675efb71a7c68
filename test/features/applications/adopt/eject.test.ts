import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, describe, expect, it } from 'vitest';
import { adoptions, withoutUnadoptedPorts } from '#core/state/adoptions.ts';
import { beginReplacement, endReplacement, stopForReplacement } from '#core/state/replacements.ts';
import { dataVersion, ejectStack, undoEjection } from '#features/applications/adopt/core/ejection.ts';
import { arrange, placeOfPath } from '#features/applications/adopt/eject/destinations.ts';
import { moveFiles } from '#features/applications/adopt/eject/switch-files.ts';
import { readMove } from '#features/applications/adopt/moves/journal.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { dataSetOf } from '#model/backups.ts';
import { metaOf } from '#services/api/context.ts';
import { assign, commit, taken } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { load } from '#test/features/applications/compose/project.ts';
import { runCompose } from '#features/applications/adopt/eject/docker-project.ts';

const FILE = `services:
  db: {image: pg, ports: ["5432:5432"], volumes: [/data]}
  web: {image: web}`;
const attempt = 'a'.repeat(32);

async function stoppedForEject() {
  const { call, ctx, run, state, task } = await recordsApi(11);
  const up = (file = FILE) =>
    call('PUT', '/stacks/shop', { tasks: translateProject(load(file)).tasks.map(({ document }) => document) });
  await up();
  const meta = metaOf(ctx);
  const [db, web] = [task('shop-db'), task('shop-web')];
  const g = (db.slots[0]?.generation.g ?? 0) + 1;
  run(assign(db.id, 0, g, 'n1'));
  run({ type: 'task.desire', ...meta, taskId: web.id, desired: 'stopped', restart: false });
  const tasks = [db.id, web.id];
  run(beginReplacement.create(meta, { id: attempt, what: 'eject', tasks, keepStopped: [] }));
  run(stopForReplacement.create(meta, { id: attempt, tasks }));
  const basis = dataVersion(state, 'shop');
  return {
    up,
    backUp: () => expect(run(commit(db.id, 0, taken('late', g, 1), 'shop-db')).ok).toBe(true),
    eject: () => run({ ...ejectStack.create(meta, { stack: 'shop', attempt, basis }), commits: [attempt] }).ok,
    end: () => run(endReplacement.create(meta, { id: attempt })),
    undo: (id = attempt) => run(undoEjection.create(meta, { stack: 'shop', attempt: id })),
    observe: () => [
      adoptions.get(state, 'shop')?.phase,
      task('shop-db').desired,
      task('shop-web').desired,
      withoutUnadoptedPorts(state, task('shop-db').spec).ports.length,
    ],
  };
}

describe('the records of an eject', () => {
  const AS_BEFORE = [undefined, 'running', 'stopped', 1];

  it('keep the stack stopped and its ports closed, until that attempt is undone', async () => {
    const { eject, end, observe, undo, up } = await stoppedForEject();
    expect(eject()).toBe(true);
    end();
    undo('b'.repeat(32));
    expect(observe()).toEqual(['ejected', 'stopped', 'stopped', 0]);
    expect((await up()).error.message).toContain('was ejected');
    undo();
    expect(observe()).toEqual(AS_BEFORE);
  });

  it.each(['end', 'backUp', 'up'] as const)('refuse a commit after %s', async (event) => {
    const stack = await stoppedForEject();
    await stack[event]();
    expect(stack.eject()).toBe(false);
    stack.end();
    expect(stack.observe().slice(0, 2)).toEqual(AS_BEFORE.slice(0, 2));
  });
});

describe('the switch of files', () => {
  const root = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'eject-')));
  afterAll(() => fs.rmSync(root, { recursive: true }));
  type Files = Readonly<Record<string, string>>;

  function write(dir: string, files: Files): void {
    for (const [name, text] of Object.entries(files)) {
      fs.mkdirSync(dirname(join(dir, name)), { recursive: true });
      fs.writeFileSync(join(dir, name), text);
    }
  }
  const read = (dir: string): Files =>
    Object.fromEntries(
      fs
        .readdirSync(dir, { recursive: true, encoding: 'utf8' })
        .filter((name) => fs.statSync(join(dir, name)).isFile())
        .map((name) => [name, fs.readFileSync(join(dir, name), 'utf8')]),
    );

  /** The bind is reached through a link. */
  async function staged(older: Files, present: Files, kept: readonly string[] = [], onlyMissing = false) {
    const dir = join(fs.mkdtempSync(join(root, 'case-')), 'data');
    write(dir, older);
    fs.symlinkSync(dir, `${dir}-link`);
    const from = {
      set: dataSetOf('t', 0),
      path: 'volume/v',
      volume: 'v',
      task: 't',
      slot: 0,
      sizeBytes: 0,
      isEmpty: false,
    };
    const place = await placeOfPath({ label: 'data', from, to: { kind: 'path', path: `${dir}-link`, onlyMissing } });
    const copies = await arrange(
      [place ?? expect.unreachable()],
      kept.map((name) => join(dir, name)),
      'now',
    );
    const { source, aside } = copies[0] ?? expect.unreachable();
    write(source, present);
    fs.chmodSync(source, 0o750);
    const twice = async (...args: [Parameters<typeof moveFiles>[1], Parameters<typeof moveFiles>[2]]) => {
      for (const _ of [1, 2]) await moveFiles(copies, ...args);
    };
    return { dir, aside, twice };
  }

  it.each([[[]], [['deploy/compose.yaml']]])('can be repeated and reversed, keeping %j', async (kept: string[]) => {
    const older = { a: 'old', 'gone/b': 'old', 'deploy/compose.yaml': 'mine', 'deploy/state': 'old' };
    const present = { a: 'new', gone: 'now a file', 'deploy/compose.yaml': 'deployed', 'deploy/state': 'new' };
    const { dir, aside, twice } = await staged(older, present, kept);
    const mode = fs.statSync(dir).mode;
    await twice('destination', 'aside');
    await twice('source', 'destination');
    expect(read(dir)).toEqual({ ...present, ...(kept.length > 0 && { 'deploy/compose.yaml': 'mine' }) });
    expect(read(aside)).toMatchObject({ a: 'old', 'gone/b': 'old', 'deploy/state': 'old' });
    expect(fs.statSync(dir).mode & 0o777).toBe(0o750);
    await twice('destination', 'source');
    await twice('aside', 'destination');
    expect([read(dir), fs.statSync(dir).mode]).toEqual([older, mode]);
  });

  it('works inside a mount point', async () => {
    const destination = fs.mkdtempSync(join(root, 'mount-'));
    const [staging, aside] = [join(destination, '.new'), join(destination, '.old')];
    const paths = { destination, staging, aside, source: join(staging, 'files'), keep: [staging, aside] };
    const copies = [{ ...paths, label: '', set: dataSetOf('t', 0), part: '', onlyMissing: false, isNew: false }];
    write(destination, { a: 'old', b: 'old', '.new/files/a': 'new' });
    await moveFiles(copies, 'destination', 'aside');
    await moveFiles(copies, 'source', 'destination');
    expect(read(destination)).toEqual({ a: 'new', '.old/a': 'old', '.old/b': 'old' });
    await moveFiles(copies, 'destination', 'source');
    await moveFiles(copies, 'aside', 'destination');
    expect(read(destination)).toEqual({ a: 'old', b: 'old', '.new/files/a': 'new' });
  });

  it('only adds what a read-only bind lacks', async () => {
    const { dir, twice } = await staged({ 'd/a': 'mine' }, { 'd/a': 'deployed', 'd/b': 'deployed' }, [], true);
    await twice('destination', 'aside');
    await twice('source', 'destination');
    expect(read(dir)).toEqual({ 'd/a': 'mine', 'd/b': 'deployed' });
  });

  it('refuses a journal in which any field is something else', async () => {
    const compose = { command: ['docker'], cwd: '/', env: {} };
    const move = { kind: 'eject', step: 'copying', layout: '', services: [], copies: [], start: true, compose };
    const parse = (value: object) => {
      write(root, { 'moves/shop.json': JSON.stringify({ version: 1, move: value }) });
      return readMove(root, 'shop');
    };
    expect(await parse(move)).toEqual(move);
    const wrong = fc.oneof(
      fc.integer(),
      fc.constant(null),
      fc.array(fc.record({ label: fc.string() }), { minLength: 1 }),
    );
    await fc.assert(
      fc.property(fc.constantFrom(...Object.keys(move)), wrong, async (key, value) => {
        await expect(parse({ ...move, [key]: value })).rejects.toMatchObject({ code: 'invalid_input' });
      }),
      { numRuns: 30 },
    );
  });
});

it('gives Compose no input to wait for', async () => {
  const compose = { command: ['sh', '-c', 'read answer || echo kept >&2; exit 1'], cwd: '/', env: {} };
  await expect(runCompose(compose, ['create'])).rejects.toThrow('docker compose create failed: kept');
});
