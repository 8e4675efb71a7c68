import { execFileSync } from 'node:child_process';
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  readlinkSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { buffer } from 'node:stream/consumers';
import * as fc from 'fast-check';
import { type Header, pack } from 'tar-stream';
import { afterAll, describe, expect, it, onTestFinished } from 'vitest';
import { bytesOfName, printableOf } from '#model/file-names.ts';
import { type Packable, packFiles, readFiles } from '#services/archive/pack.ts';
import { tarHeader } from '#services/archive/tar-header.ts';
import { unpackFiles } from '#services/archive/unpack.ts';
import { tarOf as pageTarOf } from '#web/tar.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { all } from '#test/fixtures/trees.ts';

const dir = mkdtempSync(join(tmpdir(), 'archive-'));
afterAll(() => rmSync(dir, { recursive: true, force: true }));
const never = new AbortController().signal;
const fresh = (name: string): string => {
  mkdirSync(join(dir, name));
  return join(dir, name);
};
async function* tarOf(
  ...entries: readonly (Pick<Header, 'name'> & Partial<Header> & { readonly text?: string })[]
): AsyncGenerator<Uint8Array> {
  const tar = pack();
  for (const { text, ...header } of entries) tar.entry(header, text ?? '');
  tar.finalize();
  yield* tar as AsyncIterable<Uint8Array>;
}

describe('files', () => {
  it.each([false, true])(
    'go into an archive and come out as they were, large ones too (blocking: %s)',
    async (mayBlock) => {
      const from = fresh(`from-${mayBlock}`);
      const big = Buffer.alloc(5_000_001, 'abcdefg');
      mkdirSync(join(from, 'deep/er'), { recursive: true });
      writeFileSync(join(from, 'deep/er/big'), big);
      writeFileSync(join(from, 'empty'), '');
      writeFileSync(join(from, `${'long'.repeat(50)} ü`), 'x', { mode: 0o640 });
      symlinkSync('/etc/passwd', join(from, 'link'));
      const to = fresh(`to-${mayBlock}`);
      const archive = packFiles(readFiles(from, 'from'), (path) => path);
      expect(await unpackFiles(archive, to, { top: 'copy', mayBlock }, never)).toBe(4);
      expect(readdirSync(join(to, 'copy')).sort()).toEqual(readdirSync(from).sort());
      expect(readFileSync(join(to, 'copy/deep/er/big')).equals(big)).toBe(true);
      expect(readlinkSync(join(to, 'copy/link'))).toBe('/etc/passwd');
    },
  );

  it('a file that cannot be read ends the archive with its reason', async () => {
    const archive = packFiles(readFiles(join(dir, 'nowhere'), 'x'), (path) => path);
    await expect(unpackFiles(archive, fresh('nothing'), {}, never)).rejects.toThrow('it is not there');
  });
});

