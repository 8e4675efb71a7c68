import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, it } from 'vitest';
import { groupChanges } from '#features/applications/adopt/docker/container-files.ts';
import { absentDisks } from '#features/applications/adopt/eject/disks.ts';
import { flushSetting } from '#features/applications/adopt/plan/flushing.ts';
import { findOtherUsers } from '#features/applications/adopt/plan/other-users.ts';
import { describeCrash } from '#features/applications/adopt/plan/risks.ts';
import { localOptions } from '#features/applications/compose/cli/local-options.ts';
import { loadProject } from '#features/applications/compose/loader/load-project.ts';
import { holdsDatabase, holdsSqliteWithoutWal } from '#features/data/live-folders/client.ts';

const root = mkdtempSync(join(tmpdir(), 'task-org-risks-'));
afterAll(() => rmSync(root, { recursive: true }));
function folder(name: string, files: Record<string, string>): string {
  mkdirSync(join(root, name), { recursive: true });
  for (const [file, text] of Object.entries(files)) writeFileSync(join(root, name, file), text);
  return join(root, name);
}

describe("a container's own files", () => {
  /** As `docker diff` prints them. */
  const group = (diff: string) =>
    groupChanges(
      diff.split(', ').map((line) => ({ Kind: 'CAD'.indexOf(line.charAt(0)), Path: line.slice(2) })),
      ['/data'],
    ).map(({ kind, path, files }) => `${kind} ${path} ${files.length}`);

  it.each([
    [
      'A /var, A /var/lib, A /var/lib/g, A /var/lib/g/a, A /var/lib/g/a/1, A /var/lib/g/b, A /var/lib/g/b/2',
      ['new /var/lib/g 2'],
    ],
    ['C /app, C /app/app.db, A /app/up, A /app/up/1', ['mixed /app 2']],
    ['A /licence, C /etc, C /etc/passwd', ['file /licence 1', 'file /etc/passwd 1']],
    ['A /data, C /tmp, A /tmp/a, C /srv, D /srv/a, A /a.pid, C /sbin, A /sbin/docker-init', []],
  ])('%s', (diff, expected) => expect(group(diff)).toEqual(expected));
});

it.each([
  [{ Image: 'docker.io/library/redis:7@sha256:ab' }, 'CONFIG SET appendonly yes'],
  [{ Image: 'mine', Cmd: ['/usr/bin/valkey-server', '--appendonly', 'yes'] }, '--appendfsync always'],
  [{ Image: 'eclipse-mosquitto' }, 'autosave_on_changes'],
  [{ Image: 'redis', Cmd: ['sh', '-c', 'redis-server --appendfsync always --appendonly yes'] }, undefined],
  [{ Image: 'oliver/redis_exporter' }, undefined],
  [{ Image: 'mongo:8' }, 'journal=true'],
  [{ Image: 'mongodb/mongodb-community-server' }, 'journal=true'],
  [{ Image: 'mongo', Cmd: ['--replSet', 'rs0'] }, undefined],
  [{ Image: 'mongo-express' }, undefined],
  [{ Image: 'postgres' }, undefined],
])('names the setting that makes %j flush', (Config, setting) => {
  expect(flushSetting({ Config } as never)).toEqual(setting && expect.stringContaining(setting));
});

it.each([
  [{ Running: true, Restarting: true }, 'keeps crashing'],
  [{ Running: true, StartedAt: new Date(99_000).toISOString() }, 'keeps crashing'],
  [{ Running: true, StartedAt: new Date(0).toISOString() }, undefined],
  [{ Running: true, Health: { Status: 'unhealthy' } }, 'unhealthy'],
  [{ ExitCode: 3 }, 'exit code 3'],
  [{ ExitCode: 143 }, undefined],
])('tells whether a container with the state %j fails already', (State, text) => {
  expect(describeCrash({ State, RestartCount: 4 } as never, 100_000)).toEqual(text && expect.stringContaining(text));
});

it('finds a database by its name or its first bytes', () => {
  folder('deep/pg', { PG_VERSION: '15' });
  const folders = [folder('a', { state: 'SQLite format 3\0..' }), join(root, 'deep'), folder('b', { 'a.pdf': '%PDF' })];
  expect([...folders, join(root, 'missing')].map(holdsDatabase)).toEqual([true, true, false, false]);
});

it('tells the journal mode of SQLite by its header', () => {
  const folders = ['\x01', '\x02'].map((mode, i) => folder(`mode${i}`, { 'a.db': `SQLite format 3\0\x10\0${mode}` }));
  expect(folders.map(holdsSqliteWithoutWal)).toEqual([true, false]);
});

it('finds the disks that the next boot would mount over a path', () => {
  const lines = ['/ ext4 defaults', '/m/a ext4 defaults', '/m/b/in/ xfs nofail', '/m/c ext4 noauto', 'none swap sw'];
  const fstab = join(folder('etc', { fstab: lines.map((line) => `UUID=1 ${line}\n`).join('') }), 'fstab');
  const absent = (path: string, ...points: string[]) =>
    absentDisks(path, fstab, points.map((point) => ({ point })) as never);
  expect([absent('/m/a/data'), absent('/m/a/data', '/m/a'), absent('/m/b'), absent('/m/c')]).toEqual([
    ['/m/a'],
    [],
    ['/m/b/in'],
    [],
  ]);
});

it('counts stopped, removed and adopted projects as users, but no old copy of the project', async () => {
  const file = (service: string, mount: string) => ({
    'compose.yaml': `services: {${service}: {image: a, volumes: ['${mount}']}}`,
  });
  const own = folder('stacks/tv', file('tv', '/data/media:/m'));
  folder('stacks/tv-old', file('tv', '/data/media:/m'));
  folder('stacks/broken', { 'compose.yaml': 'services: [' });
  const down = folder('stacks/get', file('get', '/data/media/new:/m:ro'));
  const Labels = { 'com.docker.compose.project': 'play', 'com.docker.compose.oneoff': 'False' };
  const stopped = { Names: ['/p'], State: 'exited', Labels, Mounts: [{ Source: '/data/music', RW: true }] };
  const client = { get: async () => ({ items: ['tv', 'scan'].map((stack) => ({ stack, path: `/data/${stack}` })) }) };
  const project = loadProject(localOptions({ file: [join(own, 'compose.yaml')] }));
  expect(await findOtherUsers(client as never, project, [stopped] as never)).toMatchObject([
    { who: 'the project play', realPath: '/data/music', isRunning: false },
    { who: `the project in ${down}`, realPath: '/data/media/new', isWritten: false },
    { who: 'the project scan', realPath: '/data/scan', isMoved: true },
  ]);
});
