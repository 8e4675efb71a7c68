import { spawnSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import { sleeper, TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { RELEASES, type Release, releaseDist } from '#test/fixtures/releases.ts';

// Release 0.1.0 refuses variables that it does not know.
const env = { TASKORG_IMAGES_REGISTRY: undefined, TASKORG_TEST_SOAK: undefined };

const filesIn = (dir: string): string[] =>
  readdirSync(dir, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map(({ parentPath, name }) => `${join(parentPath, name)} ${statSync(join(parentPath, name)).size}`)
    .sort();

describe.skipIf(lacks('release'))('an export directory of an earlier release', { timeout: 300_000 }, () => {
  it.each(Object.keys(RELEASES) as Release[])('of %s is continued, pruned and restored', async (release) => {
    const [cluster, fresh] = [new TestCluster(), await TestCluster.start(1)];
    onTestFinished(async () => void (await Promise.all([cluster.dispose(), fresh.dispose()])));
    const programs = releaseDist(release);
    cluster.extras.set(1, { programs, env });
    await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    const released = (...args: string[]) =>
      spawnSync(process.execPath, [join(programs, 'task-org.js'), '--data-dir', cluster.dataDir(1), ...args], {
        encoding: 'utf8',
      });
    const ok = async (of: TestCluster, ...args: string[]): Promise<string> => {
      const ran = await of.cli(1, args);
      expect(ran, `${args.join(' ')}: ${ran.stderr}`).toMatchObject({ code: 0 });
      return ran.stdout;
    };
    const dir = join(cluster.dir, 'export');
    const place = [dir, '--key-file', join(cluster.dir, 'key')];
    const exportAll = ['backup', 'export', '--all', '--to', ...place];
    const fileIn = (of: TestCluster, name: string): string => join(of.dataDir(1), 'volumes/db.0/data', name);

    await cluster.fleet.submit(sleeper('db', { volumes: ['data:/data'], backup: { every: '1h', copies: 1 } }));
    await cluster.untilRunning(1, 'db');
    const kept = randomBytes(3_000_000);
    writeFileSync(fileIn(cluster, 'kept'), kept);
    writeFileSync(fileIn(cluster, 'replaced'), randomBytes(3_000_000));
    expect(released(...exportAll)).toMatchObject({ status: 0 });
    expect(await ok(cluster, 'backup', 'exports', dir, '--verify')).toContain('sound');

    cluster.extras.delete(1);
    await cluster.stop(1);
    await cluster.restart(1);
    await cluster.untilRunning(1, 'db');
    writeFileSync(fileIn(cluster, 'replaced'), 'new');
    const { copiedBytes } = JSON.parse(await ok(cluster, ...exportAll, '--format', 'json'));
    expect(copiedBytes).toBeLessThan(kept.length / 2);

    // Format 2 came with 0.3.0.
    if (RELEASES[release] < RELEASES['0.3.0']) {
      const before = filesIn(dir);
      for (const args of [
        [...exportAll, '--keep', '1'],
        ['cluster', 'restore', '--from', ...place],
      ])
        expect(released(...args).stderr).toContain('has form 2, this release knows form 1');
      expect(released('backup', 'exports', dir, '--verify').status).not.toBe(0);
      expect(filesIn(dir)).toEqual(before);
    }

    await ok(cluster, ...exportAll, '--keep', '1', '--yes');
    const storedBytes = filesIn(dir)
      .filter((line) => /\/(bafkrei\w+|[0-9a-f]{32}) /.test(line))
      .reduce((sum, line) => sum + Number(line.split(' ').at(-1)), 0);
    expect(storedBytes).toBeLessThan(1.2 * kept.length);
    await ok(fresh, 'cluster', 'restore', '--take-over', '--from', ...place);
    await fresh.untilRunning(1, 'db');
    expect(readFileSync(fileIn(fresh, 'kept')).equals(kept)).toBe(true);
    expect(readFileSync(fileIn(fresh, 'replaced'), 'utf8')).toBe('new');
  });
});
