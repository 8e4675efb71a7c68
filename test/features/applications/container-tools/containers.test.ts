import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeEach, describe, expect, it, vi } from 'vitest';
import { bytePipe } from '#driver/byte-pipe.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import { createSetLocks } from '#features/data/backup/service/set-locks.ts';
import { createAccessServer, type ServerDependencies } from '#features/applications/container-tools/server.ts';
import { dataSetOf } from '#model/backups.ts';
import { encodeCbor } from '#model/cbor.ts';
import { readUpTo } from '#model/read-up-to.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ContainerAccess } from '#ports/container-access.ts';
import type { Runtime } from '#ports/runtime.ts';

// Access to a container, against a fake engine and the real locks of backups.

const MIB = 1024 * 1024;
const NEVER = new AbortController().signal;
const dataDir = mkdtempSync(join(tmpdir(), 'task-org-containers-'));
afterAll(() => rmSync(dataDir, { recursive: true }));

function startWrite(onPiece: (signal: AbortSignal) => unknown = () => {}) {
  const world = { writtenBytes: 0, isFrozen: false, state: 'running' };
  const container: Partial<ContainerAccess> = {
    isHalted: () => world.isFrozen,
    write: async (_directory, archive, _asUser, signal) => {
      for await (const piece of archive) {
        world.writtenBytes += piece.length;
        await onPiece(signal);
      }
    },
  };
  const runtime = { access: async () => container } as unknown as Runtime;
  const locks = createSetLocks();
  const betweenBackups = vi.fn<ServerDependencies['betweenBackups']>(locks.run);
  const flush = vi.fn<ServerDependencies['flush']>();
  const peer = {
    state: () => ({ tasks: new Map([['t', { spec: { name: 'db', group: 'shared' } }]]) }),
    replicas: () => [{ taskId: 't', slot: 0, state: world.state }],
  } as unknown as ServerDependencies['peer'];
  const [client, far] = bytePipe(() => {});
  const request = { action: 'write', taskId: 't', slot: 0, replicaId: 'r', path: '/data', asUser: false };
  const done = createAccessServer({ peer, runtime: () => runtime, dataDir, betweenBackups, flush })(
    encodeCbor(request),
    far,
    NEVER,
  );
  const send = async (): Promise<void> => {
    await client.write(new Uint8Array(3 * MIB));
    await client.end();
    await done;
  };
  return { world, runtime, locks, betweenBackups, flush, client, done, send };
}

it.each([
  ['db', 1],
  ['shared', 2],
])('waits for a backup of %s, whose pause is no fence', async (owner, locksAskedFor) => {
  const { world, locks, betweenBackups, send } = startWrite();
  const backup = Promise.withResolvers<void>();
  void locks.run(dataSetOf(owner, 0), NEVER, () => backup.promise);
  world.isFrozen = true;
  const sent = send();
  await expect.poll(() => betweenBackups.mock.calls.length).toBe(locksAskedFor);
  expect(world.writtenBytes).toBe(0);
  world.isFrozen = false;
  backup.resolve();
  await sent;
  expect(world.writtenBytes).toBe(3 * MIB);
});

it("succeeds only once its group's volume is flushed", async () => {
  const { world, flush, send } = startWrite();
  flush.mockImplementation(async (set) => {
    if (set === dataSetOf('shared', 0)) throw new Error(`no flush of ${world.writtenBytes / MIB} MiB`);
  });
  await expect(send()).rejects.toThrow('no flush of 3 MiB');
});

it('holds back backups and health checks while it writes', async () => {
  const seen: [string, number | boolean][] = [];
  let backup: Promise<unknown> | undefined;
  const { world, runtime, locks, send } = startWrite(() => {
    backup ??= locks.run(dataSetOf('shared', 0), NEVER, async () => seen.push(['backup', world.writtenBytes]));
    if (seen.length === 0) seen.push(['checks wait', pausesOf(runtime).isPaused('r')]);
  });
  await send();
  await backup;
  expect(Object.fromEntries(seen)).toEqual({ 'checks wait': true, backup: 3 * MIB });
  expect(pausesOf(runtime).isPaused('r')).toBe(false);
});

it.each([
  [0, 'nothing was written'],
  [1, 'the transfer is incomplete'],
  [3, 'may not have the files'],
])('stops and fails when the replica is fenced after %i MiB', async (mib, message) => {
  const { world, send } = startWrite(() => {
    world.isFrozen = world.writtenBytes >= mib * MIB;
  });
  world.isFrozen = mib === 0;
  await expect(send()).rejects.toThrow(message);
  expect(world.writtenBytes).toBe(mib * MIB);
});

it('gives up when the replica stops', async () => {
  const { world, send } = startWrite((signal) => {
    world.state = 'stopping';
    return new Promise((_, reject) => signal.addEventListener('abort', reject));
  });
  await expect(send()).rejects.toThrow('the replica stopped');
});

it('writes nothing of an interrupted upload, and leaves no file behind', async () => {
  const { world, client, done } = startWrite();
  await client.write(new Uint8Array(MIB));
  client.abort(new Error('the client left'));
  await expect(done).rejects.toThrow('the client left');
  expect(world.writtenBytes).toBe(0);
  expect(readdirSync(dataDir)).toEqual([]);
});

describe('an engine that answers late', () => {
  beforeEach(() => void vi.useFakeTimers({ toFake: ['setInterval', 'clearInterval'] }));
  afterEach(() => void vi.useRealTimers());

  /** The engine sends `first` of a download at once, and everything else after 30 s. */
  async function ask(action: string, cause: object | undefined, first: readonly Uint8Array[] = []): Promise<number> {
    const late = Promise.withResolvers<void>();
    const container: Partial<ContainerAccess> = {
      stat: (_path, signal) => unlessAborted(late.promise, signal).then(() => ({ kind: 'file', target: '' })),
      processes: (signal) => unlessAborted(late.promise, signal).then(() => ({ titles: [], processes: [] })),
      async *read(_path, signal) {
        yield* first;
        await unlessAborted(late.promise, signal);
        yield new Uint8Array(10);
      },
    };
    const runtime = { access: async () => container };
    const peer = { replicas: () => [{ taskId: 't', slot: 0, state: 'running', cause }] };
    const serve = createAccessServer({ peer, runtime: () => runtime } as unknown as ServerDependencies);
    const [client, far] = bytePipe(() => {});
    const request = { action, taskId: 't', slot: 0, replicaId: 'r', path: '/data', asUser: false };
    const [, answer] = await Promise.all([
      serve(encodeCbor(request), far, NEVER),
      readUpTo(client.source, MIB),
      vi.advanceTimersByTimeAsync(30_000).then(() => late.resolve()),
    ]);
    return answer.length;
  }

  it.each(['stat', 'read', 'processes'])('is awaited for %s, unless the replica is fenced', async (action) => {
    expect(await ask(action, undefined)).toBeGreaterThan(0);
    await expect(ask(action, { kind: 'frozen' })).rejects.toThrow('has lost its lease');
  });

  it('finishes a download that it has begun from a fenced replica', async () => {
    expect(await ask('read', { kind: 'frozen' }, [new Uint8Array(5)])).toBe(15);
  });
});
