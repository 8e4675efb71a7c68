import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { openChunkReader } from '#features/data/export/chunk-reader.ts';
import type { ExportView } from '#features/data/export/view.ts';
import { directoryStore } from '#features/data/export/repository/directory-store.ts';
import { openRepository } from '#features/data/export/repository/repository.ts';
import type { Snapshot } from '#features/data/export/repository/types.ts';
import { parseRecoveryKey } from '#features/data/export/recovery-key.ts';
import type { Exported } from '#features/data/export/write-export.ts';
import type { Restored } from '#features/data/export/restore-export.ts';
import type { ChunkId } from '#model/backups.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { type Ended, sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { makeOddFiles } from '#test/fixtures/odd-files.ts';
import { describeTree } from '#test/fixtures/trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// A cluster is exported, lost with all of its disks, and restored on empty machines: each step goes on from the one before.

const isRoot = !lacks('root');
const home = mkdtempSync(join(tmpdir(), 'task-org-off-'));
const disk = join(home, 'disk');
const keyFile = join(home, 'key');
const BIG = 12_000_000;
const backup = { every: '1h', copies: 1 };

let cluster: TestCluster;
/** What stood in each part when it was exported, by TASK.SLOT/PART. */
const saved = new Map<string, readonly string[]>();

beforeAll(async () => {
  cluster = await TestCluster.start(3, 0, PATIENT_LEASES);
});
afterAll(async () => {
  await cluster?.dispose();
  if (isRoot) for (const name of ['full', 'read-only']) spawnSync('umount', ['-l', join(home, name)]);
  rmSync(home, { recursive: true, force: true });
});

const ok = async (node: number, ...args: string[]): Promise<string> => {
  const ran = await cluster.cli(node, args);
  expect(ran, args.join(' ')).toMatchObject({ code: 0 });
  return ran.stdout;
};
const exported = async (...args: string[]): Promise<Exported> =>
  JSON.parse(await ok(1, 'backup', 'export', ...args, '--to', disk, '--format', 'json')) as Exported;
/** Not through the master: what was answered there may reach this peer a moment later. */
const restore = (...args: string[]): Promise<Ended> =>
  cluster.cli(2, ['cluster', 'restore', '--from', disk, '--key-file', keyFile, ...args]);
const rows = ({ stdout }: Ended): Restored['tasks'] =>
  stdout
    .split('\n')
    .filter(Boolean)
    .map((line) => JSON.parse(line) as Restored['tasks'][number]);

/** Where a part of a slot's data stands: on the machine that runs it. */
function placeOf(task: TaskView, slot: number, part: string): string {
  const node = Number(task.slots[slot]?.node?.slice('node'.length));
  const [kind, name = ''] = part.split('/');
  const dir =
    kind === 'work' ? join('work', `${task.id}.${slot}`, name) : join('volumes', `${task.name}.${slot}`, name);
  return join(cluster.dataDir(node), dir);
}
const PARTS = [
  ['ledger', 0, 'volume/book'],
  ['ledger', 1, 'volume/book'],
  ['ledger', 0, 'work/notes'],
  ['archive', 0, 'volume/shelf'],
] as const;
const trees = async (): Promise<Map<string, readonly string[]>> => {
  const found = new Map<string, readonly string[]>();
  for (const [name, slot, part] of PARTS)
    found.set(`${name}.${slot}/${part}`, describeTree(placeOf(await cluster.untilRunning(1, name), slot, part)));
  return found;
};

