import { afterAll, describe, expect, it } from 'vitest';
import { nodeName } from '../../../src/chaos/scenario/fleet.ts';
import { until } from '../../../src/chaos/scenario/until.ts';
import type { BackupView } from '../../../src/services/api/schemas-data.ts';
import type { SlotView } from '../../../src/services/api/schemas.ts';
import { EXAMPLE_NEEDS } from '../../fixtures/example-app.ts';
import { HOSTS, report, useExampleCluster } from '../../fixtures/example-cluster.ts';
import { lacks } from '../../fixtures/prerequisites.ts';
import { type Upload, Uploader } from '../../fixtures/uploader.ts';

// The README's Compose example with default settings: the database's machine loses power while a client writes. The data is judged
// by the client's own record, by PostgreSQL's checks and by the hosts' engines. The tests build on each other.

const WAIT_MS = 90_000;
/** How far the reported bound may exceed the time from the backup to the cut. */
const BOUND_SLACK_MS = 10_000;
const DB = 'uploads-db';
const SERVICES = ['app', 'db', 'nginx', 'redis', 'worker'];
/** Reads every table and index, which verifies their page checksums too. Prints nothing unless one is corrupt. */
const FIND_CORRUPTION = `create extension if not exists amcheck;
  select msg from pg_class, verify_heapam(oid) where relkind = 'r' union all
  select relname from pg_class where relkind = 'i' and bt_index_parent_check(oid, true)::text <> ''`;

