import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { mkdirSync, readdirSync, renameSync, rmSync, utimesSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { directory, offsiteOf } from '#test/features/data/offsite/site.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

const checksums = (dir: string): string =>
  execFileSync('sh', ['-c', 'find . -type f | sort | xargs sha256sum'], { cwd: dir, encoding: 'utf8' });

describe.skipIf(lacks('volumes'))('a mass rewrite', { timeout: 600_000 }, () => {
  const cluster = new TestCluster();
  const offsite = () => offsiteOf(cluster, 1);
  const runOffsite = async () => expect((await offsite().run('vault', 'backup')).error).toBeUndefined();
  async function cli(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await cluster.cli(1, args);
    expect(code, stderr).toBe(0);
    return stdout + stderr;
  }
  const status = async (): Promise<string> => (await cluster.cli(1, ['status'])).stdout;

  beforeAll(async () => {
    for (const node of [1, 2]) cluster.extras.set(node, { args: ['--set', `allow=${join(cluster.dir, 'disks')}`] });
    await cluster.fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    await offsite().add('vault', { ...directory(join(cluster.dir, 'disks', 'vault')), keep: 1, verifyEvery: 'off' });
  }, 120_000);
  afterAll(() => cluster.dispose());

  it.each(['cluster', 'offsite'])('with history %s is undone by the command in status', async (history) => {
    // The task writes nothing. Its change of a restored, old file would begin an episode, for which the target keeps snapshots.
    await cluster.fleet.submit({
      name: history,
      runtime: 'process',
      command: ['sleep', '9999'],
      volumes: ['data:/data'],
      replication: 'sync',
      backup: { every: '1s', keep: 2, history },
    });
    const lib = new Counter(cluster, history);
    await cluster.untilRunning(1, history);
    let { primary } = await lib.inSync();
    const photos = (...names: string[]): string => join(lib.dataOn(primary), 'photos', ...names);
    mkdirSync(photos());
    for (let i = 0; i < 40; i++) {
      writeFileSync(photos(`${i}.jpg`), randomBytes(100_000), { flush: true });
      utimesSync(photos(`${i}.jpg`), 1e9, 1e9);
    }
    await runOffsite();
    for (const name of readdirSync(photos())) renameSync(photos(name), photos(`old-${name}`));
    await runOffsite();
    expect(await status()).not.toContain('held');

    const good = checksums(photos());
    for (const [i, name] of readdirSync(photos()).entries()) {
      writeFileSync(photos(`${name}.locked`), randomBytes(100_016), { flush: true });
      rmSync(photos(name));
      if (i % 8 === 7) await runOffsite();
    }
    const [, command = ''] = /task-org (restore [^;]+);\s+if you meant that/.exec(await status()) ?? [];
    expect(await cli('backup', 'ls', history)).toContain(command);
    expect(await cli('ps')).toContain(command);
    // The target keeps one snapshot, and the one from before the rewrite.
    expect(await cli('offsite', 'snapshots', 'vault', '-q')).toMatch(/^(\S+\n){2,3}$/);
    await cli(...command.split(' '), '--yes');
    await cluster.untilRunning(1, history);
    ({ primary } = await lib.inSync());
    expect(checksums(photos())).toBe(good);
    await runOffsite();
    if (history === 'offsite') {
      // The hold outlasts the backups that the restore has left in the cluster.
      await cli(
        'backup',
        'rm',
        history,
        ...(await cluster.cli(1, ['backup', 'ls', '-q', history])).stdout.trim().split('\n'),
        '--yes',
      );
      expect(await status()).toContain(command);
      await cli('backup', 'release', history);
    }
    await runOffsite();
    expect(await status()).not.toContain('held');
    expect(await cli('offsite', 'snapshots', 'vault', '-q')).toMatch(/^\S+\n$/);
    await cli('rm', '-f', history);
  });

  it.skipIf(lacks('postgres', 'program:prometheus'))('is not found in PostgreSQL or Prometheus', async () => {
    const [pgPort, port] = [await freePort(), await freePort()];
    const pg = (name: string): string => `${postgresProgram(name)} -h 127.0.0.1 -p ${pgPort} -U postgres`;
    const finished = join(cluster.dir, 'finished');
    // The pause lets the tables and the write-ahead log settle before pgbench rewrites them.
    const database = `${postgresProgram('initdb')} -A trust -U postgres -D data/pg
      ${postgresProgram('postgres')} -D data/pg -h 127.0.0.1 -p ${pgPort} -k '' -c max_wal_size=64MB &
      until ${pg('pg_isready')}; do sleep 1; done
      ${pg('pgbench')} -i -s 3 && ${pg('psql')} -c checkpoint && sleep 60 && ${pg('pgbench')} -T 120 -R 100 &&
        ${pg('vacuumdb')} -a -z && ${pg('psql')} -c checkpoint && touch ${finished}; wait`;
    const config = join(cluster.dir, 'prometheus.yml');
    const scrape = { job_name: 'self', scrape_interval: '1s', static_configs: [{ targets: [`127.0.0.1:${port}`] }] };
    writeFileSync(config, JSON.stringify({ scrape_configs: [scrape] }));
    const storage = ['path=data', 'min-block-duration=4s', 'max-block-duration=2m'].map(
      (one) => `--storage.tsdb.${one}`,
    );
    const commands = {
      pg: ['unshare', '--map-user=1000', '--map-group=1000', 'sh', '-c', database],
      metrics: ['prometheus', `--config.file=${config}`, `--web.listen-address=127.0.0.1:${port}`, ...storage],
    };
    const common = {
      runtime: 'process',
      env: { PGDATABASE: 'postgres' },
      volumes: ['data:/data'],
      backup: { every: '5s' },
    };
    for (const [name, command] of Object.entries(commands)) await cluster.fleet.submit({ name, command, ...common });
    await until('pgbench has finished', 8 * WAIT_MS, () => readdirSync(cluster.dir).includes('finished'));
    const metrics = await (await fetch(`http://127.0.0.1:${port}/metrics`)).text();
    expect(Number(/^prometheus_tsdb_compactions_total (\d+)/m.exec(metrics)?.[1])).toBeGreaterThan(20);
    for (const name of Object.keys(commands)) {
      await cli('backup', 'now', name);
      expect((await cluster.task(1, name))?.data?.held).toBeUndefined();
    }
  });
});