describe('a cluster off the cluster', { timeout: 240_000 }, () => {
  it('is exported with tasks, data and settings', async () => {
    await cluster.call(1, 'PUT', '/v1/settings/user.colour', { value: 'green' });
    const book = { volumes: ['book:/book'], backup, replicas: 2, labels: { team: 'a' } };
    await cluster.fleet.submit(sleeper('ledger', book));
    await cluster.fleet.submit(sleeper('archive', { volumes: ['shelf:/shelf'], backup, onPartition: 'keep' }));
    await cluster.fleet.submit(sleeper('plain', { env: { COLOUR: 'blue' } }));
    await cluster.untilRunning(1, 'plain');
    for (const [name, slot, part] of PARTS) {
      const place = placeOf(await cluster.untilRunning(1, name), slot, part);
      mkdirSync(place, { recursive: true });
      makeOddFiles(place);
      writeFileSync(join(place, 'own'), `${name} ${slot}`);
    }
    writeFileSync(join(placeOf(await cluster.untilRunning(1, 'ledger'), 1, 'volume/book'), 'big'), randomBytes(BIG));
    for (const [name, tree] of await trees()) saved.set(name, tree);
    await ok(1, 'stop', 'archive');
    await cluster.untilTask(1, 'archive', (task) => task.state === 'stopped', 'stopped');

    const done = await exported('--all', '--key-file', keyFile);
    expect(done).toMatchObject({ tasks: 3, images: 0, problems: [] });
    expect(done.copiedBytes).toBeGreaterThan(BIG);
    expect(statSync(keyFile).mode & 0o777).toBe(0o600);
  });

  it("gives a client on a peer's machine the chunks of other machines without the relay", async () => {
    const api = new ApiClient({ host: `unix:${join(cluster.dataDir(1), 'api.sock')}` });
    api.stream = () => Promise.reject(new Error('no relay'));
    const { root = '', holders = [] } =
      (await api.get<ExportView>('/v1/export?task=ledger')).tasks[0]?.data[0]?.backup ?? {};
    const reader = openChunkReader(api, 'data', { dataDir: home, signal: new AbortController().signal });
    onTestFinished(reader.close);
    const ids: string[] = [];
    for await (const { id } of reader.read([root as ChunkId], holders)) ids.push(id);
    expect(ids).toEqual([root]);
  });

  it('is exported again: only what has changed travels, and one task alone leaves the others there', async () => {
    expect((await exported('--all')).copiedBytes).toBe(0);
    const place = placeOf(await cluster.untilRunning(1, 'ledger'), 1, 'volume/book');
    writeFileSync(join(place, 'own'), 'changed');
    const again = await exported('ledger');
    expect(again).toMatchObject({ tasks: 3, problems: [] });
    expect(again.copiedBytes).toBeGreaterThan(0);
    expect(again.copiedBytes).toBeLessThan(100_000);
    saved.set('ledger.1/volume/book', describeTree(place));
    const listed = await cluster.cli(2, ['backup', 'exports', disk, '--verify', '--format', 'json']);
    expect(listed.stdout.match(/"state":"sound"/g)).toHaveLength(3);
    expect(await exportsIn(disk)).toHaveLength(3);
  });

  it('keeps no more than it is told to, and nothing that none of them needs', async () => {
    const dir = join(home, 'small');
    const place = join(placeOf(await cluster.untilRunning(1, 'ledger'), 0, 'volume/book'), 'passing');
    const stored = (): number => packsIn(dir).reduce((sum, path) => sum + statSync(path).size, 0);
    const run = () => ok(1, 'backup', 'export', 'ledger', '--to', dir, '--keep', '1', '--key-file', keyFile);
    await run();
    const before = stored();
    writeFileSync(place, randomBytes(3_000_000));
    await run();
    expect(stored()).toBeGreaterThan(before + 3_000_000);
    rmSync(place);
    await run();
    expect(await exportsIn(dir)).toHaveLength(1);
    expect(stored()).toBeLessThan(before + 100_000);
    saved.set('ledger.0/volume/book', describeTree(join(place, '..')));
    await exported('ledger');
  });

  it('says what is wrong with what it is told, or with the disk', async () => {
    const refused = async (...args: string[]): Promise<string> => {
      const ran = await cluster.cli(1, ['backup', 'export', ...args]);
      expect(ran.code, args.join(' ')).toBeGreaterThan(0);
      return ran.stderr;
    };
    expect(await refused('--to', disk)).toContain('expected the name of a task, or --all');
    expect(await refused('nobody', '--to', disk)).toContain('no task nobody');
    expect(await refused('--all', '--to', cluster.dataDir(1))).toContain('is not empty');
    expect(await refused('--all', '--to', '/proc/export')).toContain('/proc/export cannot be used');
    if (!isRoot) return;
    const mount = (name: string, options: string): string => {
      mkdirSync(join(home, name));
      const done = spawnSync('mount', ['-t', 'tmpfs', '-o', options, 'tmpfs', join(home, name)]);
      expect(done.stderr.toString()).toBe('');
      return join(home, name);
    };
    expect(await refused('--all', '--to', mount('read-only', 'ro'))).toMatch(/read-only cannot be used: .*EROFS/);
    const full = mount('full', 'size=4m');
    expect(await refused('--all', '--to', full)).toContain(`${full} is full`);
    // More room, and it goes on.
    spawnSync('mount', ['-o', 'remount,size=64m', full]);
    expect(await ok(1, 'backup', 'export', '--all', '--to', full)).toContain('3 tasks');
  });

  it.skipIf(lacks('soak'))(
    'outlives its client, and the peer that it was taken through, in the middle of it',
    async () => {
      const place = placeOf(await cluster.untilRunning(2, 'ledger'), 0, 'volume/book');
      // Enough to be in the middle of; gone again before the export that counts.
      writeFileSync(join(place, 'huge'), randomBytes(150_000_000));
      await ok(2, 'backup', 'now', 'ledger');
      const packs = (): number => packsIn(disk).length;
      const before = packs();
      const through = [1, 2, 3].find((node) => !place.startsWith(cluster.dataDir(node))) as number;
      const other = through === 1 ? 2 : 1;
      const sound = async (): Promise<void> =>
        expect(await cluster.cli(other, ['backup', 'exports', disk, '--verify'])).toMatchObject({ code: 0 });

      const killed = client(other, 'backup', 'export', 'ledger', '--to', disk);
      await until('a pack arrives', WAIT_MS, () => packs() > before, 5);
      killed.kill('SIGKILL');
      await once(killed, 'close');
      await sound();

      const arrived = packs();
      const dying = client(through, 'backup', 'export', 'ledger', '--to', disk);
      const closed = once(dying, 'close');
      let said = '';
      dying.stderr?.on('data', (part: Buffer) => {
        said += part.toString('utf8');
      });
      await until('another pack arrives', WAIT_MS, () => packs() > arrived || dying.exitCode !== null, 5);
      await cluster.kill(through);
      await closed;
      // It reads the chunks without its peer, so it may finish.
      if (dying.exitCode !== 0) expect(said).toMatch(/does not answer|no peer is running/);
      await sound();
      await cluster.untilRunning(other, 'ledger');
      rmSync(join(place, 'huge'));
      const again = await cluster.cli(other, ['backup', 'export', '--all', '--to', disk, '--format', 'json']);
      expect(again.code, again.stderr).toBe(0);
      for (const [name, slot, part] of PARTS.slice(0, 3))
        saved.set(
          `${name}.${slot}/${part}`,
          describeTree(placeOf(await cluster.untilRunning(other, name), slot, part)),
        );
    },
  );

  it('is lost with all of its disks, and comes back on empty machines, though that is interrupted', async () => {
    await cluster.dispose();
    cluster = await TestCluster.start(2, 0, PATIENT_LEASES);
    const mend = await spoilArchive();
    expect((await restore()).stderr).toMatch(/nothing was changed: .* is damaged or missing; needed for archive\.0/);
    expect(await cluster.tasks(1)).toEqual([]);
    mend();
    const first = client(2, 'cluster', 'restore', '--from', disk, '--key-file', keyFile);
    await until('the first task is there', WAIT_MS, async () => (await cluster.tasks(1)).length > 0, 5);
    first.kill('SIGKILL');
    await once(first, 'close');

    const rest = await restore('--format', 'json');
    expect(rest, rest.stderr).toMatchObject({ code: 0 });
    expect(rows(rest).find(({ name }) => name === 'archive')).toMatchObject({
      state: expect.stringMatching(/^(stopped|there)$/),
    });

    expect(await cluster.task(1, 'archive')).toMatchObject({ desired: 'stopped', state: 'stopped' });
    expect((await cluster.untilRunning(1, 'ledger')).slots).toHaveLength(2);
    expect(await cluster.untilRunning(1, 'ledger')).toMatchObject({ labels: { team: 'a' }, onPartition: 'stop' });
    expect(await ok(1, 'exec', 'plain', 'sh', '-c', 'echo $COLOUR')).toBe('blue\n');
    expect(await cluster.call(2, 'GET', '/v1/settings/user.colour')).toMatchObject({ value: 'green' });
    await ok(1, 'start', 'archive');
    expect(await trees()).toEqual(saved);
  });

  it('is restored once: again it changes nothing, and tasks of other origin are in the way', async () => {
    expect(rows(await restore('--format', 'json')).map(({ state }) => state)).toEqual(['there', 'there', 'there']);
    await ok(1, 'rm', '-f', '--volumes', 'plain');
    await cluster.fleet.submit(sleeper('plain'));
    const refused = await restore();
    expect(refused.stderr).toContain('nothing was changed: the cluster has tasks of its own called plain');
    // A removed one comes back.
    await ok(1, 'rm', '-f', '--volumes', 'archive');
    expect((await restore('--only', 'archive')).stdout).toMatch(/^archive: stopped, as it was/);
    await ok(1, 'start', 'archive');
    expect((await trees()).get('archive.0/volume/shelf')).toEqual(saved.get('archive.0/volume/shelf'));
    expect((await cluster.cli(1, ['backup', 'export', '--all', '--to', disk])).stderr).toContain('of another cluster');
    await ok(1, 'rm', '-f', 'archive');
    const { stderr } = await cluster.cli(1, ['backup', 'export', '--all', '--to', join(home, 'next')]);
    expect(stderr).toMatch(/^Recovery key: torgkey1_\S{48}\n/);
    expect(stderr).toContain('Without the data of archive.0 (its task was removed).\n');
  });
});

