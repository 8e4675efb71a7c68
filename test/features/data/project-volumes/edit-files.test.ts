import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest';
import { createSystemClock } from '#adapters/clock/system-clock.ts';
import { withEditsChecked } from '#features/data/project-volumes/delivery.ts';
import { BindFollower } from '#features/data/project-volumes/edits/follower.ts';
import { moveInPlace } from '#features/data/project-volumes/edits/in-place.ts';
import { folderReader } from '#features/data/project-volumes/edits/reader.ts';
import { directoryTree, manifestDigest, readManifest } from '#features/data/project-volumes/manifest.ts';
import { readFiles } from '#services/archive/pack.ts';
import { never } from '#test/fixtures/trees.ts';

let dir: string;
beforeEach(() => {
  dir = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'edits-')));
});
afterEach(() => fs.rmSync(dir, { recursive: true }));

const at = (path: string): string => join(dir, path);
const read = (path: string): string => fs.readFileSync(at(path), 'utf8');
function write(files: Record<string, string>): void {
  for (const [path, text] of Object.entries(files)) {
    fs.mkdirSync(dirname(at(path)), { recursive: true });
    fs.writeFileSync(at(path), text);
  }
}

describe('reading a folder', () => {
  it('gives the digest that up computes', async () => {
    write({ 'conf/a': 'one', 'conf/é/b': 'two', 'conf/empty': '', 'conf/.task-org.json': '{}' });
    fs.linkSync(at('conf/a'), at('conf/twin'));
    fs.symlinkSync('/nowhere', at('conf/link'));
    for (const path of ['conf', 'conf/a']) {
      const manifest = await readManifest(directoryTree(at(path)), path);
      expect(await folderReader.scan(at(path), never)).toEqual({
        digest: manifestDigest(manifest),
        files: [...manifest],
      });
    }
  });

  it('refuses a link in place of the folder, or above it', async () => {
    write({ 'other/conf/key': 'private' });
    fs.symlinkSync('other/conf', at('conf'));
    fs.symlinkSync('other', at('project'));
    for (const path of ['conf', 'project/conf'])
      await expect(folderReader.scan(at(path), never)).rejects.toThrow('replaced by a symbolic link');
  });

  it('stays in a directory that is replaced by a link while it is read', async () => {
    write({ 'conf/sub/a': 'own', 'conf/sub/b': 'own', 'other/b': 'private' });
    let text = '';
    for await (const item of readFiles(at('conf'), 'top', { isUntrusted: true })) {
      if (item instanceof Uint8Array) text += Buffer.from(item);
      else if (item.path === 'top/sub/a') {
        fs.renameSync(at('conf/sub'), at('moved'));
        fs.symlinkSync(at('other'), at('conf/sub'));
      }
    }
    expect(text).toBe('ownown');
  });
});

describe('changing a mounted copy', () => {
  it('keeps the inode of a single file', async () => {
    write({ mount: 'a longer text', staged: 'short' });
    const { ino } = fs.statSync(at('mount'));
    await moveInPlace(at('staged'), at('mount'), { outgoing: [''], incoming: [''], modes: [] });
    expect([read('mount'), fs.statSync(at('mount')).ino]).toEqual(['short', ino]);
  });

  it('replaces files whole, writes through no link, and can be repeated', async () => {
    write({ 'mount/a': 'old', 'mount/gone': 'x', 'mount/kind/x': 'x', outside: 'kept' });
    write({ 'staged/a': 'new', 'staged/link': 'new', 'staged/kind': 'file' });
    fs.symlinkSync(at('outside'), at('mount/link'));
    const reader = fs.openSync(at('mount/a'), 'r');
    onTestFinished(() => fs.closeSync(reader));
    const moves = { outgoing: ['a', 'gone', 'kind', 'link'], incoming: ['a', 'kind', 'link'], modes: [] };
    for (let i = 0; i < 2; i++) await moveInPlace(at('staged'), at('mount'), moves);
    expect(fs.readdirSync(at('mount')).map((name) => read(`mount/${name}`))).toEqual(['new', 'file', 'new']);
    expect([fs.readFileSync(reader, 'utf8'), read('outside')]).toEqual(['old', 'kept']);
  });

  it('gives an edit within the same second a later time', async () => {
    write({ 'mount/a': 'old', 'staged/a': 'new' });
    for (const path of ['mount/a', 'staged/a']) fs.utimesSync(at(path), 1000, 1000);
    await moveInPlace(at('staged'), at('mount'), { outgoing: ['a'], incoming: ['a'], modes: [] });
    expect(fs.statSync(at('mount/a')).mtimeMs).toBeGreaterThan(1_000_000);
  });

  it('notices a backup that has the files from before an edit, and the state from after it', async () => {
    write({ 'content/a': 'new' });
    const delivered = [...(await readManifest(directoryTree(at('content')), ''))];
    const state = { seed: 'edited', delivered, conflicts: [], edited: ['a'] };
    expect((await withEditsChecked(dir, state)).seed).toBe('edited');
    write({ 'content/a': 'old' });
    const found = [...(await readManifest(directoryTree(at('content/a')), ''))][0]?.[1];
    expect(await withEditsChecked(dir, state)).toMatchObject({ seed: '', delivered: [delivered[0], ['a', found]] });
  });
});

