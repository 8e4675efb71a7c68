import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { createServer } from 'node:net';
import { dirname, join } from 'node:path';
import * as fc from 'fast-check';
import { beforeEach, describe, expect, it, onTestFinished, vi } from 'vitest';
import { estimateLastPassMs, measureTree, Mirror, serveSource } from '#features/applications/adopt/copy/mirror.ts';
import { MirrorWorker } from '#features/applications/adopt/copy/mirror-worker.ts';
import { Pass, type PassOptions } from '#features/applications/adopt/copy/pass.ts';
import { remoteSource, SourceServer } from '#features/applications/adopt/copy/remote-source.ts';
import { LocalSource, type Source } from '#features/applications/adopt/copy/source.ts';
import { decodeCbor, encodeCbor } from '#model/cbor.ts';
import { withEntry } from '#features/applications/adopt/copy/entries.ts';
import { hasErrno } from '#model/errors.ts';
import { newFlag } from '#storage/snapshots/flag.ts';
import { makeOddFiles } from '#test/fixtures/odd-files.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { describeTree, never } from '#test/fixtures/trees.ts';
import { mountTmpfs, untilTestEnds, useOwnDisk } from './fixtures.ts';

const MIB = 1024 * 1024;
let [dir, source, target] = ['', '', ''];
/** Whether `onePass` reads the source through the messages for another machine, and the bytes of their answers. */
let [isRemote, sentBytes] = [false, 0];
const at = (name: string): string => join(source, name);
const run = (script: string, cwd = source): string => execFileSync('sh', ['-ec', script], { cwd, encoding: 'utf8' });
const expectEqualTrees = (): void => expect(describeTree(target)).toEqual(describeTree(source));

/** Waits until the file system's clock has passed every ctime so far, which stands in for the product's margin. */
function untilNextTick(): void {
  const now = (): bigint => {
    fs.writeFileSync(join(dir, 'clock'), 'x');
    return fs.statSync(join(dir, 'clock'), { bigint: true }).ctimeNs;
  };
  const later = now() + 2_000_000n;
  while (now() < later) Atomics.wait(newFlag(), 0, 0, 1);
}

/** A mirror on this thread, without a margin. Each pass returns the bytes that it read. */
function mirrorHere(): Record<'copyAhead' | 'finish', () => number> {
  const worker = new MirrorWorker(0);
  const pass = (method: 'copyAhead' | 'finish') => (): number => {
    const readBytes = new BigInt64Array(1);
    untilNextTick();
    worker[method]({ source, target, flag: newFlag(), readBytes });
    return Number(readBytes[0]);
  };
  return { copyAhead: pass('copyAhead'), finish: pass('finish') };
}

function onePass(mode: PassOptions['mode'], options: Partial<PassOptions> & { marginMs?: number } = {}): void {
  const all = { mode, equal: new Map(), marginMs: 0, onStep: () => {}, ...options };
  const tree = { isFlushed: mode === 'ahead', marginMs: all.marginMs, flushes: new Map() };
  const server = new SourceServer(source, all.marginMs);
  const run = (from: Source): void => withEntry(target, (to) => new Pass(from, to, source, all).run());
  if (isRemote) run(remoteSource((question) => counted(server.answer(question)), tree.isFlushed));
  else withEntry(source, (from) => run(new LocalSource(from, tree)));
}

function counted(answer: Uint8Array): Uint8Array {
  sentBytes += answer.length;
  return answer;
}

function overwrite(path: string | Buffer, bytes: Uint8Array, position: number): void {
  const fd = fs.openSync(path, 'r+');
  fs.writeSync(fd, bytes, 0, bytes.length, position);
  fs.closeSync(fd);
}

/** Maps a file for writing. Each `store` changes its first byte. */
async function mapFile(path: string): Promise<{ store(): Promise<void>; end(): Promise<void> }> {
  const script = `import mmap, os, sys
with open(sys.argv[1], 'r+b') as file: view = mmap.mmap(file.fileno(), 0)
for line in sys.stdin: view[0] += 1; os.write(1, b'.')
view.close()`;
  const child = spawn('python3', ['-c', script, path], { stdio: ['pipe', 'pipe', 'inherit'] });
  const closed = once(child, 'close');
  const end = async (): Promise<void> => {
    child.stdin.end();
    await closed;
  };
  const store = async (): Promise<void> => {
    child.stdin.write('\n');
    await once(child.stdout, 'data');
  };
  onTestFinished(end);
  await store();
  return { store, end };
}