describe('an archive', () => {
  it.each([false, true])('reaches nothing outside its directory (blocking: %s)', async (mayBlock) => {
    const outside = fresh(`outside-${mayBlock}`);
    writeFileSync(join(outside, 'kept'), 'kept');
    const into = fresh(`into-${mayBlock}`);
    symlinkSync(outside, join(into, 'before'));
    const link = { name: 'out', type: 'symlink', linkname: outside } as const;
    for (const entries of [
      [{ name: '../kept', text: 'lost' }],
      [{ name: 'before/kept', text: 'lost' }],
      [link, { name: 'out/kept', text: 'lost' }],
      [link, { name: 'hard', type: 'link', linkname: 'out/kept' }],
      [{ name: 'hard', type: 'link', linkname: `../outside-${mayBlock}/kept` }],
      [{ name: 'seen/a' }, { ...link, name: 'seen' }, { name: 'seen/kept', text: 'lost' }],
      [{ name: 'device', type: 'character-device' }],
    ] as const)
      await expect(
        unpackFiles(tarOf(...entries), into, { mayBlock }, never),
        JSON.stringify(entries),
      ).rejects.toThrow();
    // A link gives way to a file of its name; what it led to stays.
    await unpackFiles(
      tarOf({ name: 'before', text: 'new' }, { name: '/abs', text: 'inside' }),
      into,
      { mayBlock },
      never,
    );
    expect(readFileSync(join(into, 'before'), 'utf8')).toBe('new');
    expect(readFileSync(join(into, 'abs'), 'utf8')).toBe('inside');
    expect(readdirSync(outside)).toEqual(['kept']);
    expect(readFileSync(join(outside, 'kept'), 'utf8')).toBe('kept');
  });

  it('that is none, or cut short, is refused', async () => {
    async function* some(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
      yield bytes;
    }
    const whole = Buffer.concat(await all(tarOf({ name: 'a', text: 'x'.repeat(5000) })));
    for (const bytes of [Buffer.alloc(2048, 'no tar'), whole.subarray(0, 3000)])
      await expect(unpackFiles(some(bytes), fresh(`bad${bytes.length}`), {}, never)).rejects.toThrow('tar archive');
  });

  it.each([0, 1024, 2048])('that is cut between entries is refused (after %i bytes)', async (length) => {
    const whole = await buffer(tarOf({ name: 'a', text: 'x' }, { name: 'b', text: 'y' }));
    const cut = Readable.from([whole.subarray(0, length)]);
    await expect(unpackFiles(cut, fresh(`cut${length}`), {}, never)).rejects.toThrow('it ends too early');
  });
});

describe('an archive that breaks off', () => {
  const MIB = 1024 * 1024;
  const file = { kind: 'file', mode: 0o644, modifiedAt: 0, uid: 0, gid: 0, target: '' } as const;
  async function* items(failsAfter: number, onEnd = () => {}): AsyncGenerator<Packable | Uint8Array> {
    try {
      yield* [
        { ...file, path: 'whole', sizeBytes: 1 },
        Uint8Array.of(65),
        { ...file, path: 'cut', sizeBytes: 64 * MIB },
      ];
      for (let i = 0; i < failsAfter; i++) yield new Uint8Array(MIB);
      throw new Error('damaged chunk');
    } finally {
      onEnd();
    }
  }

  it.each([0, 3])('reports why, and leaves the earlier file of that name (after %i MiB)', async (mib) => {
    const into = fresh(`broken-${mib}`);
    writeFileSync(join(into, 'cut'), 'earlier');
    const archive = packFiles(items(mib), (path) => path);
    await expect(unpackFiles(archive, into, {}, never)).rejects.toThrow('damaged chunk');
    expect(readdirSync(into).filter((name) => name !== 'whole')).toEqual(['cut']);
    expect(readFileSync(join(into, 'cut'), 'utf8')).toBe('earlier');
  });

  it('leaves no file when its bytes simply end', async () => {
    const into = fresh('short');
    const bytes = Buffer.concat(await all(tarOf({ name: 'cut', text: 'x'.repeat(5000) })));
    await expect(unpackFiles(Readable.from([bytes.subarray(0, 2048)]), into, {}, never)).rejects.toThrow(
      'not all of one',
    );
    expect(readdirSync(into)).toEqual([]);
  });

  it('closes its source when it is destroyed unread', async () => {
    const closed = Promise.withResolvers<void>();
    const source = items(64, closed.resolve);
    await source.next();
    packFiles(source, (path) => path).destroy();
    await expect(closed.promise).resolves.toBeUndefined();
  });

  it('closes its source when the reader leaves within a file', async () => {
    const closed = Promise.withResolvers<void>();
    let bytes = 0;
    for await (const piece of packFiles(items(64, closed.resolve), (path) => path)) {
      bytes += piece.length;
      if (bytes > MIB) break;
    }
    await expect(closed.promise).resolves.toBeUndefined();
  });
});

