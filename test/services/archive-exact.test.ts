import { execFileSync } from 'node:child_process';
import { closeSync, mkdirSync, mkdtempSync, openSync, readdirSync, statSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { END_BYTES } from '#model/tar.ts';
import { MAX_EXTENTS } from '#ports/data-trees.ts';
import { packFiles } from '#services/archive/pack.ts';
import { type Packable, tarHeader } from '#services/archive/tar-header.ts';
import { unpackFiles } from '#services/archive/unpack.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import { contents } from '#storage/paths/queries.ts';
import { SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import { setKeptXattr } from '#storage/snapshots/tree.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';
import { paxHeader } from '#test/fuzz/targets/archive.ts';

// The archives of `volume export` and `volume import`.

const { trees, dir, end } = treesForTest();
const store = openChunkFiles(chunksIn(dir));
afterAll(() => Promise.all([store.close(), end()]));

async function* exactly(root: ChunkId, path: string) {
  const reader = new SnapshotReader(root, chunksIn(dir).dataKeys, async (ids) =>
    ids.map((id) => store.raw(id) as Uint8Array),
  );
  for await (const item of contents(reader, path, true)) yield item instanceof Uint8Array ? Buffer.from(item) : item;
}
const fresh = (): string => mkdtempSync(join(dir, 'tree'));
const sh = (script: string, cwd: string, input?: Buffer) =>
  execFileSync('sh', ['-ec', script], { cwd, input, maxBuffer: 1e8 });

async function imported(...archive: Uint8Array[]): Promise<string> {
  const into = fresh();
  await unpackFiles(Readable.from(archive), into, { owner: 'kept', setXattr: setKeptXattr }, never);
  return into;
}

async function exported(from: string): Promise<Buffer> {
  const parts = [{ name: 'work', path: join(from, 'work') }];
  const { root } = await trees.capture({ set: 'db.0', parts, previous: null }, never);
  return await buffer(packFiles(exactly(root, ''), (path) => path));
}

describe.skipIf(lacks('linux', 'root', 'program:tar'))('hard links, holes and extended attributes', () => {
  const XATTRS = "--xattrs --xattrs-include='*'";
  // user::rwx, user:7:r--, group::r-x, mask::r-x, other::r-x
  const ACL = '0200000001000700ffffffff020004000700000004000500ffffffff10000500ffffffff20000500ffffffff';
  const from = fresh();
  /** Without times, which archives keep only for files, and to the second. */
  const contentsOf = (root: string) => describeTree(join(root, 'work')).map((line) => line.replace(/(:\d+) \d+/, '$1'));

  beforeAll(() => {
    const long = 'n'.repeat(120);
    sh(`mkdir -p work/sub; cd work; echo one >${long}; ln ${long} sub/twin; ln -s sub link; echo x >sub/plain`, from);
    sh('echo program >tool; chown 7:8 tool; chmod 4755 tool; ln tool tool2; truncate -s 300K hole', join(from, 'work'));
    const fd = openSync(join(from, 'work/sparse'), 'w');
    for (let i = 1; i <= 30; i++) writeSync(fd, `extent ${i}`, i * 2 ** 14 + i);
    closeSync(fd);
    sh('cp --sparse=always sparse ends-in-hole; truncate -s 600K ends-in-hole; ln sparse sparse2', join(from, 'work'));
    for (const [path, name, hex] of [
      ['', 'user.root', '31'],
      ['sparse', 'user.a=b%3D\xff', '00ff0a3d80'],
      ['sparse', 'user.empty', ''],
      [long, 'user.large', '41'.repeat(977)],
      ['tool', 'security.capability', `0100000200040000${'00'.repeat(12)}`],
      ['sub', 'system.posix_acl_access', ACL],
      ['sub', 'system.posix_acl_default', ACL],
    ] as const)
      setKeptXattr(Buffer.from(join(from, 'work', path)), { name, value: Buffer.from(hex, 'hex') });
    expect(contentsOf(from).join()).toMatch(/user\.root.*posix_acl_default.*security\.capability/);
  });

  it('survive an export and an import, and holes take no space in between', async () => {
    const archive = await exported(from);
    expect(archive.length).toBeLessThan(300_000);
    expect(contentsOf(await imported(archive))).toEqual(contentsOf(from));
  });

  it('survive when GNU tar unpacks an export', async () => {
    const to = fresh();
    sh(`tar -xp ${XATTRS} 2>&1 | (! grep .)`, to, await exported(from));
    expect(contentsOf(to)).toEqual(contentsOf(from));
  });

  it.each(['0.0', '0.1', '1.0'])(
    "survive the import of GNU tar's pax archive with sparse format %s",
    async (version) => {
      const archive = sh(`tar -cS --format=pax --sparse-version=${version} ${XATTRS} work`, from);
      expect(contentsOf(await imported(archive))).toEqual(contentsOf(from));
    },
  );

  it("survive the import of GNU tar's own format, which has no attributes", async () => {
    const bare = (root: string) => contentsOf(root).map((line) => line.replace(/ (user|system|security)\..*| $/s, ''));
    expect(bare(await imported(sh('tar -cS --format=gnu work', from)))).toEqual(bare(from));
  });

  it('cost nothing for a file of a terabyte', async () => {
    const huge = fresh();
    sh('mkdir work; truncate -s 1T work/disk; echo end >>work/disk', huge);
    const { size, blocks } = statSync(join(await imported(await exported(huge)), 'work/disk'));
    expect([size, blocks < 100]).toEqual([2 ** 40 + 4, true]);
  });
});

describe.skipIf(lacks('linux'))('a hostile archive', () => {
  const FILE: Packable = {
    path: 'f',
    kind: 'file',
    sizeBytes: 0,
    mode: 0o644,
    modifiedAt: 0,
    uid: 0,
    gid: 0,
    target: '',
  };
  const sparse = (sizeBytes: number, ...map: [number, number][]) => [
    tarHeader({ ...FILE, sizeBytes, extents: map.map(([offset, length]) => ({ offset, length })) }),
    Buffer.alloc(2048),
  ];
  const mapped = (map: string) => [
    paxHeader(['GNU.sparse.major=1', 'GNU.sparse.realsize=9000']),
    tarHeader({ ...FILE, sizeBytes: 1024 }),
    Buffer.from(map.padEnd(1024, '\0')),
  ];

  it.each([
    ['extents that overlap', sparse(9000, [0, 1024], [512, 512]), 'map is damaged'],
    ['an extent after the end', sparse(100, [512, 512]), 'map is damaged'],
    ['extents of single bytes', sparse(9000, [0, 1], [4096, 1]), 'map is damaged'],
    ['a size of 2^60', sparse(2 ** 60), 'out of range'],
    ['too many extents', mapped(`${MAX_EXTENTS + 2}\n`), 'more than'],
    ['a map without an end', mapped('9\n1\n'), 'map is damaged'],
    ['a map for other data', mapped('1\n0\n9\n'), 'does not match'],
    ['a huge pax header', [paxHeader([`comment=${'x'.repeat(5e6)}`])], 'too large'],
    ['a sparse name that leads out', [paxHeader(['GNU.sparse.name=../f']), tarHeader(FILE)], 'leads out'],
    [
      'a hard link that leads out',
      [paxHeader(['linkpath=../f']), tarHeader({ ...FILE, hardLinkTo: 'g' })],
      'leads out',
    ],
  ])('is refused for %s', async (_what, archive, message) => {
    const into = fresh();
    await expect(unpackFiles(Readable.from(archive), into, {}, never)).rejects.toThrow(message);
    expect(readdirSync(into)).toEqual([]);
  });

  it("sets no attribute through a link, and none that is the machine's own", async () => {
    const outside = join(fresh(), 'outside');
    mkdirSync(outside);
    const before = describeTree(outside);
    const xattrs = ['user.a', 'trusted.overlay.redirect', 'security.selinux'].map((name) => ({
      name,
      value: Buffer.from('x'),
    }));
    const own = { ...FILE, uid: statSync(dir).uid, xattrs };
    const link = tarHeader({ ...own, path: 'link', kind: 'link', target: outside });
    const into = await imported(link, tarHeader(own), Buffer.alloc(END_BYTES));
    expect(describeTree(outside)).toEqual(before);
    expect(
      describeTree(into)
        .join()
        .match(/\w+\.[\w.]+=/g),
    ).toEqual(['user.a=']);
  });
});

describe.skipIf(lacks('linux', 'root'))('an exact archive of one path', () => {
  it('has the content of a file whose first name is outside it, once', async () => {
    const from = fresh();
    sh('mkdir -p work/sub work/sub2; cd work; echo shared >a; ln a sub/b; ln a sub/c; chown 7:8 a sub', from);
    sh('echo own >work/sub/d; ln work/sub/d work/sub/e; touch -d @9 work/a work/sub/d work/sub', from);
    const parts = [{ name: 'work', path: join(from, 'work') }];
    const { root } = await trees.capture({ set: 'db.0', parts, previous: null }, never);
    const into = fresh();
    const archive = packFiles(exactly(root, 'work/sub'), (path) => path);
    await unpackFiles(archive, into, { owner: 'required', allTimes: true }, never);
    expect(readdirSync(join(into, 'work'))).toEqual(['sub']);
    expect(describeTree(join(into, 'work/sub'))).toEqual(describeTree(join(from, 'work/sub')));
  });

  it('is refused before the first write to a user who cannot keep its owners', () => {
    const into = fresh();
    sh('chmod 777 .', into);
    const script = `
      const { packFiles, readFiles } = await import('./src/services/archive/pack.ts');
      const archive = await packFiles(readFiles('LICENSE', 'file'), (path) => path).toArray();
      const { unpackFiles } = await import('./src/services/archive/unpack.ts');
      const source = (async function* () { yield* archive; })();
      process.chdir(process.argv[1]);
      process.setuid(4321);
      await unpackFiles(source, '.', { owner: 'required' }, new AbortController().signal)
        .catch((error) => console.log(error.code, error.message));`;
    const output = execFileSync(process.execPath, ['--input-type=module', '-e', script, into], { encoding: 'utf8' });
    expect(output).toMatch(/^refused only root can keep the owner \d+:\d+ of "file"/);
    expect(readdirSync(into)).toEqual([]);
  });
});
