import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest';
import type { SyncStatus, VolumeSession } from '#features/data/live-folders/sync/model.ts';
import type { Operation } from '#features/data/live-folders/sync/protocol.ts';
import { KEPT, ReplacedFiles } from '#features/data/live-folders/sync/replaced-files.ts';
import { Synchronizer } from '#features/data/live-folders/sync/synchronizer.ts';
import { Tree } from '#features/data/live-folders/sync/tree.ts';
import { TaskOrgError } from '#model/errors.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A synchronizer between two real directories, with the test in the agents' place.

const SQLITE = 'SQLite format 3\0';
const eventually = (check: () => void) => vi.waitFor(check, { timeout: 15_000, interval: 20 });
let dir: string;
let stops: (() => Promise<unknown>)[];

beforeEach(() => {
  dir = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'sync-')));
  stops = [];
  write(join(dir, 'project'), { 'compose.yaml': 'services: {}' });
});
afterEach(async () => {
  for (const stop of stops) await stop();
  fs.rmSync(dir, { recursive: true });
});

function write(root: string, files: Record<string, string>): void {
  fs.mkdirSync(root, { recursive: true });
  for (const [name, text] of Object.entries(files)) {
    fs.mkdirSync(dirname(join(root, name)), { recursive: true });
    fs.writeFileSync(join(root, name), text);
  }
}

function filesOf(root: string): Record<string, string> {
  const files = fs.readdirSync(root, { recursive: true, withFileTypes: true }).filter((one) => one.isFile());
  const paths = files.map(({ parentPath, name }) => join(parentPath, name));
  const nameOf = (path: string) => path.slice(root.length + 1).replace(/\.task-org-conflict-.*/, ' (conflict)');
  return Object.fromEntries(paths.map((path) => [nameOf(path), fs.readFileSync(path, 'utf8')]));
}

const keptTexts = (): string[] => Object.values(filesOf(join(dir, 'replaced')));

/** Starts with the same files on both sides. A string stands for a single file. */
async function synchronize(files: Record<string, string> | string, name = 'data') {
  const host = join(dir, 'project', name);
  const volume = join(dir, 'volume', 'content');
  for (const root of [host, volume])
    if (typeof files === 'string') write(dirname(root), { [root.slice(dirname(root).length + 1)]: files });
    else write(root, { ...(name === '' && { 'compose.yaml': 'services: {}' }), ...files });
  const folder = {
    host,
    volume,
    session: {
      id: 1,
      isRunning: true,
      isWanted: false,
      mayPromote: true,
      isReadOnly: false,
      bound: [],
      projectFile: join(dir, 'project', 'compose.yaml'),
    } as VolumeSession,
    isReachable: true,
    status: undefined as SyncStatus | undefined,
    operations: [] as { operation: Operation; bytes: number }[],
    beforeDeletion: vi.fn(async () => {}),
    promote: vi.fn(async () => await folder.stop()),
    flush: (_fill?: boolean): Promise<void> => Promise.resolve(),
    stop: (): Promise<unknown> => Promise.resolve(),
    start,
  };
  function start(): void {
    const openTree = () => new Tree({ anchor: dirname(volume), names: ['content'] }, true, () => synchronizer.wake());
    let tree = openTree();
    const config = { directory: host, stateFile: join(dir, 'base.json'), copiedAt: Date.now() + 1 };
    const synchronizer: Synchronizer = new Synchronizer(config, new ReplacedFiles(join(dir, 'replaced')), {
      connect: async () => {
        if (!folder.isReachable) throw new TaskOrgError('unreachable', 'no answer');
        return folder.session;
      },
      volume: async (operation, request) => {
        const answer = await tree.access(operation, request);
        folder.operations.push({ operation, bytes: answer instanceof Uint8Array ? answer.length : 0 });
        return answer;
      },
      release: async () => {
        const closed = tree.close();
        tree = openTree();
        await closed;
      },
      beforeDeletion: folder.beforeDeletion,
      promote: () => folder.promote(),
      onStatus: (status) => (folder.status = status),
    });
    folder.flush = (fill = false) => synchronizer.flush(fill);
    folder.stop = () => Promise.all([synchronizer.stop(), tree.close()]);
    stops.push(folder.stop);
  }
  start();
  await folder.flush();
  return folder;
}