describe.skipIf(lacks(...EXAMPLE_NEEDS))('examples/uploads through a power cut', { timeout: 240_000 }, () => {
  const { lab, cluster, app } = useExampleCluster('tofail', '10.146.0.0/24');
  let client: Uploader;
  let victim: number;
  /** The host whose address the client uses throughout. */
  let entry: number;
  let cutAt: number;
  /** The last backup of the database that the dead machine recorded. */
  let restored: BackupView;
  let lost: Upload[];
  afterAll(() => client?.stop());

  const sql = async (query: string): Promise<string> =>
    (await app.taskOrg(entry, 'compose', 'exec', 'db', 'psql', '-XAtq', '-h', '127.0.0.1', '-c', query)).trim();
  const rows = async (): Promise<Set<string>> => new Set((await sql('select name from uploads')).split('\n'));
  const backups = async (...task: string[]): Promise<BackupView[]> =>
    (await app.list<BackupView>(entry, 'backup', 'ls', ...task))
      .filter(({ kind }) => kind === 'backup')
      .sort((a, b) => a.at - b.at);

  /** Waits for an automatic backup of the database that holds everything acknowledged so far. */
  function nextBackup(matches: (backup: BackupView) => boolean = () => true): Promise<BackupView> {
    const from = Date.now();
    const find = async () => (await backups(DB)).find((backup) => backup.at > from && matches(backup));
    return until('the database is backed up', WAIT_MS, find, 1000);
  }

  async function runningServices(): Promise<string[]> {
    const hosts = HOSTS.filter((host) => lab.isUp(host));
    const names = await Promise.all(hosts.map((host) => lab.run(host, ['docker', 'ps', '--format', '{{.Names}}'])));
    return (names.join('').match(/(?<=^taskorg-uploads-)[a-z]+/gm) ?? []).sort();
  }

  it('takes writes through a machine other than that of the database', async () => {
    await cluster.form();
    await app.taskOrg(1, 'compose', 'up', '--wait', '--wait-timeout', '120');
    report(await app.taskOrg(1, 'compose', 'ps'));
    const { node } = (await app.tasks(1)).find(({ name }) => name === DB) ?? {};
    victim = HOSTS.find((host) => nodeName(host) === node) ?? expect.unreachable(`the database is on ${node}`);
    entry = (victim % HOSTS.length) + 1;
    await app.untilImagesHaveSpread(entry);
    client = new Uploader(lab, entry);
    await client.more(10);
    expect(await runningServices()).toEqual(SERVICES);
  });

  it('answers at the same address after that machine loses power, with each service running once', async () => {
    await nextBackup();
    await client.more(5);
    cluster.fleet.setReachable([victim], false);
    cutAt = await lab.kill(victim);
    await client.more(5);
    await expect.poll(runningServices, { timeout: WAIT_MS, interval: 500 }).toEqual(SERVICES);
  });

  it('has every commit and file acknowledged before the last backup, and no corruption', async () => {
    const recorded = (await backups()).filter(({ source }) => source === nodeName(victim));
    const newest = new Map(recorded.map((backup) => [backup.set, backup]));
    restored = newest.get(`${DB}.0`) ?? expect.unreachable('the dead machine recorded no backup');
    const acknowledged = [...client.acknowledged];
    const promisedBy = (backupAt: number) =>
      acknowledged.filter(({ sentAt, acknowledgedAt }) => acknowledgedAt < backupAt || sentAt > cutAt);
    const found = await rows();
    lost = acknowledged.filter(({ name }) => !found.has(name));
    const outageMs = (acknowledged.find(({ sentAt }) => sentAt > cutAt)?.acknowledgedAt ?? Number.NaN) - cutAt;
    report(`back after ${outageMs} ms; ${lost.length} of ${acknowledged.length} commits lost`);

    expect(promisedBy(restored.at).length).toBeGreaterThanOrEqual(15);
    expect(promisedBy(restored.at).filter(({ name }) => !found.has(name))).toEqual([]);
    expect([...found].filter((name) => !client.sent.has(name))).toEqual([]);
    expect(await sql(FIND_CORRUPTION)).toBe('');

    // The files are in another volume, with backups of its own.
    const files = promisedBy(Math.min(...[...newest.values()].map(({ at }) => at))).map(({ name }) => name);
    const paths = files.map((name) => `/uploads/${name}`);
    expect(await app.taskOrg(entry, 'compose', 'exec', 'worker', 'cat', ...paths)).toBe(
      files.map((name) => `content of ${name}`).join(''),
    );
  });

  it('names the restored backup, and a bound that covers the lost writes', async () => {
    const { restore } = await until(
      'the restore is reported',
      WAIT_MS,
      async () => (await app.list<SlotView>(entry, 'compose', 'ps', 'db')).find((slot) => slot.restore),
      500,
    );
    expect(restore).toMatchObject({ source: 'backup', backup: restored.id, previousNode: nodeName(victim) });
    const seconds = restore?.missingSeconds ?? Number.NaN;
    expect(seconds * 1000).toBeGreaterThanOrEqual((lost.at(-1)?.sentAt ?? 0) - (lost[0]?.acknowledgedAt ?? 0));
    expect(seconds * 1000).toBeLessThan(cutAt - restored.at + BOUND_SLACK_MS);

    const words = new RegExp(`backup ${restored.id.slice(-12)}.* up to ${seconds} s`);
    for (const command of [['why', DB], ['events'], ['compose', 'ps']])
      expect(await app.taskOrg(entry, ...command)).toMatch(words);
  });

  it('keeps its newer data when the dead machine returns', async () => {
    const startedAt = await sql('select pg_postmaster_start_time()');
    await cluster.restore(victim);
    await nextBackup(({ holders }) => holders.includes(nodeName(victim)));
    await client.more(5);
    await client.stop();
    await app.answers(victim);

    expect(await runningServices()).toEqual(SERVICES);
    expect(await sql('select pg_postmaster_start_time()')).toBe(startedAt);
    const found = await rows();
    expect(client.acknowledged.filter(({ name }) => !found.has(name))).toEqual(lost);
    const late = (await backups(DB)).filter(({ source, at }) => source === nodeName(victim) && at > restored.at);
    expect(late).toEqual([]);
    await app.taskOrg(entry, 'backup', 'verify', DB);
  });
});