describe.skipIf(lacks('root', 'volumes'))('Mirror', () => {
  const base = useOwnDisk();
  beforeEach(() => {
    isRemote = false;
    dir = fs.mkdtempSync(join(base(), 'disk/case-'));
    [source, target] = [join(dir, 'source'), join(dir, 'volume/target')];
    fs.mkdirSync(source);
    fs.mkdirSync(dirname(target));
  });

  it.skipIf(lacks('program:python3')).each(['this', 'another'])(
    'keeps every kind of entry and metadata of %s machine, on its worker thread',
    async (machine) => {
      makeOddFiles(source);
      fs.writeFileSync(at('--delete'), 'a dash');
      const setAttributes = `import os, struct
acl = struct.pack('<I' + 'HHi' * 5, 2, 1, 7, -1, 2, 5, 1234, 4, 5, -1, 16, 5, -1, 32, 0, -1)
os.setxattr('.', 'system.posix_acl_default', acl)
os.setxattr('sparse', 'system.posix_acl_access', acl)
os.setxattr('same', 'security.capability', struct.pack('<5I', 0x2000001, 1 << 10, 0, 0, 0))
os.setxattr('deep', 'trusted.note', b'x')
os.link('link', 'second-link', follow_symlinks=False)
os.chown('.', 999, 998)`;
      execFileSync('python3', ['-c', setAttributes], { cwd: source });
      const ask = serveSource(source, untilTestEnds());
      const link = { exchange: async (question?: Uint8Array | string) => (await ask(question as Uint8Array)).answer };
      const mirror = new Mirror(source, target, machine === 'this' ? {} : { link });
      await expect(mirror.copyAhead(AbortSignal.abort(), () => {})).rejects.toMatchObject({ code: 'aborted' });
      expect(fs.existsSync(target)).toBe(false);
      const progress: number[] = [];
      await mirror.copyAhead(never, (bytes) => progress.push(bytes));
      expectEqualTrees();
      expect(progress.at(-1)).toBeGreaterThan(0);

      // The write clears the copy's capability, and the new file's copy inherits an ACL that the source lacks.
      untilNextTick();
      overwrite(join(target, 'same'), Buffer.from('S'), 0);
      fs.writeFileSync(join(dir, 'plain'), 'moved in');
      fs.renameSync(join(dir, 'plain'), at('plain'));
      await mirror.finish(never);
      expectEqualTrees();
      expect(fs.lstatSync(join(target, 'second-link')).ino).toBe(fs.lstatSync(join(target, 'link')).ino);
    },
  );

  it('measures allocated bytes, and hard links once', async () => {
    makeOddFiles(source);
    const size = await measureTree(source, never);
    expect(size.bytes).toBe(Number.parseInt(run('du -sB1 .'), 10));
    expect(size.files).toBe(run('find . -printf x').length);
    const one = new MirrorWorker().measure({ path: at('link'), flag: newFlag() });
    expect(one).toMatchObject({ files: 1, bytes: fs.statSync(at('same')).blocks * 512 });
    expect(estimateLastPassMs([size, size])).toBeGreaterThan(estimateLastPassMs([size]));
  });

  it('measures many paths on one thread', async () => {
    const started = vi.fn();
    process.on('worker', started);
    onTestFinished(() => void process.off('worker', started));
    for (let i = 0; i < 3; i++) await measureTree(source, never);
    expect(started.mock.calls.length).toBeLessThanOrEqual(1);
  });

  it('leaves out sockets and devices', async () => {
    const server = createServer().listen(at('socket'));
    onTestFinished(() => void server.close());
    await once(server, 'listening');
    run('mknod null c 1 3; echo kept >file');
    mirrorHere().finish();
    expect(fs.readdirSync(target)).toEqual(['file']);
  });

  it('reads only what changed, and finds changes that keep the size and the time', () => {
    run('mkdir a b; echo 111 >a/f; echo 222 >b/f; echo 333 >restored; seq 9999 >idle; touch -d @5 a/f b/f restored');
    const mirror = mirrorHere();
    mirror.copyAhead();
    expect(mirror.copyAhead()).toBe(0);
    run('mv a c; mv b a; mv c b; echo 444 >restored; touch -d @5 restored');
    expect(mirror.finish()).toBe(2 * 3 * 4);
    expectEqualTrees();
  });

  it('reads a file again whose ctime was within the margin', () => {
    run('echo 111 >file');
    const equal = new Map<number, string>();
    const readWithMargin = (marginMs: number): number => {
      let read = 0;
      untilNextTick();
      onePass('ahead', { equal, marginMs, onStep: (bytes = 0) => void (read += bytes) });
      return read;
    };
    expect([3_600_000, 3_600_000, 0, 0].map(readWithMargin)).toEqual([4, 4, 4, 0]);
  });

  it('resumes by content, and writes only the blocks that differ', () => {
    fs.writeFileSync(at('db'), bytesOf(3 * MIB + 5, 1));
    fs.linkSync(at('db'), at('db2'));
    mirrorHere().copyAhead();
    for (const position of [0, MIB - 1, 3 * MIB + 4]) overwrite(join(target, 'db'), Buffer.from('!'), position);
    run(`touch -r ../../source/db db`, target);
    const written = (): number => Number(/wchar: (\d+)/.exec(fs.readFileSync('/proc/thread-self/io', 'utf8'))?.[1]);
    const before = written();
    onePass('last');
    // Two whole blocks, and the five bytes of the last.
    expect(Math.floor((written() - before) / 4096)).toBe(2);
    expectEqualTrees();
  });

  it('gets from another machine only the ranges that a power cut has torn, although sizes and times are right', () => {
    isRemote = true;
    fs.writeFileSync(at('film'), bytesOf(4 * MIB, 1));
    run('truncate -s 1T sparse; echo end >>sparse; mkdir many; cd many; seq 2100 | xargs touch');
    onePass('ahead');
    expect(fs.readdirSync(join(target, 'many'))).toHaveLength(2100);
    expect(run('tail -c 4 sparse', target)).toBe('end\n');
    run('rm -r sparse many');
    overwrite(join(target, 'film'), Buffer.alloc(4096), MIB);
    run('touch -r ../../source/film film', target);
    sentBytes = 0;
    onePass('ahead');
    expect(Math.floor(sentBytes / MIB)).toBe(1);
    expectEqualTrees();
  });

  it('with readsBack, trusts a file only after a pass has found it equal', () => {
    run('echo 111 >file');
    const equal = new Map<number, string>();
    const read = (): number => {
      let sum = 0;
      untilNextTick();
      onePass('ahead', { equal, readsBack: true, onStep: (bytes = 0) => void (sum += bytes) });
      return sum;
    };
    expect([read(), read(), read()]).toEqual([4, 4, 0]);
  });

  it('serves nothing outside its tree, and takes no name that leads out of the target', async () => {
    run(`echo mine >../secret; ln -s ${dir} out; touch file`);
    const server = new SourceServer(source, 0);
    const list = (...path: string[]) => decodeCbor(server.answer(encodeCbor({ ask: 'list', path, from: 0 })), MIB);
    expect(list('out')).toEqual({ ok: true, value: {} });
    for (const name of ['..', 'out/', '']) {
      expect(() => list(name)).toThrow(expect.objectContaining({ code: 'invalid_input' }));
      const top = remoteSource((question) => {
        const answer = server.answer(question);
        return Buffer.from(question).includes('list') ? encodeCbor({ value: [name] }) : answer;
      }, false);
      expect(() => top.withDirectory(({ names }) => names())).toThrow(
        expect.objectContaining({ code: 'invalid_input' }),
      );
    }
    const property = fc.property(fc.oneof(fc.uint8Array(), fc.jsonValue().map(encodeCbor)), (bytes) => {
      expect(() => server.answer(bytes)).toThrow(expect.objectContaining({ code: 'invalid_input' }));
      expect(() => remoteSource(() => bytes, false)).toThrow(/description of a file|ESTALE/);
    });
    await fc.assert(property, { numRuns: 100, seed: 1 });
  });

  it('follows new holes', () => {
    fs.writeFileSync(at('db'), bytesOf(2 * MIB, 1));
    const mirror = mirrorHere();
    mirror.copyAhead();
    run('fallocate --punch-hole -o 8192 -l 1M db; truncate -s 1500000 db; truncate -s 3M db');
    mirror.finish();
    expectEqualTrees();
    expect(fs.statSync(join(target, 'db')).blocks * 512).toBeLessThan(MIB / 2);
  });

  it.skipIf(lacks('program:python3'))('finds writes through a mapping, and refuses while it exists', async () => {
    // On another file system, whose flush does not clean the source's pages.
    target = join(base(), 'mapped');
    fs.writeFileSync(at('db'), Buffer.alloc(8192));
    const writer = await mapFile(at('db'));
    const mirror = mirrorHere();
    mirror.copyAhead();
    await writer.store();
    expect(mirror.finish).toThrow(/still has ".*source\/db" open for writing/);
    mirror.copyAhead();
    await writer.store();
    await writer.end();
    mirror.finish();
    expect(fs.readFileSync(join(target, 'db'))[0]).toBe(3);
  });

  it.skipIf(lacks('program:python3'))('does not trust the times of tmpfs', async () => {
    mountTmpfs(source, '1m');
    try {
      fs.writeFileSync(at('db'), Buffer.alloc(8192));
      const writer = await mapFile(at('db'));
      const mirror = mirrorHere();
      mirror.copyAhead();
      await writer.store();
      await writer.end();
      mirror.finish();
      expect(fs.readFileSync(join(target, 'db'))[0]).toBe(2);
    } finally {
      execFileSync('umount', ['-l', source]);
    }
  });

  it.each([
    ['echo 222 >d/f; touch -d @5 d/f', 'd/f'],
    ['echo >>d/f', 'd/f'],
    ['chmod 600 d/f', 'd/f'],
    ['rm d/f', 'd/f'],
    ['touch d/new', 'd/new'],
    ['ln -f d/f d/g', 'd/g'],
    ['cp -p d/x d/z; mv d/z d/y', 'd/y'],
    ['ln -sfn g d/link', 'd/link'],
    ['chown 7 d', 'd'],
  ])('the verification names the path after `%s`, and changes nothing', (change, path) => {
    run('mkdir d; cd d; echo 111 | tee f g >x; ln x y; ln -s f link; touch -d @5 f g x');
    const equal = new Map<number, string>();
    untilNextTick();
    onePass('ahead', { equal });
    const before = describeTree(target);
    run(change);
    for (isRemote of [false, true]) expect(() => onePass('verify', { equal })).toThrow(`"${at(path)}" differs`);
    expect(describeTree(target)).toEqual(before);
  });

  it('never writes through a symbolic link in the target', () => {
    run('mkdir outside; echo mine >outside/f', dir);
    const before = describeTree(join(dir, 'outside'));
    fs.symlinkSync(join(dir, 'outside'), target);
    run(`ln -s ${dir}/outside d; ln -s ${dir}/outside gone; ln -s ${dir}/outside/f f`);
    const mirror = mirrorHere();
    mirror.copyAhead();
    run('rm d f gone; mkdir d; echo new | tee f >d/f');
    mirror.finish();
    expectEqualTrees();
    expect(describeTree(join(dir, 'outside'))).toEqual(before);
  });

  it('throws disk_full, continues with more space, and stops when the mount has gone', () => {
    fs.writeFileSync(at('large'), bytesOf(MIB, 1));
    const mirror = mirrorHere();
    mountTmpfs(dirname(target), '256k');
    try {
      expect(mirror.copyAhead).toThrow(expect.objectContaining({ code: 'disk_full' }));
      execFileSync('mount', ['-o', 'remount,size=2m', dirname(target)]);
      mirror.copyAhead();
      expectEqualTrees();
    } finally {
      execFileSync('umount', ['-l', dirname(target)]);
    }
    expect(mirror.finish).toThrow(/unmounted/);
    expect(fs.readdirSync(dirname(target))).toEqual([]);
  });

  it('refuses a missing source or parent, and trees that contain each other', () => {
    run('echo kept >file');
    const mirror = mirrorHere();
    mirror.copyAhead();
    fs.renameSync(source, join(target, 'inner'));
    expect(mirror.finish).toThrow(expect.objectContaining({ code: 'not_found' }));
    source = join(target, 'inner');
    expect(mirrorHere().finish).toThrow(/contains the other/);
    target = join(source, 'copy');
    expect(mirrorHere().finish).toThrow(/contains the other/);
    target = join(dir, 'missing/target');
    expect(mirrorHere().finish).toThrow(expect.objectContaining({ code: 'not_found' }));
    expect(fs.readdirSync(source)).toEqual(['file']);
  });

  // Few names, sizes and times, so that different files often look alike.
  const anyPath = fc.constantFrom('a', 'b', 'c', 'a/a', 'a/b', 'b/a', 'b/b');
  const CHANGES: Record<string, (path: string, other: string, n: number) => void> = {
    write: (path, _, n) => {
      if (fs.lstatSync(path, { throwIfNoEntry: false })?.isSymbolicLink()) return;
      fs.writeFileSync(path, Buffer.alloc(n % 4 === 0 ? 9000 : 5000, n));
      fs.utimesSync(path, 5, 5);
    },
    truncate: (path, _, n) => fs.truncateSync(path, n * 10),
    mkdir: (path) => fs.mkdirSync(path),
    remove: (path) => fs.rmSync(path, { recursive: true }),
    rename: (path, other) => fs.renameSync(path, other),
    swap: (path, other) => {
      fs.renameSync(path, at('swapped'));
      fs.renameSync(other, path);
      fs.renameSync(at('swapped'), other);
    },
    link: (path, other) => {
      fs.linkSync(path, at('linked'));
      fs.renameSync(at('linked'), other);
    },
    symlink: (path, _, n) => fs.symlinkSync(`missing-${n % 2}`, path),
    chown: (path, _, n) => fs.lchownSync(path, n, n),
  };
  const anyChange = fc.tuple(fc.constantFrom('write', ...Object.keys(CHANGES)), anyPath, anyPath, fc.nat(255));
  /** A change is made after that many steps of the pass, or else after the pass. */
  const anyPass = fc.array(fc.tuple(fc.nat(30), anyChange), { minLength: 3, maxLength: 10 });

  it.each(['this', 'another'])(
    'ends equal after any changes on %s machine during and between passes',
    async (machine) => {
      isRemote = machine === 'another';
      const apply = ([kind, path, other, n]: [string, string, string, number]): void => {
        try {
          CHANGES[kind]?.(at(path), at(other), n);
        } catch (error) {
          if (!hasErrno(error, 'ENOENT', 'EEXIST', 'EISDIR', 'ENOTDIR', 'ENOTEMPTY', 'EINVAL', 'EPERM')) throw error;
        }
      };
      const property = fc.property(fc.array(anyPass, { minLength: 1, maxLength: 2 }), (passes) => {
        for (const top of [source, target]) fs.rmSync(top, { recursive: true, force: true });
        for (const name of ['a', 'b']) fs.mkdirSync(at(name), { recursive: true });
        for (const [n, name] of ['a/a', 'b/a', 'b/b'].entries()) apply(['write', name, '', n + 1]);
        fs.linkSync(at('a/a'), at('c'));
        const equal = new Map<number, string>();
        for (const changes of passes) {
          let step = 0;
          const onStep = (): void => {
            const due = changes.filter(([when]) => when === step);
            if (due.length > 0) untilNextTick();
            for (const [, change] of due) apply(change);
            step++;
          };
          untilNextTick();
          onePass('ahead', { equal, onStep });
          untilNextTick();
          for (const [when, change] of changes) if (when >= step) apply(change);
        }
        onePass('last', { equal });
        expectEqualTrees();
        onePass('verify', { equal });
      });
      await fc.assert(property, { numRuns: 40 });
    },
  );
});
