import { execFileSync } from 'node:child_process';
import * as fs from 'node:fs';
import { constants, tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterEach, beforeEach, describe, expect, onTestFinished, test } from 'vitest';
import { ROOT_ID } from '#adapters/host/fuse-messages.ts';
import { FileSystem } from '#features/data/live-folders/fuse/file-system.ts';
import {
  type Context,
  ERESTART,
  initReply,
  MAX_DATA_BYTES,
  messageReader,
  OP,
  type Request,
  reply,
  struct,
} from '#features/data/live-folders/fuse/protocol.ts';
import { Translator } from '#features/data/live-folders/fuse/translator.ts';
import type { ServerConfig } from '#features/data/live-folders/model.ts';
import { frame } from '#model/framing.ts';
import { createRng } from '#model/random.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The requests that a kernel sends, with the application's changes between them.

const { EACCES, EINVAL, EIO, ENOTDIR, EROFS, ESTALE } = constants.errno;
const { O_RDWR, O_WRONLY } = fs.constants;
let dir: string;
const inFolder = (name: string): string => join(dir, 'volume', 'content', name);

/** A mount without a kernel. `connect` gives it a new server. */
function serve(more: Partial<ServerConfig> = {}) {
  const access = { uid: 1000, gid: 1000, mode: 0o750 };
  const mount = new Translator({ access, ...(more.hasRealOwners && { volume: 'data' }) }, () => {});
  const newServer = () => new FileSystem({ volume: join(dir, 'volume'), names: ['content'], ...more });
  let server = newServer();
  mount.onConnected(server.rootIdentity);
  onTestFinished(() => server.close());
  const connect = (): void => {
    server.close();
    mount.onDisconnected();
    server = newServer();
    mount.onConnected(server.rootIdentity);
  };
  const answer = (request: Request): Buffer => {
    const outgoing = mount.answerAlone(request, true) ?? mount.prepare(request, true);
    if (Buffer.isBuffer(outgoing)) return outgoing;
    if (typeof outgoing === 'number') return reply(1n, outgoing);
    const finished = outgoing.finish(Buffer.concat(server.answer(request, outgoing.context)));
    return outgoing.early ?? finished;
  };
  const requestOf = (opcode: number, nodeId: bigint, parts: (Buffer | string)[]): Request => {
    const body = Buffer.concat(parts.map((part) => (typeof part === 'string' ? Buffer.from(`${part}\0`) : part)));
    return { opcode, nodeId, unique: 1n, uid: 1000, gid: 1001, body };
  };
  const ask = (opcode: number, nodeId: bigint, ...parts: (Buffer | string)[]) => {
    const out = answer(requestOf(opcode, nodeId, parts));
    return { errno: Math.abs(out.readInt32LE(4)), body: out.subarray(16) };
  };
  /** Sends what no kernel would. */
  const askServer = (opcode: number, context: Context, ...parts: (Buffer | string)[]): number =>
    Math.abs(server.answer(requestOf(opcode, ROOT_ID, parts), context)[0].readInt32LE(4));
  const lookUp = (name: string, parent = ROOT_ID): bigint => ask(OP.lookup, parent, name).body.readBigUInt64LE(0);
  /** Returns the node, and what names its open file in a request. */
  const create = (name: string, mode = 0o600) => {
    const { body } = ask(OP.create, ROOT_ID, struct(16, O_WRONLY, mode), name);
    return { node: body.readBigUInt64LE(0), handle: body.subarray(128, 136) };
  };
  return { ask, askServer, lookUp, create, connect };
}

