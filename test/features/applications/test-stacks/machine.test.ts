import { randomBytes } from 'node:crypto';
import * as fs from 'node:fs';
import { readdir, readFile, rm, symlink, writeFile } from 'node:fs/promises';
import { connect, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { once } from 'node:events';
import { afterAll, describe, expect, it, onTestFinished } from 'vitest';
import { createSystemClock } from '#adapters/clock/system-clock.ts';
import { resolveSubPath } from '#adapters/data-dir/sub-path.ts';
import { readMounts } from '#adapters/host/mounts.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { enforceAllowList } from '#features/applications/host-access/enforce.ts';
import { HostPaths } from '#features/applications/test-stacks/machine/host-paths.ts';
import { unmountBelow } from '#features/applications/test-stacks/mount/overlay.ts';
import { createTestStackDataService } from '#features/applications/test-stacks/machine/service.ts';
import { type TestStack, testStacks } from '#features/applications/test-stacks/model.ts';
import type { FeatureContext } from '#features/context.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';
import { dataSetOf } from '#model/backups.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { SILENT_LOG } from '#ports/log.ts';
import { createBlobService } from '#storage/blobs/blob-service.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { BlobDeps, BlobUser } from '#storage/blobs/types.ts';
import { SnapshotPaths } from '#storage/paths/snapshot-paths.ts';
import { chunkFilesOf, DataMachines } from '#test/fixtures/data-machines.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { keeperOf } from '#test/fixtures/space.ts';
import { chunksIn, describeTree, never } from '#test/fixtures/trees.ts';
import { specOf } from '#test/simulate/chunks/records.ts';

const NAME = 'shop-copy-abcd';
const [MIB, GIB] = [2 ** 20, 2 ** 30];
const WAIT = { timeout: 30_000, interval: 20 };
const clock = createSystemClock();
afterAll(() => clock.close());

/** A number stands for a file of that size, which is a hole after its first bytes. */
type Files = Readonly<Record<string, string | number>>;

function writeFiles(dir: string, files: Files): string {
  for (const [name, content] of Object.entries(files)) {
    fs.mkdirSync(dirname(join(dir, name)), { recursive: true });
    fs.writeFileSync(join(dir, name), typeof content === 'string' ? content : randomBytes(MIB));
    if (typeof content === 'number') fs.truncateSync(join(dir, name), content);
  }
  return dir;
}

/** The machine `here` runs a test stack of a backup that only `holder` has. Its records and its free space are up to the test. */
async function setUp(volumes: Readonly<Record<string, Files>>) {
  const machines = new DataMachines();
  const [holder, here] = [machines.add('holder'), machines.add('here')];
  const real = join(machines.dir, 'real');
  const parts = Object.entries(volumes).map(([name, files]) => ({
    name: `volume/${name}`,
    path: writeFiles(join(real, name), files),
  }));
  const { root } = await holder.trees.capture({ set: 'shop-app.0', parts, previous: null }, never);
  const testStack = {
    name: NAME,
    node: here.id,
    snapshots: [{ set: dataSetOf('shop-app', 0), root, at: 0, sizeBytes: 0, holders: [holder.id] }],
    parts: parts.map(({ name }) => ({ snapshot: 0, from: name, task: `${NAME}-app`, to: name })),
  } as TestStack;
  const records = new Map<string, TestStack>();
  const dataSets = new Map([['shop-app.0', { backups: [{ root, holders: [holder.id] }], branches: [] }]]);
  const tasks = new Map<string, { spec: TaskSpec }>();
  const state = {
    tables: new Map([[testStacks.prefix, records]]),
    tasks,
    ...{ peers: new Map(), dataSets },
  };
  const world = { freeBytes: 50 * GIB, ended: [] as string[], containers: [] as { taskId: string }[] };
  const members = () => new Map([[holder.id, { status: 'alive' }]]);
  const propose = async ({ body }: { body: { name: string; reason: string } }) => {
    world.ended.push(body.reason);
    records.delete(body.name);
    return { ok: true };
  };
  const runtime = { list: async () => world.containers, kill: async () => void (world.containers = []) };

  const listeners = new Set<(notice: object) => void>();
  const notices = {
    subscribe: (listener: (notice: object) => void) => {
      listeners.add(listener);
      return () => listeners.delete(listener);
    },
  };
  const offsite = {} as OffsiteReader;

  function startAgent(machine = here) {
    const peer = { self: machine.id, state: () => state, members, replicas: () => [] };
    const deps = { peer, clock, log: SILENT_LOG, scratchDir: join(machine.dir, 'scratch') };
    const base = createBlobService({ ...deps, ...machine } as unknown as BlobDeps);
    const chunkOptions = chunksIn(machine.dir);
    const users: BlobUser[] = [];
    const [paths, space] = [new SnapshotPaths(base, chunkOptions), keeperOf(100 * GIB, () => world.freeBytes)];
    const blobs = { ...base, paths, space, chunkOptions, register: (user: BlobUser) => void users.push(user) };
    const ctx = {
      ...deps,
      dataDir: machine.dir,
      driver: { peer, propose },
      runtime: (kind: string) => (kind === 'process' ? runtime : undefined),
      notices,
    };
    const service = createTestStackDataService(ctx as unknown as FeatureContext, blobs as AgentBlobs, offsite);
    onTestFinished(async () => {
      await service.stop?.();
      await paths.close();
    });
    void service.start?.(undefined as never);
    return { service, space, users };
  }

  onTestFinished(() => machines.end());
  const agent = startAgent();
  records.set(NAME, testStack);

  function define(service: string, more: Partial<TaskSpec> = {}, writable: string[] = []): TaskSpec {
    const copyOf = { stack: 'shop', task: `shop-${service}`, writable };
    const spec: TaskSpec = {
      ...specOf(1),
      runtime: 'process',
      name: `${NAME}-${service}`,
      stack: NAME,
      copyOf,
      ...more,
    };
    tasks.set(spec.name, { spec });
    return spec;
  }

  async function start(spec = define('app'), { service } = agent): Promise<DesiredReplica> {
    const replica = { taskId: `id-${spec.name}`, slot: 0, spec } as DesiredReplica;
    const hooks = { runtime: runtime as never, signal: never, onProgress: () => {} };
    return (await service.preStart?.(replica, hooks)) as DesiredReplica;
  }

  const top = join(here.dir, 'stack-copies');
  return {
    ...{ machines, holder, here, real, testStack, records, dataSets, world, top, startAgent, define, start, ...agent },
    offsite,
    notify: () => {
      for (const listener of listeners) listener({ type: 'records-changed' });
    },
    volume: (name: string) => join(top, NAME, 'data/volumes', `${NAME}-app.0`, name),
    mounts: () => readMounts().flatMap(({ point }) => (point.startsWith(machines.dir) ? point : [])),
    untilRemoved: () => expect.poll(() => fs.existsSync(top), WAIT).toBe(false),
  };
}

const SMALL = { config: { 'a/settings': 'one', other: 'two' } };

describe('the data of a test stack', { timeout: 60_000 }, () => {
  it('is restored once, and is removed only after the record and the containers', async () => {
    const { start, volume, real, records, world, untilRemoved, space } = await setUp(SMALL);
    const { taskId } = await start();
    expect(describeTree(volume('config'))).toEqual(describeTree(join(real, 'config')));
    await writeFile(join(volume('config'), 'other'), 'changed');
    await start();
    expect(await readFile(join(volume('config'), 'other'), 'utf8')).toBe('changed');
    expect(await space.reclaimable(['stack-copy'], never)).toMatchObject([{ id: NAME }]);

    let listings = 0;
    Object.defineProperty(world, 'containers', {
      get: () => (++listings <= 2 && expect(fs.existsSync(volume('config'))).toBe(true) ? [{ taskId }] : []),
    });
    records.clear();
    await untilRemoved();
    expect(listings).toBe(3);
  });

  it('ends when its agent has restarted, and never starts again', async () => {
    const { start, startAgent, define, world, untilRemoved, top } = await setUp(SMALL);
    writeFiles(top, { [`${NAME}/data/file`]: 'half written', 'forgotten-copy-1234/data/file': '' });
    const next = startAgent();
    await expect(start(define('app'), next)).rejects.toThrow('is ending');
    await untilRemoved();
    expect(world.ended).toEqual([expect.stringContaining('has restarted')]);
  });

  it('is removed when its peer stops, also if the runtime refuses at first', async () => {
    const { start, service, world, top } = await setUp(SMALL);
    await start();
    let listings = 0;
    Object.defineProperty(world, 'containers', { get: () => (++listings <= 2 ? expect.unreachable() : []) });
    await service.stop?.();
    expect(fs.existsSync(top)).toBe(false);
  });

  it('is kept by the holders of its backup, and by no other machine', async () => {
    const { startAgent, holder, users, testStack, records } = await setUp(SMALL);
    const kept = async ([user]: readonly BlobUser[]) => [...((await user?.snapshots?.())?.roots ?? [])];
    const onHolder = startAgent(holder).users;
    expect([await kept(onHolder), await kept(users)]).toEqual([[testStack.snapshots[0]?.root], []]);
    records.clear();
    expect(await kept(onHolder)).toEqual([]);
  });

  it('ends when a holder that keeps its expired backup runs out of spare room', async () => {
    const { startAgent, holder, dataSets, notify, world } = await setUp(SMALL);
    startAgent(holder);
    world.freeBytes = GIB;
    dataSets.clear();
    notify();
    await expect.poll(() => world.ended, WAIT).toEqual(['holder needs its disk space']);
  });

  it("is restored from an off-site snapshot with another cluster's key, whose damage is recognised", async () => {
    const { start, service, here, testStack, records, machines, real, offsite, volume } = await setUp(SMALL);
    const dataKeys = [new Uint8Array(32).fill(9)];
    const vault = machines.add('vault', { dataKeys });
    const parts = [{ name: 'volume/config', path: join(real, 'config') }];
    const { root } = await vault.trees.capture({ set: 'shop-app.0', parts, previous: null }, never);
    const snapshots = testStack.snapshots.map((one) => ({ ...one, root, holders: [], target: 'vault' }));
    records.set(NAME, { ...testStack, snapshots });
    offsite.snapshots = async () => [{ at: 0, root, dataKeys }];
    offsite.chunks = () => Promise.reject(new Error('the target does not answer'));
    await expect(start()).rejects.toThrow('does not answer');
    expect(await service.faultOf(here.id, NAME, never)).toMatchObject({ isDamaged: false });
    offsite.chunks = async (_, ids) => ids.map(() => new Uint8Array(0));
    await expect(start()).rejects.toThrow('damaged or missing');
    expect(await service.faultOf(here.id, NAME, never)).toMatchObject({ isDamaged: true });
    offsite.chunks = async (_, ids) => (await vault.store.raw(ids, GIB, never)) as Uint8Array<ArrayBuffer>[];
    await start();
    expect(describeTree(volume('config'))).toEqual(describeTree(join(real, 'config')));
  });

  it('tells a holder that does not answer from a damaged backup', async () => {
    const { start, service, here, holder, machines } = await setUp({ config: { big: MIB } });
    machines.down.add(holder.id);
    await expect(start()).rejects.toThrow('volume/config could not be put in place');
    expect(await service.faultOf(here.id, NAME, never)).toMatchObject({ isDamaged: false });
    machines.down.clear();
    const [largest] = chunkFilesOf(holder).sort((a, b) => fs.statSync(b.path).size - fs.statSync(a.path).size);
    const bytes = fs.readFileSync(largest?.path ?? '');
    fs.writeFileSync(largest?.path ?? '', bytes.toReversed());
    await expect(start()).rejects.toThrow('damaged or missing on every holder');
    expect(await service.faultOf(here.id, NAME, never)).toMatchObject({ isDamaged: true });
    fs.writeFileSync(largest?.path ?? '', bytes);
    await start();
    expect(await service.faultOf(here.id, NAME, never)).toBeUndefined();
  });

  it('needs spare room for a database, and makes nothing give way', async () => {
    const { start, service, here, testStack, world, space } = await setUp({
      db: { PG_VERSION: '17', base: 100 * MIB },
    });
    const trash = { kind: 'trash', id: 'old', bytes: 40 * GIB, release: () => expect.unreachable() } as const;
    space.register({ kinds: ['trash'], list: async () => [trash] });
    expect(await service.whyNoRoom(here.id, testStack, never)).toBeUndefined();
    // The reserve and its margin are 6 GiB.
    world.freeBytes = 6 * GIB + 200 * MIB;
    expect(await service.whyNoRoom(here.id, testStack, never)).toMatch(/has 200 MiB of spare disk space.* needs 264\b/);
    await expect(start()).rejects.toThrow('spare disk space');
  });

  it('ends when the spare room is used up', async () => {
    const { start, world, untilRemoved } = await setUp(SMALL);
    await start();
    world.freeBytes = 6 * GIB - 1;
    await untilRemoved();
    expect(world.ended).toEqual([expect.stringContaining('needs its disk space')]);
  });

  it('gives way before a standby does', async () => {
    const { start, world, space, top } = await setUp({ config: { big: MIB } });
    await start();
    const standby = { kind: 'standby', id: 'db.0', bytes: GIB, release: () => expect.unreachable() } as const;
    space.register({ kinds: ['standby'], list: async () => [standby] });
    Object.defineProperty(world, 'freeBytes', { get: () => 50 * GIB + (fs.existsSync(top) ? 0 : MIB) });
    expect(await space.makeRoom({ use: 'files', bytes: 50 * GIB - 255 * MIB }, never)).toBe(true);
    expect(world.ended).toEqual([expect.stringContaining('needs its disk space')]);
  });

  it.skipIf(lacks('root', 'file:/dev/fuse'))(
    'mounts a large part without storing it, and restores the database beside it',
    async () => {
      const photos = { 'a.jpg': 40 * MIB, 'b.jpg': 40 * MIB, 'index.db': 'small' };
      const lab = await setUp({ photos, db: { 'data/PG_VERSION': '17', 'data/base/1': 70 * MIB } });
      const { start, volume, real, mounts, here, service } = lab;
      await start();
      expect(mounts()).toContain(volume('photos'));
      expect(mounts()).not.toContain(volume('db'));
      const original = fs.readFileSync(join(real, 'photos/a.jpg'));
      expect((await readFile(join(volume('photos'), 'a.jpg'))).equals(original)).toBe(true);
      expect(chunkFilesOf(here).reduce((sum, { path }) => sum + fs.statSync(path).size, 0)).toBeLessThan(1.5 * MIB);
      // A synchronous look-up would wait for this very process.
      expect(await resolveSubPath(volume('photos'), 'new/folder')).toBe(join(volume('photos'), 'new/folder'));
      lab.world.containers = [{ taskId: `id-${NAME}-app` }];
      await service.stop?.();
      expect([lab.world.containers, mounts(), fs.existsSync(lab.top)]).toEqual([[], [], false]);
    },
  );
});

describe('the host paths of a test stack', { timeout: 60_000 }, () => {
  /** The directory that the engine would mount at `target`. */
  async function viewOf({ spec, sharedVolumes }: DesiredReplica, target: string): Promise<string> {
    const volume = spec.volumes.find(({ path }) => path === target);
    return await resolveSubPath(sharedVolumes?.get(volume?.name ?? '') ?? '/nonexistent', volume?.subPath);
  }
  const bind = (source: string, target: string) => ({ source, target, readOnly: true });

  it.skipIf(lacks('root', 'file:/dev/fuse'))('share one private layer, and change nothing on the host', async () => {
    const { machines, define, start, records, untilRemoved, mounts } = await setUp({});
    const host = writeFiles(join(machines.dir, 'host'), { 'media/films/one': '1', 'app.conf': 'a', 'fixed.conf': 'b' });
    const server = createServer(() => expect.unreachable()).listen(join(host, 'media/control.sock'));
    await once(server, 'listening');
    onTestFinished(() => void server.close());
    const before = describeTree(host);
    const paths = ['media', 'app.conf', 'fixed.conf', 'absent/below', 'media/control.sock'];
    const binds = paths.map((path) => bind(join(host, path), `/${path}`));
    const wide = define('app', { binds }, ['/media', '/app.conf', '/absent/below']);
    const narrow = define('player', { binds: [bind(join(host, 'media/films'), '/films')] });
    const allowed = await enforceAllowList({ ...wide, runtime: 'docker' }, [`${host}:ro`], async () => undefined);
    await expect(enforceAllowList({ ...wide, runtime: 'docker' }, [])).rejects.toThrow('does not allow');
    const [player, app] = [await start(narrow), await start({ ...allowed, runtime: 'process' })];

    expect(app.spec.binds).toEqual([bind(join(host, 'fixed.conf'), '/fixed.conf')]);
    expect(player.spec.volumes.at(-1)).toMatchObject({ path: '/films', readOnly: true });
    expect(app.spec.volumes.find(({ path }) => path === '/media')).toMatchObject({ readOnly: false });
    const media = await viewOf(app, '/media');
    await writeFile(join(media, 'films/two'), '2');
    await writeFile(await viewOf(app, '/app.conf'), 'changed');
    await writeFile(join(await viewOf(app, '/absent/below'), 'new'), '');
    expect(await readdir(await viewOf(player, '/films'))).toEqual(['one', 'two']);
    expect(await readdir(await viewOf(app, '/media/control.sock'))).toEqual([]);
    await expect(once(connect(join(media, 'control.sock')), 'connect')).rejects.toThrow('ECONNREFUSED');

    await rm(join(media, 'films'), { recursive: true });
    await symlink(host, join(media, 'films'));
    await expect(viewOf(await start(narrow), '/films')).rejects.toThrow('leads out');
    records.clear();
    await untilRemoved();
    expect([describeTree(host), mounts()]).toEqual([before, []]);
  });

  it('keep the files that they had at its start, whatever the real stack does', async () => {
    const { machines, define, start } = await setUp({});
    const host = writeFiles(join(machines.dir, 'host'), { edited: 'old', removed: 'old' });
    const view = await viewOf(await start(define('app', { binds: [bind(host, '/data')] }, ['/data'])), '/data');
    expect(fs.existsSync(join(view, 'added'))).toBe(false);
    writeFiles(host, { edited: 'new', added: 'new' });
    await rm(join(host, 'removed'));
    const contents = (await readdir(view)).map((name) => `${name} ${fs.readFileSync(join(view, name))}`);
    expect(contents).toEqual(['edited old', 'removed old']);
  });

  it.skipIf(lacks('root'))('get an overlay if they cannot be copied, and an error if that fails too', async () => {
    const dir = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'views-')));
    onTestFinished(async () => {
      await unmountBelow(dir);
      await rm(dir, { recursive: true });
    });
    const host = writeFiles(join(dir, 'host'), { film: 'real' });
    async function privateView(source: string): Promise<string> {
      const ctx = { signal: never, whyNoRoom: async () => 'no room' };
      const spec = { ...specOf(1), binds: [bind(source, '/media')] };
      const paths = new HostPaths(fs.mkdtempSync(join(dir, 'copy-')), SILENT_LOG, ctx);
      return await viewOf(await paths.isolate({ spec } as DesiredReplica, [source]), '/media');
    }
    const view = await privateView(host);
    fs.appendFileSync(join(view, 'film'), ' and private');
    expect([view, host].map((one) => fs.readFileSync(join(one, 'film'), 'utf8'))).toEqual(['real and private', 'real']);
    // The kernel stacks at most two overlays. It refuses a third as it does FAT.
    await expect(privateView(view).then(privateView)).rejects.toThrow(/cannot be copied \(no room\), and cannot mount/);
  });
});
