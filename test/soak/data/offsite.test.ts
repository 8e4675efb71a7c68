import { randomBytes } from 'node:crypto';
import {
  mkdirSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { join, relative } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { formatRecoveryKey, newRecoveryKey } from '#features/data/export/recovery-key.ts';
import { directory, offsiteOf, RECOVERY_KEY, startLedger } from '#test/features/data/offsite/site.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { filesWith } from '#test/fixtures/file-search.ts';

// Only the second machine may use the disk, and the first is asked. Each test continues from the one before.

const cluster = new TestCluster();
const disks = join(cluster.dir, 'disks');
const disk = join(disks, 'vault');
const offsite = offsiteOf(cluster, 1);
const filesBelow = (dir: string): string[] =>
  readdirSync(dir, { recursive: true, withFileTypes: true }).flatMap((entry) =>
    entry.isFile() ? join(entry.parentPath, entry.name) : [],
  );

beforeAll(async () => {
  cluster.extras.set(2, { args: ['--set', `allow=${disks}`] });
  await cluster.fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  writeFileSync(join(await startLedger(cluster), 'rows'), randomBytes(300_000));
}, 120_000);
afterAll(() => cluster.dispose());

describe('a directory as an off-site target', { timeout: 120_000 }, () => {
  it('is refused, and left as it was, if it is not allowed or holds other files', async () => {
    const [outside, used] = [join(cluster.dir, 'outside'), join(disks, 'used')];
    const usedLocation = directory(used);
    mkdirSync(outside);
    symlinkSync(outside, join(disks, 'link'));
    writeFileSync(join(used, 'letter'), '');
    const node = 'node2';
    await Promise.all([
      expect(offsite.add('a', { ...directory(join(disks, 'link')), node })).rejects.toThrow('does not allow'),
      expect(offsite.add('b', { ...usedLocation, node })).rejects.toThrow('is not empty'),
    ]);
    expect([readdirSync(outside), readdirSync(used)]).toEqual([[], ['letter']]);
    expect(await cluster.call(1, 'GET', '/v1/offsite')).toMatchObject({ items: [] });
  });

  it('is backed up by the machine that can, and its key is kept secret', async () => {
    const added = await offsite.add('vault', { ...directory(disk), keep: 1, verifyEvery: 'off' });
    expect(added).toMatchObject({ testedOn: 'node2', isNew: true });
    const view = await offsite.when('vault', 'has a result', ({ results }) => results.length);
    expect(view).toMatchObject({ state: 'ok', snapshot: { tasks: 1, problems: [] } });
    expect(view.snapshot?.sentBytes).toBeGreaterThan(300_000);
    expect(JSON.stringify(view)).not.toContain(RECOVERY_KEY);
    expect(filesWith(cluster.dir, ['vault'])).not.toEqual([]);
    expect(filesWith(cluster.dir, [RECOVERY_KEY])).toEqual([]);
    expect(await cluster.call(1, 'POST', '/v1/offsite/vault/access')).toMatchObject({ recoveryKey: RECOVERY_KEY });
    await offsite.update('vault', { node: 'node2' });
  });

  it('sends damaged data again, and prunes', async () => {
    const [pack = ''] = filesBelow(join(disk, 'packs')).sort((a, b) => statSync(b).size - statSync(a).size);
    writeFileSync(pack, readFileSync(pack).fill(0, 100_000, 100_100));
    const { check } = await offsite.run('vault', 'verify', { sample: 'all' });
    expect(check?.problems).toEqual([
      expect.stringMatching(`^${relative(disk, pack)}: damaged or missing; needed for ledger.0 in snapshot`),
      expect.stringMatching(/^snapshot .* is damaged$/),
    ]);
    const { results } = await offsite.when('vault', 'is repaired', ({ state }) => state === 'ok');
    expect(results[0]).toMatchObject({ kind: 'backup', removed: { snapshots: 1 }, check: { problems: [] } });
    expect(filesBelow(disk)).not.toContain(pack);
  });

  it('is not written to while its disk is gone', async () => {
    renameSync(disk, `${disk}.away`);
    mkdirSync(disk);
    expect((await offsite.run('vault', 'backup')).error?.message).toContain('has no export.json');
    expect(readdirSync(disk)).toEqual([]);
    await cluster.call(1, 'DELETE', '/v1/offsite/vault');
    rmSync(disk, { recursive: true });
  });

  it('keeps its snapshots when it is removed, and needs its key to be added again', async () => {
    const fields = { ...directory(`${disk}.away`), node: 'node2', dryRun: true };
    const recoveryKey = formatRecoveryKey(newRecoveryKey());
    await Promise.all([
      expect(offsite.add('a', { ...fields, recoveryKey })).rejects.toThrow('another recovery key'),
      expect(offsite.add('b', fields)).resolves.toMatchObject({ isNew: false, snapshots: 1 }),
    ]);
  });
});