describe.skipIf(lacks('linux'))('the file server of a live folder', () => {
  beforeEach(() => {
    dir = fs.mkdtempSync(join(tmpdir(), 'live-'));
    fs.mkdirSync(inFolder('sub'), { recursive: true });
    fs.mkdirSync(join(dir, 'outside'));
    fs.writeFileSync(join(dir, 'outside', 'secret'), 'secret');
  });
  afterEach(() => fs.rmSync(dir, { recursive: true }));

  test('follows no link that replaces a directory or a file after its lookup', () => {
    const { ask, lookUp } = serve();
    fs.writeFileSync(inFolder('file'), '');
    const [sub, file] = [lookUp('sub'), lookUp('file')];
    for (const name of ['sub', 'file']) fs.rmSync(inFolder(name), { recursive: true });
    fs.symlinkSync(join(dir, 'outside'), inFolder('sub'));
    fs.symlinkSync(join(dir, 'outside', 'secret'), inFolder('file'));
    expect(ask(OP.lookup, sub, 'secret').errno).toBe(ESTALE);
    expect(ask(OP.open, file, struct(8, fs.constants.O_WRONLY | fs.constants.O_TRUNC)).errno).toBe(ESTALE);
    expect(ask(OP.lookup, lookUp('sub'), 'secret').errno).toBe(ENOTDIR);
    expect(ask(OP.open, lookUp('file'), struct(8)).errno).toBe(EACCES);
    ask(OP.setattr, lookUp('file'), struct(88, 8));
    expect(fs.readFileSync(join(dir, 'outside', 'secret'), 'utf8')).toBe('secret');
  });

  test('refuses a folder that is a link, names that leave a directory, and special files', () => {
    fs.symlinkSync(join(dir, 'outside'), inFolder('link'));
    expect(() => serve({ names: ['content', 'link'] })).toThrow('ENOTDIR');
    const { ask, lookUp } = serve();
    for (const name of ['..', 'link/secret', '']) expect(ask(OP.lookup, ROOT_ID, name).errno).toBe(EINVAL);
    execFileSync('mkfifo', [inFolder('pipe')]);
    expect(ask(OP.open, lookUp('pipe'), struct(8)).errno).toBe(EACCES);
  });

  test('keeps an open file usable after the application has moved it away', () => {
    const { ask, create } = serve();
    const { node, handle } = create('scan');
    fs.renameSync(inFolder('scan'), join(dir, 'volume', 'taken'));
    expect(ask(OP.write, node, handle, struct(32, 0n, 2), Buffer.from('ab')).errno).toBe(0);
    expect([OP.getattr, OP.flush, OP.release].map((op) => ask(op, node, handle).errno)).toEqual([0, 0, 0]);
    expect(fs.readFileSync(join(dir, 'volume', 'taken'), 'utf8')).toBe('ab');
  });

  test('fails the close of a file that an earlier server opened', () => {
    const { ask, create, connect } = serve();
    const { node, handle } = create('scan');
    connect();
    expect(ask(OP.write, node, handle, struct(32, 0n, 2), Buffer.from('ab')).errno).toBe(EIO);
    expect(ask(OP.flush, node, handle).errno).toBe(EIO);
  });

  test('fails the close of a file whose write failed after it was answered', () => {
    const { ask, create } = serve();
    const { node, handle } = create('large');
    const write = (at: bigint) =>
      ask(OP.write, node, handle, struct(32, at, MAX_DATA_BYTES), Buffer.alloc(MAX_DATA_BYTES));
    const tooFar = 2n ** 63n - 1n;
    expect(write(tooFar).errno).not.toBe(0);
    expect(write(tooFar).errno).toBe(0);
    expect(write(0n).errno).not.toBe(0);
    expect(ask(OP.flush, node, handle).errno).not.toBe(0);
  });

  test('keeps node ids and read-only files through a new connection, and node ids through a restore', () => {
    const { ask, lookUp, connect } = serve();
    fs.writeFileSync(inFolder('sub/file'), 'text');
    const sub = lookUp('sub');
    const file = lookUp('file', sub);
    const handle = ask(OP.open, file, struct(8)).body.subarray(0, 8);
    connect();
    expect(String(ask(OP.read, file, handle, struct(32, 1n, 9)).body)).toBe('ext');
    ask(OP.readdirplus, sub, struct(40, 0n, 0n, 4096));
    fs.renameSync(inFolder(''), join(dir, 'old'));
    expect(ask(OP.lookup, sub, 'file').errno).toBe(ERESTART);
    fs.cpSync(join(dir, 'old'), inFolder(''), { recursive: true });
    connect();
    expect([lookUp('file', sub), lookUp('sub')]).toEqual([file, sub]);
    expect(ask(OP.read, file, handle, struct(32, 0n, 9)).errno).toBe(EIO);
    expect(ask(OP.readdirplus, sub, struct(40, 0n, 1n, 4096)).errno).toBe(EIO);
  });

  test("protects a running application's databases, but not the files beside them", () => {
    const databases = ['app.db', 'headed', 'pg/PG_VERSION', 'pg/1234', 'level/CURRENT', 'level/LOCK'];
    const others = ['config.yml', 'Thumbs.db', 'pg/postgresql.conf'];
    for (const path of [...databases, ...others]) {
      fs.mkdirSync(inFolder(dirname(path)), { recursive: true });
      fs.writeFileSync(inFolder(path), path === 'headed' ? 'SQLite format 3\0...' : '');
    }
    const refused = ({ ask, lookUp }: ReturnType<typeof serve>, flags: number): string[] =>
      [...databases, ...others].filter((path) => {
        const node = path.split('/').reduce((parent, name) => lookUp(name, parent), ROOT_ID);
        return ask(OP.open, node, struct(8, flags)).errno === EROFS;
      });
    const running = serve({ protectsDatabases: true });
    expect(refused(running, O_RDWR)).toEqual(databases);
    expect(refused(running, 0)).toEqual([]);
    expect(refused(serve(), O_RDWR)).toEqual([]);
    expect(refused(serve({ isReadOnly: true }), O_RDWR)).toEqual([...databases, ...others]);
    const { ask, lookUp, create } = running;
    expect([
      ask(OP.create, ROOT_ID, struct(16, O_RDWR, 0o600), 'headed-wal').errno,
      ask(OP.unlink, lookUp('pg'), '1234').errno,
      ask(OP.rename, ROOT_ID, struct(8, ROOT_ID), 'config.yml', 'app.db').errno,
      ask(OP.rename, ROOT_ID, struct(8, ROOT_ID), 'pg', 'moved').errno,
      ask(OP.link, ROOT_ID, struct(8, lookUp('app.db')), 'alias').errno,
      ask(OP.setattr, lookUp('app.db'), struct(88, 8)).errno,
    ]).toEqual(Array(6).fill(EROFS));
    create('copy.db');
    expect(ask(OP.unlink, ROOT_ID, 'copy.db').errno).toBe(0);
  });

  test('lets a dump be moved or deleted, but no SQLite file that is open or has a journal', () => {
    const names = ['dump.sqlite3', 'old.db', 'open.db', 'logged.db'];
    for (const name of [...names, 'logged.db-wal']) fs.writeFileSync(inFolder(name), 'SQLite format 3\0...');
    const open = fs.openSync(inFolder('open.db'), 'r+');
    onTestFinished(() => fs.closeSync(open));
    const { ask } = serve({ protectsDatabases: true });
    const rename = (name: string): number => ask(OP.rename, ROOT_ID, struct(8, ROOT_ID), name, 'monday').errno;
    expect(['open.db', 'logged.db', 'dump.sqlite3'].map(rename)).toEqual([EROFS, EROFS, 0]);
    const unlink = (name: string): number => ask(OP.unlink, ROOT_ID, name).errno;
    expect(['open.db', 'logged.db', 'old.db', 'monday'].map(unlink)).toEqual([EROFS, EROFS, 0, 0]);
  });

  test('lists each entry with its type, so that no reader needs a blocking lstat', () => {
    const { ask } = serve();
    fs.writeFileSync(inFolder('file'), '');
    fs.symlinkSync('file', inFolder('link'));
    const { body } = ask(OP.readdirplus, ROOT_ID, struct(40, 1n, 0n, 4096));
    const types = [128, 288, 448, 608, 768].map((at) => [
      body.toString('latin1', at + 24, at + 24 + body.readUInt32LE(at + 16)),
      body.readUInt32LE(at + 20),
    ]);
    expect(Object.fromEntries(types)).toEqual({ '.': 4, '..': 4, sub: 4, file: 8, link: 10 });
  });

  test('answers random requests, and changes nothing outside the folder', () => {
    const rng = createRng('live-folder');
    const { askServer } = serve({ hasRealOwners: true });
    const umask = process.umask(0o022);
    onTestFinished(() => void process.umask(umask));
    fs.symlinkSync(join(dir, 'outside'), inFolder('link'));
    fs.symlinkSync(join(dir, 'outside', 'secret'), inFolder('secret'));
    const paths = [[], [], ['sub'], ['link'], ['secret'], ['link', 'secret'], ['..'], ['a']];
    const place = () => ({ names: rng.pick(paths) ?? [], identity: '' });
    const names = ['', '.', '..', 'a', 'b', '../../outside/secret', 'link/secret', 'link/new'];
    const outside = () => [fs.readdirSync(join(dir, 'outside')), fs.statSync(join(dir, 'outside', 'secret')).ctimeMs];
    const before = outside();
    const errors = new Set<number>();
    for (let i = 0; i < 3000; i++) {
      const fields = Array.from({ length: rng.pick([0, 1, 2, 4, 22]) ?? 0 }, () => rng.pick([0, 1, 9, 0o777, -1]) ?? 0);
      const parts = [struct(4 * fields.length, ...fields), rng.pick(names) ?? '', rng.pick(names) ?? ''];
      errors.add(askServer(rng.pick(Object.values(OP)) ?? 0, { target: place(), other: place(), handle: i }, ...parts));
    }
    expect([...errors]).toEqual(expect.arrayContaining([0, EINVAL, EIO, ESTALE]));
    expect(outside()).toEqual(before);
    execFileSync('chmod', ['-R', 'u+rwX', join(dir, 'volume')]);
  });

  test.skipIf(lacks('root'))(
    "gives a new file the container's user, or else its directory's owner, and no setuid bit",
    () => {
      fs.chownSync(inFolder(''), 911, 912);
      for (const [name, user] of [
        ['a', undefined],
        ['b', { uid: 33, gid: 34 }],
      ] as const) {
        const { ask, create } = serve({ user });
        const { node, handle } = create(name, 0o4700);
        ask(OP.release, node, handle);
      }
      expect(fs.statSync(inFolder('a'))).toMatchObject({ uid: 911, gid: 912, mode: 0o100700 });
      expect(fs.statSync(inFolder('b'))).toMatchObject({ uid: 33, gid: 34 });
    },
  );

  test.skipIf(lacks('root'))("gives a bind's new file to its creator, in the group of a setgid directory", () => {
    const { create } = serve({ hasRealOwners: true, user: { uid: 33, gid: 34 } });
    create('a');
    fs.chownSync(inFolder(''), 911, 912);
    fs.chmodSync(inFolder(''), 0o2775);
    create('b');
    expect(fs.statSync(inFolder('a'))).toMatchObject({ uid: 1000, gid: 1001 });
    expect(fs.statSync(inFolder('b'))).toMatchObject({ uid: 1000, gid: 912 });
  });
});

test.each([4096, 16_384, 65_536])(
  'with pages of %i bytes, the kernel asks for no more than a read returns',
  (bytes) => {
    expect(initReply(bytes, false).readUInt16LE(28) * bytes).toBe(MAX_DATA_BYTES);
  },
);

test.each([1, 3, 100])('messages are read from pieces of %i bytes', (size) => {
  const messages: string[] = [];
  const read = messageReader((message) => messages.push(String(message)));
  const bytes = Buffer.concat(['first', '2', 'the third'].map((text) => frame(Buffer.from(text))));
  for (let at = 0; at < bytes.length; at += size) read(bytes.subarray(at, at + size));
  expect(messages).toEqual(['first', '2', 'the third']);
});
