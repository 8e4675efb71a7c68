import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

// The backups of a large replicated volume on local peers. Each test continues from the one before.

const PHOTOS = 160;
const MIB = 2 ** 20;

describe.skipIf(lacks('volumes'))('a large replicated volume', () => {
  let cluster: TestCluster;
  let db: Counter;
  const written = new Map<string, Buffer>();
  const libraryOn = (node: number) => join(cluster.dataDir(node), 'mounts/db.0/data/volumes/db.0/data/library');
  const backupMibOn = (node: number) =>
    Number.parseInt(execFileSync('du', ['-sm', join(cluster.dataDir(node), 'chunks')], { encoding: 'utf8' }), 10);
  const holders = async (): Promise<string[]> =>
    JSON.parse((await db.cli('backup', 'ls', 'db', '--format', 'json')).split('\n')[0] ?? '').holders;
  const namesBesides = (node: number) => [1, 2, 3].filter((one) => one !== node).map((one) => `node${one}`);

  function add(node: number, name: string): void {
    written.set(name, randomBytes(MIB));
    writeFileSync(join(libraryOn(node), name), written.get(name) as Buffer);
  }

  async function expectInBackup(): Promise<void> {
    const out = join(cluster.dir, 'out');
    await db.cli('volume', 'cp', 'db:/data/library', out);
    for (const [name, bytes] of written) expect(readFileSync(join(out, name)).equals(bytes), name).toBe(true);
    rmSync(out, { recursive: true });
  }

  beforeAll(async () => {
    cluster = await TestCluster.start(3, 0, { TASKORG_MEMBERSHIP_AGENT_DOWN: '15s' });
    db = await new Counter(cluster, 'db').run();
    await db.cli('backup', 'policy', 'db', '--every', '1h');
    // The backup after the start must not overlap the writing of the library, since it began as that of a small volume.
    await db.cli('backup', 'now', 'db');
  });
  afterAll(() => cluster.dispose());

  test('is backed up to the other machines only, and compared with them', async () => {
    const { primary } = await db.inSync();
    mkdirSync(libraryOn(primary));
    for (let n = 0; n < PHOTOS; n++) add(primary, `photo${n}`);
    execFileSync('sync', ['-f', libraryOn(primary)]);
    await db.cli('backup', 'now', 'db');
    expect(await holders()).toEqual(namesBesides(primary));
    expect(await db.cli('backup', 'verify', 'db')).toMatch(/ok/);
    expect(backupMibOn(primary)).toBeLessThan(PHOTOS / 10);
    await expectInBackup();
  });

  test('goes back to a backup without fetching all of it', async () => {
    const { primary } = await db.inSync();
    const backup = /db\.0 (\w+)/.exec(await db.cli('backup', 'now', 'db'))?.[1] ?? '';
    rmSync(join(libraryOn(primary), 'photo7'));
    await db.cli('restore', 'db', '--backup', backup, '--yes');
    expect(readFileSync(join(libraryOn(primary), 'photo7')).equals(written.get('photo7') as Buffer)).toBe(true);
    add(primary, 'after-the-restore');
    await db.cli('backup', 'now', 'db');
    expect(backupMibOn(primary)).toBeLessThan(PHOTOS / 10);
    await expectInBackup();
  });

  test('is backed up after a failover, and has its copies again once the machine is back, which gets no backup', async () => {
    const { primary, replica } = await db.inSync();
    db.via = replica;
    await cluster.kill(primary);
    await cluster.untilTask(
      replica,
      'db',
      ({ state, slots }) => state === 'running' && slots[0]?.node === `node${replica}`,
      'it fails over',
    );
    add(replica, 'after-the-failover');
    await db.cli('backup', 'now', 'db');
    await expectInBackup();
    await cluster.restart(primary);
    await db.untilState('in-sync', (inSync) => inSync.length === 2 && inSync.includes(`node${primary}`));
    add(replica, 'after-the-return');
    await db.cli('backup', 'now', 'db');
    expect(await holders()).toEqual(namesBesides(primary));
    expect((await cluster.task(replica, 'db'))?.data).toMatchObject({ copies: 2, copiesWanted: 2 });
    expect(backupMibOn(primary)).toBeLessThan(PHOTOS / 10);
    await expectInBackup();
  });
});