describe('a folder', () => {
  test("the owner's file that is too large for a copy stays as a conflict file, and the application's does not", async () => {
    const { fileBytes } = KEPT;
    Object.assign(KEPT, { fileBytes: 4 });
    onTestFinished(() => void Object.assign(KEPT, { fileBytes }));
    const { host, volume, flush } = await synchronize({ changed: 'original', 'sub/deleted': 'original', log: 'first' });
    write(volume, { changed: 'second version', dump: 'many rows' });
    fs.appendFileSync(join(volume, 'log'), ' line');
    fs.rmSync(join(volume, 'sub'), { recursive: true });
    await flush();
    write(volume, { changed: 'third version' });
    fs.rmSync(join(volume, 'dump'));
    await flush();
    const shared = { changed: 'third version', log: 'first line' };
    expect(filesOf(volume)).toEqual(shared);
    expect(filesOf(host)).toEqual({
      ...shared,
      'changed (conflict)': 'original',
      'sub/deleted (conflict)': 'original',
    });
    await expect(flush(true)).rejects.toThrow('a large one was replaced');
  });

  test('changes cross by themselves in both directions, and do not echo', async () => {
    const { host, volume, flush, operations } = await synchronize({ old: 'x', gone: 'x' });
    write(host, { 'a/b/edit': 'owner' });
    write(volume, { 'c/dump': 'rows', old: 'y' });
    fs.rmSync(join(host, 'gone'));
    const expected = { 'a/b/edit': 'owner', 'c/dump': 'rows', old: 'y' };
    await eventually(() => expect([filesOf(host), filesOf(volume)]).toEqual([expected, expected]));
    fs.renameSync(join(host, 'a'), join(host, 'moved'));
    await eventually(() => expect(fs.readdirSync(volume)).toEqual(['c', 'moved', 'old']));
    write(host, { 'moved/b/later': 'z' });
    await eventually(() => expect(filesOf(volume)['moved/b/later']).toBe('z'));
    await flush();
    operations.length = 0;
    await flush();
    expect(operations.filter(({ operation }) => operation !== 'scan')).toEqual([]);
    expect(keptTexts().sort()).toEqual(['owner', 'x', 'x']);
  });

  test.skipIf(lacks('root'))('owners, modes, times, links, empty directories and any names are kept', async () => {
    const { host, volume, flush } = await synchronize({ config: 'a' });
    const odd = Buffer.from([0x2f, 0xff, 0x0a]);
    write(volume, { tool: 'x' });
    fs.writeFileSync(Buffer.concat([Buffer.from(volume), odd]), 'odd');
    fs.mkdirSync(join(volume, 'empty'), 0o710);
    fs.symlinkSync(join(dir, 'project', 'compose.yaml'), join(volume, 'link'));
    for (const name of ['tool', 'empty', 'link', 'config']) fs.lchownSync(join(volume, name), 70, 71);
    fs.chmodSync(join(volume, 'tool'), 0o6751);
    fs.utimesSync(join(volume, 'tool'), 1000, 1000);
    execFileSync('mkfifo', [join(volume, 'pipe')]);
    await flush();
    expect(fs.statSync(join(host, 'tool'))).toMatchObject({ uid: 70, gid: 71, mode: 0o100751, mtimeMs: 1_000_000 });
    expect(fs.statSync(join(host, 'empty'))).toMatchObject({ uid: 70, mode: 0o40710 });
    expect(fs.lstatSync(join(host, 'link')).uid).toBe(70);
    expect(fs.statSync(join(host, 'link')).uid).toBe(0);
    expect(fs.statSync(join(host, 'config')).uid).toBe(70);
    expect(fs.readFileSync(Buffer.concat([Buffer.from(host), odd]), 'utf8')).toBe('odd');
    expect(fs.existsSync(join(host, 'pipe'))).toBe(false);
    fs.utimesSync(join(host, 'config'), 2000, 2000);
    await flush();
    expect(fs.statSync(join(volume, 'config')).mtimeMs).toBe(2_000_000);
    expect(fs.statSync(join(volume, 'tool')).mode).toBe(0o106751);
  });

  test('a link in place of a directory, or of the folder, is not followed', async () => {
    const { host, volume, flush } = await synchronize({ 'sub/file': 'a' });
    const outside = join(dir, 'outside');
    write(outside, { file: 'private' });
    fs.rmSync(join(host, 'sub'), { recursive: true });
    fs.symlinkSync(outside, join(host, 'sub'));
    write(volume, { 'sub/file': 'b' });
    await flush();
    expect(filesOf(volume)).toEqual({ 'sub/file': 'b' });
    fs.rmSync(host, { recursive: true });
    fs.symlinkSync(outside, host);
    write(volume, { file: 'c' });
    await expect(flush(true)).rejects.toThrow('it is not a directory');
    expect(filesOf(outside)).toEqual({ file: 'private' });
  });

  test("edits made while it was stopped cross later, and a conflict keeps the owner's version beside the file", async () => {
    const folder = await synchronize({ both: 'a', mine: 'a', theirs: 'a' });
    await folder.stop();
    write(folder.host, { both: 'owner', mine: 'b' });
    write(folder.volume, { both: 'application' });
    fs.rmSync(join(folder.volume, 'theirs'));
    folder.start();
    await expect(folder.flush(true)).rejects.toThrow('changed on both sides');
    await folder.flush(true);
    expect(filesOf(folder.volume)).toEqual({ both: 'application', mine: 'b' });
    expect(filesOf(folder.host)).toEqual({ both: 'application', 'both (conflict)': 'owner', mine: 'b' });
    fs.rmSync(folder.status?.conflicts[0] ?? '');
    await eventually(() => expect(folder.status?.conflicts).toEqual([]));
  });

  test('a flush fails while the volume is out of reach, and the edit crosses afterwards', async () => {
    const folder = await synchronize({ a: '1' });
    folder.isReachable = false;
    write(folder.host, { a: '2' });
    await expect(folder.flush()).rejects.toMatchObject({ code: 'unreachable' });
    await folder.stop();
    folder.isReachable = true;
    folder.start();
    await eventually(() => expect(filesOf(folder.volume)).toEqual({ a: '2' }));
  });

  test('a file that is still open for writing is not delivered, and holds up no other', async () => {
    const { host, volume } = await synchronize({});
    const fd = fs.openSync(join(host, 'scan.pdf'), 'w');
    fs.writeSync(fd, 'first half');
    write(host, { other: 'x' });
    await eventually(() => expect(filesOf(volume)).toEqual({ other: 'x' }));
    fs.writeSync(fd, ', second half');
    fs.closeSync(fd);
    await eventually(() => expect(filesOf(volume)['scan.pdf']).toBe('first half, second half'));
  });

  test('of a log only the new lines are sent', async () => {
    const { host, volume, flush, operations } = await synchronize({ log: 'x'.repeat(1_000_000) });
    const { ino } = fs.statSync(join(host, 'log'));
    for (const line of ['one\n', 'two\n']) {
      fs.appendFileSync(join(volume, 'log'), line);
      await flush();
    }
    expect(operations.reduce((sum, { bytes }) => sum + bytes, 0)).toBe(8);
    expect(filesOf(host)).toEqual(filesOf(volume));
    expect(fs.statSync(join(host, 'log')).ino).toBe(ino);
  });

  test("a rebuilt directory withdraws the old files, but not the application's", async () => {
    const { host, volume, flush, beforeDeletion } = await synchronize({ index: '1', withdrawn: '1' });
    write(volume, { upload: 'photo' });
    await flush();
    fs.rmSync(host, { recursive: true });
    await expect(flush()).rejects.toThrow('it is missing');
    write(host, { '.gitkeep': '' });
    await flush();
    expect(filesOf(volume)).toEqual({ '.gitkeep': '', index: '1', withdrawn: '1', upload: 'photo' });
    write(host, { index: '2' });
    const expected = { '.gitkeep': '', index: '2', upload: 'photo' };
    await eventually(() => expect([filesOf(host), filesOf(volume)]).toEqual([expected, expected]));
    expect(beforeDeletion).toHaveBeenCalled();
  });

  test('an emptied folder deletes nothing until it has files again', async () => {
    const { host, volume, flush } = await synchronize({ a: '1' });
    fs.rmSync(join(host, 'a'));
    await flush(true);
    expect(filesOf(volume)).toEqual({ a: '1' });
    write(host, { b: '2' });
    await flush();
    expect(filesOf(volume)).toEqual({ b: '2' });
  });

  test('a deleted project deletes nothing, and a fresh clone gets the files', async () => {
    const { host, volume, flush } = await synchronize({ a: '1', 'sub/b': '2' }, 'var/data');
    fs.rmSync(join(dir, 'project'), { recursive: true });
    await expect(flush(true)).rejects.toThrow('compose.yaml is missing');
    write(join(dir, 'project'), { 'compose.yaml': '' });
    await flush(true);
    expect(filesOf(host)).toEqual({ a: '1', 'sub/b': '2' });
    fs.rmSync(host, { recursive: true });
    write(host, { c: '3' });
    await flush();
    expect(filesOf(volume)).toEqual({ c: '3' });
  });

  test("with a database it becomes a mount, after the owner's edits and without a copy of the database", async () => {
    const { host, volume, promote } = await synchronize({});
    write(volume, { 'db/PG_VERSION': '18', 'db/base/1': 'page' });
    write(host, { edit: 'x' });
    await eventually(() => expect(promote).toHaveBeenCalled());
    expect(filesOf(host)).toEqual({ edit: 'x' });
    expect(filesOf(volume).edit).toBe('x');
  });

  test('it stays synchronized if it cannot become a mount', async () => {
    const folder = await synchronize({});
    folder.promote = vi.fn(async () => (folder.session = { ...folder.session, mayPromote: false }));
    write(folder.volume, { 'app.db': SQLITE, note: 'x' });
    await folder.flush();
    expect(filesOf(folder.host)).toEqual({ note: 'x' });
    expect(folder.promote).toHaveBeenCalledOnce();
  });
});

