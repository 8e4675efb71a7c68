import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, relative } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect, it, onTestFinished } from 'vitest';
import { NOTICE_FILE } from '#adapters/host/mounts.ts';
import { giveBack, removeOriginal, setAside, settleOriginal } from '#features/data/live-folders/fuse/original.ts';
import { renderBootUnit } from '#features/data/live-folders/service/boot-unit.ts';
import { placesOf } from '#features/data/live-folders/service/tools.ts';

/** Longer than a tick of the file system's clock. */
const tick = () => delay(25);

const filesIn = (directory = '') =>
  fs
    .readdirSync(directory, { recursive: true, withFileTypes: true })
    .flatMap((entry) => (entry.isDirectory() ? [] : relative(directory, join(entry.parentPath, entry.name))))
    .sort();

/** A directory whose files the cluster has just copied. */
async function copied(...names: string[]) {
  const top = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'task-org-original-')));
  const directory = join(top, 'data');
  const write = (name: string) => {
    fs.mkdirSync(dirname(join(directory, name)), { recursive: true });
    fs.writeFileSync(join(directory, name), name);
  };
  for (const name of [...names, '../outside/old']) write(name);
  const fd = fs.openSync(directory, 'r');
  onTestFinished(() => {
    fs.closeSync(fd);
    fs.rmSync(top, { recursive: true });
  });
  await tick();
  const { uid, gid } = fs.statSync(directory);
  const folder = { directory, task: 't', path: '/p', access: { uid, gid, mode: 0o750 }, copiedAt: Date.now() };
  await tick();
  const mount = () => {
    setAside(fd, folder.copiedAt);
    return settleOriginal(fd, folder);
  };
  return { top, directory, fd, folder, write, mount };
}

it('hides an unchanged original, and puts nothing beside the folder, also at later mounts', async () => {
  const { top, directory, mount } = await copied('a', 'deep/b');
  for (const _ of [1, 2]) expect(mount()).toEqual({ hasOriginal: true });
  expect(filesIn(directory)).toEqual(['.task-org-original/a', '.task-org-original/deep/b', NOTICE_FILE]);
  expect(fs.readdirSync(top)).toEqual(['data', 'outside']);
});

it('hides no file that was edited, added or moved in since the copy', async () => {
  const { top, directory, write, mount } = await copied('a', 'same', 'deep/b', 'deep/same');
  for (const name of ['a', 'deep/b', 'new/c']) write(name);
  fs.renameSync(join(top, 'outside'), join(directory, 'deep/moved'));
  const { keptIn } = mount();
  expect(filesIn(keptIn)).toEqual(['a', 'deep/b', 'deep/moved/old', 'new/c']);
  expect(fs.statSync(keptIn ?? '').mode & 0o777).toBe(0o750);
  expect(filesIn(join(directory, '.task-org-original'))).toEqual(['deep/same', 'same']);
});

it('keeps a database whole if one of its files has changed', async () => {
  const { write, mount } = await copied('pg/PG_VERSION', 'pg/base/1', 'pg/base/2');
  write('pg/base/2');
  const { keptIn, hasOriginal } = mount();
  expect(filesIn(keptIn)).toEqual(['pg/PG_VERSION', 'pg/base/1', 'pg/base/2']);
  expect(hasOriginal).toBe(false);
});

it('shows a file that was written while the folder was not mounted, but not an empty directory', async () => {
  const { directory, write, mount } = await copied('a');
  mount();
  fs.mkdirSync(join(directory, 'made by Docker'));
  expect(mount().keptIn).toBeUndefined();
  write('a');
  expect(filesIn(mount().keptIn)).toEqual(['a']);
});

it('deletes only the original', async () => {
  const { top, directory, fd, folder, write, mount } = await copied('a');
  fs.symlinkSync(join(top, 'outside'), join(directory, 'link'));
  await tick();
  folder.copiedAt = Date.now();
  await tick();
  write('new');
  const { keptIn } = mount();
  removeOriginal(fd);
  expect(filesIn(directory)).toEqual([NOTICE_FILE]);
  expect([filesIn(keptIn), filesIn(join(top, 'outside'))]).toEqual([['new'], ['old']]);
});

it('moves nothing through a link that has the name of one of its directories', async () => {
  const { top, directory, mount } = await copied('a');
  fs.symlinkSync(join(top, 'outside'), join(directory, '.task-org-unchecked'));
  expect(mount).toThrow(/ENOTDIR|ELOOP/);
  expect(filesIn(join(top, 'outside'))).toEqual(['old']);
});

it.each([true, false])(
  'gives the original back whole after a crash before its search, in place: %s',
  async (inPlace) => {
    const { directory, fd, folder, write } = await copied('a', 'deep/b');
    write('c');
    setAside(fd, folder.copiedAt);
    const keptIn = giveBack(fd, folder, inPlace);
    expect(filesIn(keptIn ?? directory)).toEqual(['a', 'c', 'deep/b']);
    expect(fs.readdirSync(directory)).toHaveLength(inPlace ? 3 : 0);
  },
);

it('is shown to a container through each bind of it, a part of it or a parent, unless it is covered or propagated', () => {
  const bind = (Source: string, Destination: string, RW = true, Propagation = 'rprivate') => ({
    Source,
    Destination,
    RW,
    Propagation,
  });
  const others = [
    bind('/srv/data2', '/x'),
    bind('/srv', '/masked'),
    bind('', '/masked/data'),
    bind('/', '/host', true, 'rshared'),
  ];
  expect(placesOf('/srv/data', [bind('/srv', '/source', false), bind('/srv/data/tv', '/tv'), ...others])).toEqual([
    { source: '/srv/data', target: '/source/data', readOnly: true },
    { source: '/srv/data/tv', target: '/tv', readOnly: false },
  ]);
});

it('is mounted before Docker and cron start, whatever the name of the data directory', () => {
  const unit = renderBootUnit('/my data/100%');
  expect(unit).toMatch(/^Before=docker.service cron.service /m);
  expect(unit).toMatch(/^ExecStart=.* "\/my data\/100%%"$/m);
});
