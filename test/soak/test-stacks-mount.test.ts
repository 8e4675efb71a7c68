import { spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { open, readdir, readFile, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import * as fc from 'fast-check';
import { afterAll, afterEach, describe, expect, it, vi } from 'vitest';
import { readMounts } from '#adapters/host/mounts.ts';
import { readText } from '#adapters/host/sysfs.ts';
import { runProgram, tryProgram } from '#adapters/process/run-program.ts';
import {
  mountOverlay,
  mountSnapshot,
  type SnapshotMount,
  unmountBelow,
} from '#features/applications/test-stacks/mount/snapshot-mount.ts';
import type { ChunkId } from '#model/backups.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { openChunkFiles } from '#storage/chunks/chunk-files.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import { setXattr } from '#storage/snapshots/system-calls.ts';
import { makeOddFiles } from '#test/fixtures/odd-files.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { anyLargeTree, makeTree } from '#test/fixtures/random-trees.ts';
import { chunksIn, describeTree, never, treesForTest } from '#test/fixtures/trees.ts';

const MIB = 1024 * 1024;
const fixture = (name: string): string => fileURLToPath(new URL(`../fixtures/${name}`, import.meta.url));

/** An access list that lets one more user read. */
function readableBy(uid: number): Buffer {
  const entries = [
    [1, 6, -1],
    [2, 4, uid],
    [4, 0, -1],
    [0x10, 4, -1],
    [0x20, 0, -1],
  ] as const;
  return Buffer.from(Int32Array.of(2, ...entries.flatMap(([tag, rights, id]) => [tag | (rights << 16), id])).buffer);
}

describe.skipIf(lacks('root', 'file:/dev/fuse', 'ext4'))('a mounted backup', () => {
  const { trees, dir, end } = treesForTest();
  const store = openChunkFiles(chunksIn(dir));
  const deps = { blobs: { chunkOptions: chunksIn(dir) }, log: SILENT_LOG };
  const mounts: SnapshotMount[] = [];
  const fresh = (): string => fs.mkdtempSync(join(dir, 'a b,c:'));
  const raw = (id: ChunkId): Uint8Array => store.raw(id) as Uint8Array;
  const mountPoints = (): string[] => readMounts().flatMap(({ point }) => (point.startsWith(dir) ? point : []));
  const sh = (cwd: string, script: string): Promise<string> => runProgram(['sh', '-ec', `cd "$0"; ${script}`, cwd]);
  const servers = (): number[] =>
    (readText(`/proc/self/task/${process.pid}/children`) ?? '')
      .split(' ')
      .filter((pid) => readText(`/proc/${pid}/cmdline`)?.includes('mount/server-main'))
      .map(Number);

  afterEach(async () => {
    for (const mount of mounts.splice(0)) await mount.unmount();
    await unmountBelow(dir);
    expect([mountPoints(), servers()]).toEqual([[], []]);
  });
  afterAll(() => Promise.all([store.close(), end()]));

  async function capture(path: string): Promise<ChunkId> {
    return (await trees.capture({ set: path, parts: [{ name: 'work', path }], previous: null }, never)).root;
  }

  async function mounted(path: string, fetch: SnapshotSource['fetch'] = async (ids) => ids.map(raw)) {
    const [lower, changes, top] = [fresh(), fresh(), fresh()];
    const mount = await mountSnapshot(deps, { root: await capture(path), fetch }, 'work', lower, never);
    mounts.push(mount);
    await mountOverlay(lower, changes, top);
    return { mount, lower, changes, top };
  }

  /** In another process, because this one supplies the chunks. */
  async function described(...paths: string[]): Promise<string[][]> {
    const script = `const { describeTree } = await import(process.argv[1]);
      console.log(JSON.stringify(process.argv.slice(2).map(describeTree)));`;
    const argv = [process.execPath, '--input-type=module', '-e', script, fixture('trees.ts'), ...paths];
    return JSON.parse(await runProgram(argv));
  }

  it('shows random trees as they were, also through an overlay, except for the marks of another overlay', async () => {
    const original = fresh();
    makeOddFiles(original);
    for (const [i, tree] of (await fc.sample(anyLargeTree, { seed: 129, numRuns: 12 })).entries()) {
      fs.mkdirSync(join(original, `${i}`));
      makeTree(join(original, `${i}`), tree);
    }
    fs.chownSync(original, 12, 34);
    fs.chmodSync(original, 0o2750);
    fs.utimesSync(original, 5, 5);
    setXattr(undefined, original, { name: 'system.posix_acl_default', value: readableBy(77) });
    const all = describeTree(original);
    const expected = all
      .filter((line) => !/ 2\d{4} \d+:\d+ /.test(line))
      .map((line) => line.replace(/trusted\.overlay\.opaque=79 ?/, ''));
    expect(expected.length).toBeLessThan(all.length);
    const { mount, lower, top } = await mounted(original);
    expect(await described(lower, top)).toEqual([expected, expected]);
    const links = 'find . -type f -printf "%n %p\\n" | LC_ALL=C sort';
    expect(await sh(top, links)).toBe(await sh(original, links));
    expect(mount.readError()).toBeUndefined();
  });

  it('reads any range of a file that has thousands of holes', async () => {
    const original = fresh();
    const fd = fs.openSync(join(original, 'file'), 'w+');
    const STRIDE = 128 * 1024;
    // More pieces than one row of the index holds.
    for (let i = 0; i < 2500; i++) fs.writeSync(fd, randomBytes(4096), 0, 4096, i * STRIDE);
    fs.writeSync(fd, randomBytes(3 * MIB + 1), 0, 3 * MIB + 1, 2500 * STRIDE);
    const { size } = fs.fstatSync(fd);
    const { top } = await mounted(original);
    const file = await open(join(top, 'file'));
    const anyRange = fc.tuple(fc.oneof(fc.nat(size), fc.integer({ min: size - 4 * MIB, max: size + 9 })), fc.nat(MIB));
    for (const [position, length] of await fc.sample(anyRange, { seed: 129, numRuns: 100 })) {
      const [expected, actual] = [Buffer.alloc(length), Buffer.alloc(length)];
      expect((await file.read(actual, { position })).bytesRead).toBe(fs.readSync(fd, expected, { position }));
      expect(actual.equals(expected), `${length} bytes at ${position}`).toBe(true);
    }
    fs.closeSync(fd);
    await file.close();
  });

  it('fetches no content for a rename, a change of owner or a write to another file, and stores little', async () => {
    const original = fresh();
    await sh(original, 'mkdir photos; echo one > note; ln note alias; truncate -s 1G holes; echo end >> holes');
    for (let i = 0; i < 8; i++) fs.writeFileSync(join(original, `photos/${i}`), randomBytes(2 * MIB));
    let fetchedBytes = 0;
    const { top, changes } = await mounted(original, async (ids) => {
      for (const id of ids) fetchedBytes += raw(id).length;
      return ids.map(raw);
    });
    await sh(top, 'mv photos album; chown -R 7:8 .; echo two >> note; echo more >> holes; rm album/0');
    expect(await sh(top, 'cat alias; tail -c 9 holes; stat -c %u album/1')).toBe('one\ntwo\nend\nmore\n7\n');
    expect(fetchedBytes).toBeLessThan(MIB);
    expect(Number.parseInt(await sh(changes, 'du -sk .'), 10)).toBeLessThan(2048);
    await sh(top, `cmp album/1 "${original}/photos/1"`);
  });

  it('runs a program, which the kernel maps, and applies modes and access lists to other users', async () => {
    const original = fresh();
    await sh(original, 'chmod 755 . ..; cp /bin/cat .; echo secret > own; chown 71 own; chmod 600 own');
    setXattr(undefined, join(original, 'own'), { name: 'system.posix_acl_access', value: readableBy(72) });
    const { lower, top } = await mounted(original);
    for (const at of [lower, top]) {
      const readAs = async (uid: number): Promise<string> =>
        (await tryProgram(['env', join(at, 'cat'), join(at, 'own')], { uid, gid: uid })).stdout;
      expect([await readAs(71), await readAs(72), await readAs(73)]).toEqual(['secret\n', 'secret\n', '']);
    }
  });

  it('lists a folder that spans many leaves, and answers a second reader from the kernel', async () => {
    const original = fresh();
    await sh(original, 'mkdir -p a b/c; touch z; cd a; seq 3000 | xargs touch; cd ../b/c; seq 500 | xargs mkdir');
    fs.writeFileSync(join(original, 'photo'), randomBytes(MIB));
    const { mount, lower } = await mounted(original);
    const look = 'find . -printf "%y %p\\n" | sort; cksum photo; ls -a b; test ! -e absent';
    expect(await sh(lower, look)).toBe(await sh(original, look));
    expect(await readdir(lower)).toEqual(['a', 'b', 'photo', 'z']);
    const [server = 0] = servers();
    const writes = (): string | undefined => /syscw: \d+/.exec(fs.readFileSync(`/proc/${server}/io`, 'utf8'))?.[0];
    const before = writes();
    await sh(lower, 'cksum photo; test ! -e absent; stat a b/c');
    expect([writes(), mount.readError()]).toEqual([before, undefined]);
  });

  it.each([
    ['missing', (): never => fs.readFileSync('/no such chunk') as never, /no such chunk/],
    ['damaged', (id: ChunkId): Uint8Array => raw(id).map((byte, i) => (i === 999 ? ~byte : byte)), /is damaged/],
  ])('fails only the reads that need a %s chunk, until it is back', async (_, spoil, reason) => {
    const original = fresh();
    const content = randomBytes(4 * MIB);
    for (const name of ['file', 'other']) fs.writeFileSync(join(original, name), name === 'file' ? content : name);
    let lost: ChunkId | 'none' | undefined;
    const { mount, top } = await mounted(original, async (ids) => {
      lost ??= ids.find((id) => raw(id).length > 60_000);
      return ids.map((id) => (id === lost ? spoil(id) : raw(id)));
    });
    await expect(readFile(join(top, 'file'))).rejects.toMatchObject({ code: 'EIO' });
    await expect.poll(mount.readError).toMatch(reason);
    await sh(top, `cmp -i ${2 * MIB} file "${original}/file"; cmp other "${original}/other"`);
    lost = 'none';
    expect((await readFile(join(top, 'file'))).equals(content)).toBe(true);
  });

  it("serves the agent's own reads when they fill its thread pool, and fails a synchronous one", async () => {
    const original = fresh();
    const contents = Array.from({ length: 17 }, () => randomBytes(MIB));
    for (const [i, content] of contents.entries()) fs.writeFileSync(join(original, `${i}`), content);
    const { top } = await mounted(original);
    const read = await Promise.all(contents.slice(0, 16).map((_, i) => readFile(join(top, `${i}`))));
    expect(read.every((content, i) => contents[i]?.equals(content))).toBe(true);
    expect(() => fs.readFileSync(join(top, '16'))).toThrow();
  });

  it('falls back to a plain overlay where the kernel refuses its options', async () => {
    const [original, programs] = [fresh(), fs.mkdtempSync(join(dir, 'bin-'))];
    await sh(original, 'echo one > note');
    const refusing = `#!/bin/sh\ncase "$*" in *metacopy*) exit 32;; esac\nPATH='${process.env.PATH}' exec mount "$@"\n`;
    fs.writeFileSync(join(programs, 'mount'), refusing, { mode: 0o755 });
    vi.stubEnv('PATH', `${programs}:${process.env.PATH}`);
    const { top } = await mounted(original).finally(() => vi.unstubAllEnvs());
    expect(
      readMounts()
        .find(({ point }) => point === top)
        ?.options.join(),
    ).not.toContain('volatile');
    expect(await sh(top, 'echo two >> note; cat note')).toBe('one\ntwo\n');
  });

  it('leaves nothing after a refusal or an abort', async () => {
    const root = await capture(fresh());
    const source: SnapshotSource = { root, fetch: async (ids) => ids.map(raw) };
    await expect(mountSnapshot(deps, source, 'volume/x', fresh(), never)).rejects.toThrow('has no part volume/x');
    await expect(mountSnapshot(deps, source, 'work', join(dir, 'absent'), never)).rejects.toThrow('ENOENT');
    const foreign = { ...source, dataKeys: [new Uint8Array(32)] };
    await expect(mountSnapshot(deps, foreign, 'work', fresh(), never)).rejects.toMatchObject({ code: 'refused' });
    const stop = new AbortController();
    const fetch = (): Promise<never> => new Promise(() => stop.abort(new Error('enough')));
    await expect(mountSnapshot(deps, { root, fetch }, 'work', fresh(), stop.signal)).rejects.toThrow('enough');
    expect([mountPoints(), servers()]).toEqual([[], []]);
  });

  it('reports the death of its server', async () => {
    const { mount, top } = await mounted(fresh());
    process.kill(servers()[0] as number, 'SIGKILL');
    expect(await mount.failed).toContain('SIGKILL');
    await expect(stat(join(top, 'any'))).rejects.toMatchObject({ code: 'ENOTCONN' });
  });

  // The limit is below the time after which the server gives up on an agent that does not answer.
  it('lets a killed agent end while it waits for its own mount, and removes the dead mounts', async () => {
    const [original, lower] = [fresh(), fresh()];
    fs.writeFileSync(join(original, 'file'), randomBytes(MIB));
    const argv = [fixture('stalled-mount.ts'), dir, await capture(original), lower];
    const agent = spawn(process.execPath, argv, { stdio: ['ignore', 'pipe', 'inherit'] });
    await once(agent.stdout, 'data');
    await mountOverlay(lower, fresh(), fresh());
    agent.kill('SIGKILL');
    await once(agent, 'exit');
    await expect(stat(join(lower, 'any'))).rejects.toMatchObject({ code: 'ENOTCONN' });
    await unmountBelow(lower);
    expect(mountPoints()).toHaveLength(1);
  }, 60_000);
});
