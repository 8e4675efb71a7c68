import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { expect, it, onTestFinished } from 'vitest';
import { planDatabaseLink } from '#adapters/docker/database-links.ts';
import { searchLayer } from '#adapters/docker/own-files.ts';
import { databasesAmong } from '#model/databases.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskSpec } from '#test/model/fixtures.ts';

function directoryWith(files: Record<string, string>): string {
  const root = mkdtempSync(join(tmpdir(), 'own-files-'));
  onTestFinished(() => rmSync(root, { recursive: true }));
  for (const [path, content] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), content);
  }
  return root;
}

const search = (paths: string[], content = 'x') =>
  searchLayer(directoryWith(Object.fromEntries(paths.map((path) => [path, content]))), ['/data']);

it('finds nothing to take along in caches, run-time state and mounts', async () => {
  const paths = [
    '/run/app.sock',
    '/app/app.pid',
    '/app/__pycache__/a.pyc',
    '/var/cache/nginx/a',
    '/data/a',
    '/etc/hosts',
  ];
  expect(await search(paths)).toEqual({ hasFiles: false, dataPaths: [] });
});

it.each(['/tmp/settings', '/var/log/a', '/app/a.log', '/etc/passwd', '/etc/nginx/conf.d/default.conf'])(
  'takes %s along, but does not count it as data',
  async (path) => expect(await search([path])).toEqual({ hasFiles: true, dataPaths: [] }),
);

it('counts an unknown file in /etc as data', async () => {
  expect((await search(['/etc/settings'])).dataPaths).toEqual(['/etc/settings']);
});

it('takes an empty file along, but does not count it as data', async () => {
  expect(await search(['/app/.installed'], '')).toEqual({ hasFiles: true, dataPaths: [] });
});

it('names the outermost folder of data, or a file that lies in a directory of the system', async () => {
  const paths = ['/srv/data/app.db', '/srv/data/up/1.jpg', '/licence', '/etc/app.db', '/etc/app/users.json'];
  expect((await search(paths)).dataPaths).toEqual(['/etc/app', '/etc/app.db', '/licence', '/srv/data']);
});

const HEADER = 'SQLite format 3\0...';
const link = (content: string, path: string, mounts: string[] = [], fields: Partial<TaskSpec> = {}) =>
  planDatabaseLink(taskSpec(fields), { path, subPath: 'content', volume: directoryWith({ content }) }, [
    path,
    ...mounts,
  ]);

it('gives a SQLite file, or an empty one with such a name, a directory for its journal', async () => {
  expect(await link(HEADER, '/app/state')).toEqual({
    path: '/app/state',
    target: '/.task-org/app/state/database',
    journals: expect.stringMatching(/\/content-task-org$/),
  });
  expect(await link('', '/app/db.sqlite3')).toBeDefined();
});

it('mounts other files directly, and a database whose journal is not in the container', async () => {
  expect(await link('{}', '/app/users.db')).toBeUndefined();
  expect(await link('', '/app/acme.json')).toBeUndefined();
  expect(await link(HEADER, '/app/data/a.db', ['/app'])).toBeUndefined();
  expect(await link(HEADER, '/app/a.db', ['/app/a.db-wal'])).toBeUndefined();
  expect(await link(HEADER, '/app/a.db', [], { readOnly: true })).toBeUndefined();
});

it('counts that directory as a part of the database in a restore', () => {
  const entries = new Map([
    ['volume/v/content', false],
    ['volume/v/content-task-org', true],
  ]);
  expect(databasesAmong(entries)).toEqual([{ engine: 'SQLite', path: 'volume/v/content', files: [...entries.keys()] }]);
});
