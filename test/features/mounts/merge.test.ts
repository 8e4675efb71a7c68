import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { resolveSubPath } from '../../../src/adapters/data-dir/sub-path.ts';
import type { Manifest } from '../../../src/features/mounts/manifest.ts';
import { mergeFiles } from '../../../src/features/mounts/merge.ts';

type Files = Record<string, string>;

function write(root: string, files: Files): void {
  rmSync(root, { recursive: true, force: true });
  if (!('' in files)) mkdirSync(root);
  for (const [path, text] of Object.entries(files)) {
    mkdirSync(dirname(join(root, path)), { recursive: true });
    writeFileSync(join(root, path), text);
  }
}

function read(root: string): Files {
  const paths = statSync(root).isFile() ? [''] : readdirSync(root, { recursive: true, encoding: 'utf8' });
  return Object.fromEntries(
    paths.filter((p) => statSync(join(root, p)).isFile()).map((p) => [p, readFileSync(join(root, p), 'utf8')]),
  );
}

function setUp() {
  const dir = mkdtempSync(join(tmpdir(), 'merge-'));
  onTestFinished(() => rmSync(dir, { recursive: true }));
  const [incoming, mount] = [join(dir, 'incoming'), join(dir, 'mount')];
  const up = (files: Files, base: Manifest = new Map()) => {
    write(incoming, files);
    return mergeFiles({ incoming, mount, writable: true }, base, new AbortController().signal);
  };
  return { dir, mount, up };
}

// Delivered first, left by the application, now in the project, expected, conflicts.
test.each<[string, Files, Files, Files, Files, string[]]>([
  ['separate edits', { a: '1', b: '1' }, { a: '1', b: 'app' }, { a: '2', b: '1' }, { a: '2', b: 'app' }, []],
  ['both edited', { a: '1' }, { a: 'app' }, { a: '2' }, { a: 'app' }, ['a']],
  ['both created', {}, { 'd/é': 'app' }, { 'd/é': '2' }, { 'd/é': 'app' }, ['d/é']],
  ['the same edit', { a: '1' }, { a: '2' }, { a: '2' }, { a: '2' }, []],
  ['the application deleted', { 'd/a': '1', 'd/b': '1' }, {}, { 'd/a': '1', 'd/b': '2' }, { 'd/b': '2' }, []],
  ['a local deletion', { a: '1', 'd/b': '1' }, { a: '1', 'd/b': '1' }, { a: '1' }, { a: '1' }, []],
  ['a deletion among data', { a: '1', b: '1' }, { a: 'app', b: '1' }, { a: '1' }, { a: 'app', b: '1' }, ['b']],
  ['a checkout without the data', { a: '1' }, { a: '1' }, {}, { a: '1' }, []],
  ['a single file', { '': '1' }, { '': '1' }, { '': '2' }, { '': '2' }, []],
  ['a single file in conflict', { '': '1' }, { '': 'app' }, { '': '2' }, { '': 'app' }, ['']],
  ['a file that was missing', {}, {}, { '': '2' }, { '': '2' }, []],
  ['a file becomes a directory', { a: '1' }, { a: '1' }, { 'a/b': '2' }, { 'a/b': '2' }, []],
])('%s, also when repeated after a crash', async (_name, first, written, edited, expected, conflicts) => {
  const { mount, up } = setUp();
  const { delivered } = await up(first);
  write(mount, written);
  for (let i = 0; i < 2; i++) {
    expect((await up(edited, delivered)).conflicts.map(({ path }) => path)).toEqual(conflicts);
    expect(read(mount)).toEqual(expected);
  }
});

test('a link that replaced a directory is neither written through nor mounted', async () => {
  const { dir, mount, up } = setUp();
  const { delivered } = await up({ 'd/a': '1' });
  write(join(dir, 'outside'), { a: '1' });
  write(mount, {});
  symlinkSync(join(dir, 'outside'), join(mount, 'd'));
  expect((await up({ 'd/a': '2' }, delivered)).conflicts).toMatchObject([{ path: 'd/a' }]);
  expect(read(join(dir, 'outside'))).toEqual({ a: '1' });
  await expect(resolveSubPath(mount, 'd/a')).rejects.toThrow('leads out of its volume');
});
