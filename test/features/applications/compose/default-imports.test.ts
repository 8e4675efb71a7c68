import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import { isSystemPlace, pathsToImportByDefault } from '#features/applications/compose/cli/default-imports.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { load } from './project.ts';

it.each([
  '/etc/cron.d',
  '/usr/local/bin',
  '/var/spool/cron',
  '/root',
  '/home/pi',
  '/home/pi/.ssh',
  '/home/pi/.config/x',
])('a Compose file does not get to write to %s without a grant', (path) =>
  expect(isSystemPlace(path, '/home/pi/stacks/shop')).toBe(true),
);

it.each([
  ['/srv/appdata/shop', '/home/pi/shop'],
  ['/home/pi/data', '/home/pi/shop'],
  ['/home/pi/shop/.data', '/home/pi/shop'],
  ['/home/pi/.stacks/data', '/home/pi/.stacks/shop'],
  ['/etc/stacks/shop/data', '/etc/stacks/shop'],
])('%s is an ordinary place for the project in %s', (path, project) =>
  expect(isSystemPlace(path, project)).toBe(false),
);

describe.skipIf(lacks('root'))('up imports', () => {
  async function imported(name: string, { suffix = '', fields = {}, entries = [] as object[], isLocal = true } = {}) {
    const top = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'task-org-imports-')));
    onTestFinished(() => fs.rmSync(top, { recursive: true }));
    for (const one of ['peer', 'folder']) fs.mkdirSync(join(top, one));
    fs.writeFileSync(join(top, 'file'), '');
    fs.symlinkSync('/etc', join(top, 'link'));
    const app = { image: 'app', volumes: [`${join(top, name)}:/data${suffix}`], ...fields };
    const project = load(JSON.stringify({ services: { app } }));
    const items = [{ entries: entries.map((one) => ({ entry: top, ...one })) }];
    const client = { isLocal, get: async () => ({ items, dataDir: join(top, 'peer') }) };
    const specs = translateProject(project).tasks.map(({ spec }) => spec);
    return (await pathsToImportByDefault(client as never, project, specs, ['app'])).length > 0;
  }

  it('a written folder, also a missing one, and one that only another stack is allowed', async () => {
    expect(await imported('folder')).toBe(true);
    expect(await imported('missing/folder')).toBe(true);
    expect(await imported('folder', { entries: [{ stack: 'other' }] })).toBe(true);
  });

  it.each([
    ['is allowed', 'folder', { entries: [{}] }],
    ['is only read', 'folder', { suffix: ':ro' }],
    ['is pinned', 'folder', { fields: { 'x-task-org': { mounts: { '/data': 'pinned' } } } }],
    ['has no backups', 'folder', { fields: { 'x-task-org': { backup: 'off' } } }],
    [
      'is meant for another machine',
      'folder',
      { fields: { deploy: { placement: { constraints: ['node.hostname==b'] } } } },
    ],
    ['is not on the machine of the peer', 'folder', { isLocal: false }],
    ['is a file', 'file', {}],
    ['leads to a system directory', 'link/cron.d', {}],
    ['contains the data directory', '', {}],
  ])('no path that %s', async (_, name, options) => expect(await imported(name, options)).toBe(false));
});