/**
 * A client that may be killed, or outlive its peer. Told by its environment where that is: what names the directory of a killed peer is
 * killed with it.
 */
const client = (node: number, ...args: string[]): ChildProcess =>
  spawn(process.execPath, [join(peerProgram(), '../task-org.js'), ...args], {
    stdio: ['ignore', 'ignore', 'pipe'],
    env: { ...process.env, TASKORG_DATA_DIR: cluster.dataDir(node) },
  });

const repositoryIn = (dir: string) => openRepository(directoryStore(dir), new AbortController().signal);
const exportsIn = async (dir: string) => (await repositoryIn(dir).snapshots()).sound;
const packsIn = (dir: string): string[] =>
  readdirSync(join(dir, 'packs'), { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile() && !entry.name.endsWith('.tmp'))
    .map(({ parentPath, name }) => join(parentPath, name));

/** Flips a byte of the chunk that everything of the archive is reached from. Returns what puts it right. */
async function spoilArchive(): Promise<() => void> {
  const key = parseRecoveryKey(readFileSync(keyFile, 'utf8'));
  const newest = (await exportsIn(disk))[0] as Snapshot;
  const root = newest.open(key).tasks.find(({ name }) => name === 'archive')?.data[0]?.root as ChunkId;
  let stored = Buffer.alloc(0);
  for await (const chunk of (await repositoryIn(disk).reader(newest, key)).chunks([root]))
    stored = Buffer.from(chunk.stored);
  const path = packsIn(disk).find((pack) => readFileSync(pack).includes(stored)) as string;
  const sound = readFileSync(path);
  const spoilt = Buffer.from(sound);
  const at = sound.indexOf(stored) + 50;
  spoilt.writeUInt8(spoilt.readUInt8(at) ^ 1, at);
  writeFileSync(path, spoilt);
  return () => writeFileSync(path, sound);
}