describe.skipIf(lacks('linux', 'program:tar'))('unusual files', () => {
  const names = ['caf\xe9', 'unit\\x2dname', 'caf\xc3\xa9', `${'n'.repeat(200)}\xff`, 'n'.repeat(95), 'n'.repeat(96)];
  const sh = (script: string, cwd: string, input?: Buffer) => execFileSync('sh', ['-ec', script], { cwd, input });
  /** Every entry's name, type, mode and link target, and the files' times and contents, as other programs see them. */
  const listing = (cwd: string): string =>
    sh(
      `find top -printf '%p %y %m %l\\n' -type f -printf '%p %Ts\\n' | sort; find top -type f -size +0 -exec cksum {} + | sort`,
      cwd,
    ).toString('latin1');

  function tree(name: string): string {
    const root = fresh(name);
    const raw = (path: string) => Buffer.from(join(root, 'top', path), 'latin1');
    mkdirSync(raw('sub\xfe'), { recursive: true });
    for (const [i, file] of names.entries()) {
      writeFileSync(raw(file), 'x'.repeat(511 + i));
      symlinkSync(Buffer.from(file, 'latin1'), raw(`sub\xfe/link${i}`));
    }
    sh('touch -d @-86400 top/old; touch -d @9000000000 top/late', root);
    return root;
  }

  it('keep their names and times when tar unpacks our archive', async () => {
    const [from, to] = [tree('ours'), fresh('by-tar')];
    sh('tar -xp --warning=no-timestamp', to, await buffer(packFiles(readFiles(join(from, 'top'), 'top'), (p) => p)));
    expect(listing(to)).toBe(listing(from));
  });

  it("keep their names, times and modes when we unpack tar's archive, with pipes and a read-only directory", async () => {
    const [from, to] = [tree('theirs'), fresh('by-us')];
    sh('mkfifo -m 640 top/pipe; mkdir top/locked; touch top/locked/file; chmod 555 top/locked', from);
    onTestFinished(() => void sh('chmod 755 */top/locked', dir));
    await unpackFiles(Readable.from([sh('tar -c --format=gnu top', from)]), to, {}, never);
    expect(listing(to)).toBe(listing(from));
  });

  it('are listed by tar with the mode 0, a large owner and a large size', async () => {
    const entry = { path: 'f', kind: 'file', mode: 0, uid: 3e9, gid: 7, modifiedAt: 0, target: '' } as const;
    const header = tarHeader({ ...entry, sizeBytes: 2 ** 33 + 1 });
    const shown = sh('tar -tv --numeric-owner 2>/dev/null || true', dir, header).toString();
    expect(shown).toMatch(/^-{10} 3000000000\/7 +8589934593 /);
  });

  it('keep a long name in an archive of the page', async () => {
    const to = fresh('page');
    const name = `${'é'.repeat(100)}.txt`;
    const archive = pageTarOf([{ name, content: new Blob(['text']), mode: 0o755 }]);
    await unpackFiles(Readable.from([await archive.bytes()]), to, {}, never);
    expect(readFileSync(join(to, name), 'utf8')).toBe('text');
    expect(statSync(join(to, name)).mode & 0o777).toBe(0o755);
  });

  it('keep their names in an archive of an earlier release, which has pax records', async () => {
    const to = fresh('pax');
    await unpackFiles(tarOf({ name: 'café' }, { name: 'ü', type: 'symlink', linkname: 'café' }), to, {}, never);
    expect(readdirSync(to).sort()).toEqual(['café', 'ü']);
    expect(readlinkSync(join(to, 'ü'))).toBe('café');
  });

  it('lose setuid and setgid unless their owner stays the same', async () => {
    const to = fresh('setuid');
    const { uid, gid } = statSync(to);
    const entries = [
      { name: 'foreign', mode: 0o6755, uid: uid + 1, gid: gid + 1 },
      { name: 'own', mode: 0o6755, uid, gid },
    ];
    await unpackFiles(tarOf(...entries), to, {}, never);
    expect(entries.map(({ name }) => statSync(join(to, name)).mode & 0o7777)).toEqual([0o755, 0o6755]);
  });

  it('have a printable name that maps back to the same bytes', async () => {
    const bytes = fc.array(fc.oneof(fc.integer({ min: 1, max: 255 }), fc.constantFrom(...Buffer.from('\\x5cé\ufffd'))));
    await fc.assert(
      fc.property(bytes, (name) => bytesOfName(printableOf(Buffer.from(name))).equals(Buffer.from(name))),
    );
  });
});