describe('a single file', () => {
  test('keeps its inode in the volume, however it is saved, and is never deleted there', async () => {
    const { host, volume, flush } = await synchronize('a long text', 'settings.json');
    const { ino } = fs.statSync(volume);
    fs.writeFileSync(`${host}~`, 'short');
    fs.renameSync(`${host}~`, host);
    await eventually(() => expect(fs.readFileSync(volume, 'utf8')).toBe('short'));
    expect(fs.statSync(volume).ino).toBe(ino);
    fs.writeFileSync(volume, 'application');
    await eventually(() => expect(fs.readFileSync(host, 'utf8')).toBe('application'));
    fs.rmSync(host);
    await flush(true);
    expect(fs.readFileSync(host, 'utf8')).toBe('application');
  });

  test('a database crosses only while its service is stopped and its journal is empty', async () => {
    const folder = await synchronize(`${SQLITE}1`, 'app.db');
    const { host, volume, flush } = folder;
    fs.writeFileSync(volume, `${SQLITE}2`);
    await flush();
    write(`${volume}-task-org`, { 'database-wal': 'frames' });
    folder.session = { ...folder.session, isRunning: false };
    await flush();
    expect(fs.readFileSync(host, 'utf8')).toBe(`${SQLITE}1`);
    fs.rmSync(`${volume}-task-org`, { recursive: true });
    await flush();
    expect(fs.readFileSync(host, 'utf8')).toBe(`${SQLITE}2`);
    folder.session = { ...folder.session, isRunning: true };
    fs.writeFileSync(host, `${SQLITE}3`);
    await expect(flush()).rejects.toThrow('is a database in use');
    expect(fs.readFileSync(volume, 'utf8')).toBe(`${SQLITE}2`);
  });
});