describe('following a folder', () => {
  /** Each delivery, as the names and sizes of its files. */
  function follow(path: string) {
    const deliveries: string[] = [];
    const clock = createSystemClock();
    onTestFinished(() => clock.close());
    let seen: { digest: string; names: string[] } | undefined;
    const follower = new BindFollower(at(path), {
      clock,
      obstacle: () => undefined,
      scan: () => folderReader.scan(at(path), never),
      plan: async ({ digest, files }) => {
        if (digest === seen?.digest) return { kind: 'unchanged' };
        const names = files.map(([name]) => name);
        const deliver = async (): Promise<void> => {
          seen = { digest, names };
          deliveries.push(files.flatMap(([name, { sizeBytes }]) => (sizeBytes ? `${name}:${sizeBytes}` : [])).join());
        };
        return { kind: 'edit', deletes: seen?.names.filter((name) => !names.includes(name)).length ?? 0, deliver };
      },
    });
    onTestFinished(() => follower.close());
    const until = (last: string) => vi.waitFor(() => expect(deliveries.at(-1)).toBe(last), 8000);
    return { follower, deliveries, until };
  }

  it('sees a single file that is saved by rename, again and again', async () => {
    write({ users: '1' });
    const { until } = follow('users');
    await until(':1');
    for (const text of ['22', '333']) {
      write({ 'users.tmp': text });
      fs.renameSync(at('users.tmp'), at('users'));
      await until(`:${text.length}`);
    }
  });

  it('sees edits in a folder that was removed and built again', async () => {
    write({ 'build/dist/sub/a': '1' });
    const { until } = follow('build/dist');
    await until('sub/a:1');
    fs.rmSync(at('build'), { recursive: true });
    write({ 'build/dist/sub/a': '22', 'build/dist/new/b': '1' });
    await until('new/b:1,sub/a:2');
    write({ 'build/dist/sub/a': '333' });
    await until('new/b:1,sub/a:3');
    write({ 'build/dist/new/b': '22' });
    await until('new/b:2,sub/a:3');
  });

  it('delivers nothing of a folder that is moved away, and goes on once it is back', async () => {
    write({ 'project/conf/a': '1' });
    const { follower, deliveries, until } = follow('project/conf');
    await follower.flush();
    fs.renameSync(at('project'), at('moved'));
    write({ 'moved/conf/a': '22' });
    await follower.flush();
    expect([deliveries, follower.problem]).toEqual([['a:1'], undefined]);
    fs.renameSync(at('moved'), at('project'));
    await until('a:2');
  });

  it('a flush includes an edit that was saved just before', async () => {
    write({ 'conf/a': '1' });
    const { follower, deliveries } = follow('conf');
    for (let size = 1; size <= 50; size++) {
      write({ 'conf/a': 'x'.repeat(size) });
      await follower.flush();
      expect(deliveries.at(-1)).toBe(`a:${size}`);
    }
  });
});
