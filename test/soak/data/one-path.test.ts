import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { setKeptXattr } from '#storage/snapshots/tree.ts';
import { sleeper, TestCluster } from '#test/fixtures/cluster.ts';
import { chunkFilesOf } from '#test/fixtures/data-machines.ts';
import { RestoreUser } from '#test/fixtures/live-restore.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { describeTree } from '#test/fixtures/trees.ts';

// Commands that read or change one path of a task's data. The oracle is the task's own directory. Each step continues from the last.

const BULK_BYTES = 24_000_000;
let cluster: TestCluster;
let user: RestoreUser;
const local = (name: string): string => join(cluster.dir, name);
const volume = (): Promise<string> => user.sh('db', 'cd data; pwd -P');
const storedOn = (node: number): number =>
  chunkFilesOf({ dir: cluster.dataDir(node) }).reduce((sum, { path }) => sum + fs.statSync(path).size, 0);
/** What a peer's agent and its threads have read and written so far, sockets included. */
const movedBy = (node: number): number =>
  [...fs.readFileSync(`/proc/${cluster.agentPid(node)}/io`, 'utf8').matchAll(/^[rw]char: (\d+)/gm)].reduce(
    (sum, [, bytes]) => sum + Number(bytes),
    0,
  );
const ok = async (node: number, ...args: string[]): Promise<void> =>
  expect(await cluster.cli(node, args), args.join(' ')).toMatchObject({ code: 0 });

beforeAll(async () => {
  cluster = await TestCluster.start(3);
  user = new RestoreUser(cluster, cluster.dir);
  await cluster.fleet.submit(sleeper('db', { volumes: ['data:/data'], backup: { every: '1h', copies: 1 } }));
  await cluster.untilRunning(1, 'db');
}, 180_000);
afterAll(() => cluster?.dispose());

it.skipIf(lacks('linux'))('restores an off-site folder exactly, after listing what it deletes', async () => {
  await user.sh(
    'db',
    'cd data; mkdir in; echo one >in/a; ln in/a in/b; ln -s a in/c; echo x >in/disk; truncate -s 9M in/disk; chmod 750 in',
  );
  setKeptXattr(Buffer.from(join(await volume(), 'in/a')), { name: 'user.tag', value: Buffer.from('kept') });
  const before = describeTree(join(await volume(), 'in'));
  await user.export();
  await user.sh('db', 'cd data; rm in/*; for i in $(seq 11 33); do echo $i >in/new$i; done; echo late >out');
  const asked = await cluster.cli(
    1,
    user.restoreArgs('db:/data/in', '--delete').filter((arg) => arg !== '--yes'),
  );
  expect(asked.stderr.match(/^delete .*/gm)).toEqual(
    Array.from({ length: 20 }, (_, i) => `delete  /data/in/new${11 + i}`),
  );
  expect(asked.stderr).toMatch(/4 added, 0 replaced, 23 deleted.*nothing was changed/s);
  expect(await user.sh('db', 'ls data/in | wc -l')).toBe('23');
  await user.restore('db:/data/in', '--delete');
  expect(describeTree(join(await volume(), 'in'))).toEqual(before);
  expect(await user.sh('db', 'cd data; cat out; stat -c %h in/a; du -m in/disk | cut -f1')).toBe('late 2 1');
});

it.skipIf(lacks('linux'))('moves only one file to copy it into or out of a large backup', async () => {
  await user.sh('db', `head -c ${BULK_BYTES} /dev/urandom >data/bulk`);
  setKeptXattr(Buffer.from(join(await volume(), 'in')), { name: 'user.folder', value: Buffer.from('kept') });
  const before = describeTree(join(await volume(), 'in'));
  await user.ok('stop', 'db');
  // A holder reads and writes the backup in the background, so the measurements use the third machine.
  const other = [1, 2, 3].find((node) => storedOn(node) < BULK_BYTES) ?? 0;
  fs.mkdirSync(local('in'), 0o750);
  fs.writeFileSync(local('in/note'), 'note');
  await ok(other, 'volume', 'cp', local('in'), 'db:/data/');
  await ok(other, 'volume', 'cp', 'db:/data/in/note', local('back'));
  expect([fs.readFileSync(local('back'), 'utf8'), storedOn(other) < 1_000_000]).toEqual(['note', true]);
  const moved = movedBy(other);
  await ok(other, 'volume', 'cp', local('in/note'), 'db:/data/out');
  expect(movedBy(other) - moved).toBeLessThan(BULK_BYTES / 2);
  fs.mkdirSync(local('file'));
  fs.writeFileSync(local('file/in'), '');
  expect((await cluster.cli(other, ['volume', 'cp', local('file/in'), 'db:/data/'])).stderr).toContain(
    'is a directory there',
  );
  await user.ok('start', 'db');
  expect(await user.sh('db', 'cd data; cat out in/note; stat -c " %s" bulk')).toBe(`notenote ${BULK_BYTES}`);
  const [folder, ...files] = describeTree(join(await volume(), 'in'));
  expect(files.filter((line) => !line.startsWith('/note '))).toEqual(before.slice(1));
  expect(folder).toContain('user.folder');
});

it('copies a file into a task that has never run', async () => {
  const waiting = { volumes: ['data:/data', 'more:/more'], backup: '1h', constraints: ['node.name==absent'] };
  await cluster.fleet.submit(sleeper('new', waiting));
  await user.ok('stop', 'new');
  fs.writeFileSync(local('first'), 'first');
  await user.ok('volume', 'cp', local('first'), 'new:/data/');
  expect(await user.ok('volume', 'export', 'new')).toMatch(/volume\/data\/first.*volume\/more/s);
});