describe("the project's folder", () => {
  test('takes no Compose file, .env or git hook from the volume', async () => {
    const { host, volume, flush } = await synchronize(
      { '.env': 'A=1', '.git/HEAD': 'a', '.git/hooks/pre-push': 'mine' },
      '',
    );
    write(volume, { '.env': 'A=2', 'compose.override.yaml': 'x', '.git/hooks/post-merge': 'x', '.git/HEAD': 'b' });
    fs.rmSync(join(volume, '.git/hooks/pre-push'));
    await flush();
    await flush();
    expect(filesOf(host)).toEqual({
      'compose.yaml': 'services: {}',
      '.env': 'A=1',
      '.env (conflict)': 'A=2',
      '.git/HEAD': 'b',
      '.git/hooks/pre-push': 'mine',
    });
    expect(filesOf(volume)['.env']).toBe('A=2');
    write(host, { '.env': 'A=3' });
    await flush();
    expect(filesOf(volume)['.env']).toBe('A=3');
  });

  test("never mixes the owner's database with the application's journal", async () => {
    const folder = await synchronize({ 'app.db': `${SQLITE}1` }, '');
    write(folder.volume, { 'app.db-wal': 'frames' });
    write(folder.host, { 'app.db': `${SQLITE}2` });
    folder.session = { ...folder.session, isRunning: false };
    await folder.flush();
    expect(filesOf(folder.volume)).toMatchObject({ 'app.db': `${SQLITE}1`, 'app.db-wal': 'frames' });
    expect(filesOf(folder.host)).toMatchObject({
      'app.db': `${SQLITE}1`,
      'app.db-wal': 'frames',
      'app.db (conflict)': `${SQLITE}2`,
    });
    expect(folder.promote).not.toHaveBeenCalled();
  });
});
