import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { launchPeer } from '#chaos/scenario/host-peer.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { ApiClient } from '#client/api-client.ts';
import type { StackFiles } from '#features/applications/compose/files-schemas.ts';
import type { UpdatesView } from '#features/applications/stack-updates/model.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS, Registry } from '#test/fixtures/registry.ts';
import { scheduleSoon } from '#test/fixtures/schedule-soon.ts';
import { shopProject, shopVersions, visitorProject } from '#test/fixtures/shop-versions.ts';

// A registry gets new versions of an application with a database, and a schedule deploys them. A fourth host has the registry,
// the mail server and a client that writes throughout, as does another stack. The data is judged by their records.
// The tests build on each other.

const HOSTS = [1, 2, 3];
const OUTSIDE = 4;
const SUBNET = '10.171.78.0/24';
const WAIT = { timeout: 180_000, interval: 200 };
const FLAGS = ['--set', 'images.registry=fallback'];
const fixture = (name: string): string => join(import.meta.dirname, '../../fixtures', name);

describe.skipIf(lacks('lab', 'postgres', 'program:nft', 'program:conntrack', REGISTRY_NEEDS))(
  'compose update',
  { timeout: 400_000 },
  () => {
    const engineArgs = ['--insecure-registry', SUBNET];
    const dir = join(tmpdir(), 'toupd');
    const lab = createHostLab({ hosts: OUTSIDE, dir, prefix: 'toupd', subnet: SUBNET, docker: true, engineArgs });
    const cluster = new OurCluster(lab, HOSTS, () => FLAGS);
    let registry: Registry;
    let images: ReturnType<typeof shopVersions>;
    let client: HostProcess;
    let mailServer: HostProcess;
    let [pushed, working] = [0, ''];

    const anyHost = (): number => HOSTS.find((host) => lab.isUp(host)) ?? 1;
    const command = (args: string[]) => [
      ...[process.execPath, join(dirname(peerProgram()), 'task-org.js')],
      ...['--data-dir', `${lab.homeInside}/task-org`, ...args],
    ];
    const taskOrg = (...args: string[]) => lab.run(anyHost(), command(args), { timeoutMs: 240_000 });
    const up = () =>
      taskOrg('compose', '-f', `${lab.homeInside}/shop/compose.yaml`, 'up', '--wait', '--replication', 'sync');
    const update = (...args: string[]) =>
      lab.exec(anyHost(), command(['compose', '-p', 'shop', 'update', ...args]), { timeoutMs: 240_000 });
    const latest = async () =>
      (JSON.parse((await update('--status', '--format', 'json')).stdout) as UpdatesView).items[0];
    const linesOf = ({ logFile }: HostProcess): string[] => readFileSync(logFile, 'utf8').split('\n').filter(Boolean);
    const acknowledged = (): string[] => linesOf(client).flatMap((line) => /^ok (\S+)/.exec(line)?.[1] ?? []);
    const mails = (): string[] => linesOf(mailServer).slice(1);
    const sql = (query: string) =>
      lab.run(OUTSIDE, [postgresProgram('psql'), '-XAtq', '-h', lab.address(anyHost()), '-U', 'postgres', '-c', query]);
    const version = () =>
      lab.run(OUTSIDE, ['busybox', 'wget', '-Yoff', '-qO-', `${lab.address(anyHost())}:8080/version`]);

    async function push(kind: Parameters<typeof images.pushApp>[0]): Promise<string> {
      await images.pushApp(kind, `v${++pushed}`);
      return `v${pushed}`;
    }

    async function schedule(): Promise<void> {
      const before = (await latest())?.id;
      const hasFired = async () => (await latest())?.id !== before;
      await scheduleSoon(async (cron) => {
        expect(await update('--schedule', cron, '--monitor', '3s')).toMatchObject({ code: 0 });
      }, hasFired);
      await expect.poll(hasFired, WAIT).toBe(true);
    }

    async function expectEveryRow(column = 'name'): Promise<void> {
      const before = linesOf(client).length;
      const answers = (host: number): boolean =>
        linesOf(client)
          .slice(before)
          .some((line) => line.startsWith('ok ') && line.includes(`//${lab.address(host)}:`));
      await expect.poll(() => HOSTS.filter((host) => lab.isUp(host) && !answers(host)), WAIT).toEqual([]);
      const names = acknowledged();
      const found = new Set((await sql(`select ${column} from orders`)).split('\n'));
      expect(names.filter((name) => !found.has(name))).toEqual([]);
      expect(await version()).toBe(working);
      const visits = async () => (await taskOrg('logs', 'visitor-writer')).match(/(?<=^ok )\d+/gm) ?? [];
      const last = (await visits()).at(-1);
      await expect.poll(async () => (await visits()).at(-1), WAIT).not.toBe(last);
      const told = await visits();
      const stored = new Set((await sql('select name from visits')).split('\n'));
      expect(told.filter((name) => !stored.has(name))).toEqual([]);
    }

    /** The master also gets the database, so that a cut takes as much as it can. */
    async function masterWithDatabase(): Promise<number> {
      const master = await cluster.master();
      const db = (await cluster.fleet.tasks()).find(({ name }) => name === 'shop-db');
      if (db?.slots[0]?.node !== master) await taskOrg('migrate', 'shop-db', '--to', nodeName(master));
      await expect.poll(() => taskOrg('volume', 'ls'), WAIT).toMatch(/in sync 2\/2/);
      return master;
    }

    async function runUnattended(kind: 'good' | 'crashing' | 'migrating', cutAt?: string): Promise<void> {
      const pushedVersion = await push(kind);
      const master = cutAt === undefined ? undefined : await masterWithDatabase();
      const earlier = mails().length;
      const [since, abort] = [Date.now(), new AbortController()];
      const moment = Promise.withResolvers<void>();
      if (master !== undefined)
        cluster.fleet
          .client(master)
          .followEvents(since, ({ type }) => type === cutAt && moment.resolve(), abort.signal)
          .catch(() => {});
      const cut = moment.promise.then(async () => {
        abort.abort();
        cluster.fleet.setReachable([master ?? 0], false);
        await lab.kill(master ?? 0);
      });
      await schedule().catch((error) => (master === undefined ? Promise.reject(error) : undefined));
      if (master !== undefined) await cut;
      const outcome = kind === 'good' ? /was updated: app(, db)? / : /was rolled back, with the data from before/;
      await expect.poll(() => mails().slice(earlier), WAIT).toEqual([expect.stringMatching(outcome)]);
      if (kind === 'good') working = pushedVersion;
      await expectEveryRow();
      report(
        `${kind}${cutAt ? `, cut at ${cutAt}` : ''}: ${Math.round((Date.now() - since) / 1000)} s; ${mails().at(-1)}`,
      );
      if (master === undefined) return;
      await lab.start(master);
      await launchPeer(lab, master, { witness: false }, FLAGS);
      await cluster.fleet.ready(master);
      await cluster.fleet.untilAlive(HOSTS.length);
    }

    beforeAll(async () => {
      [registry] = await Promise.all([Registry.start(), lab.up()]);
      images = shopVersions(registry);
      const [{ address }] = await Promise.all([registry.serve(lab, OUTSIDE), cluster.form(), images.pushDatabase()]);
      working = await push('good');
      mailServer = await lab.spawn(OUTSIDE, 'mail', [
        process.execPath,
        fixture('mail-printer.ts'),
        lab.address(OUTSIDE),
      ]);
      mkdirSync(join(lab.paths(1).home, 'shop'));
      for (const comment of ['# first', '# second']) {
        writeFileSync(
          join(lab.paths(1).home, 'shop/compose.yaml'),
          `${comment}\n${JSON.stringify(shopProject(address))}`,
        );
        await up();
      }
      await sql('create table visits (name text)');
      writeFileSync(join(lab.paths(1).home, 'visitor.yaml'), JSON.stringify(visitorProject(address)));
      await taskOrg('compose', '-f', `${lab.homeInside}/visitor.yaml`, 'up', '--wait');
      const events = ['completed', 'failed', 'paused'].flatMap((type) => ['--event', `update.${type}`]);
      const [url = ''] = linesOf(mailServer);
      await taskOrg('webhook', 'add', 'mail', url, '--to', 'me@example.org', '--from', 'shop@example.org', ...events);
      const urls = HOSTS.map((host) => `http://${lab.address(host)}:8080/cgi-bin/add`);
      client = await lab.spawn(OUTSIDE, 'client', [process.execPath, fixture('writing-client.mjs'), ...urls]);
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['ps -a --no-trunc', 'compose -p shop update --status', 'compose -p shop logs -n 8', 'events'])
        report(await taskOrg(...args.split(' ')).catch(String));
      report(mails().join('\n'));
    });
    afterAll(async () => {
      cluster.close();
      await lab.down();
      await registry?.stop();
    });

    it('deploys a good version', () => runUnattended('good'));

    it('keeps that version when the files are rolled back', async () => {
      const api = new ApiClient({ host: `unix:${cluster.fleet.socketPath(1)}` });
      const { files, latest: basis } = await api.get<StackFiles>('/v1/stacks/shop/files?revision=1');
      expect(await api.json('PUT', '/v1/stacks/shop/files', { files, basis, from: 1 })).toMatchObject({
        revision: 3,
        steps: [{ action: 'unchanged' }, { action: 'unchanged' }],
      });
      // Files that lack this edit would make `up` ask.
      const file = join(lab.paths(1).home, 'shop/compose.yaml');
      writeFileSync(file, readFileSync(file, 'utf8').replace('# second', '# first'));
    });

    it.skipIf(lacks('soak'))('rolls back a version that crashes', () => runUnattended('crashing'));

    it.skipIf(lacks('soak'))('rolls back a failed migration', () => runUnattended('migrating'));

    it('rolls back a failed migration when the master loses power', () =>
      runUnattended('migrating', 'update.reverting'));

    it('does not try the failed version again, nor does up', async () => {
      expect(await update()).toMatchObject({
        code: 1,
        stdout: expect.stringContaining('has failed or was undone before'),
      });
      expect(await up()).toContain('shop-app unchanged');
      await expectEveryRow();
    });

    it.skipIf(lacks('soak'))('nor does up after down', async () => {
      await taskOrg('compose', '-p', 'shop', 'down');
      await up();
      await expectEveryRow();
    });

    it.skipIf(lacks('soak'))(
      'tells of an update that waits for the failed version, which up does not take',
      async () => {
        await images.pushDatabase('next');
        expect(await update()).toMatchObject({ code: 1, stdout: expect.stringContaining('compose update db') });
        await expect.poll(() => mails().at(-1), WAIT).toContain('could not be updated');
        expect(await up()).toContain('shop-db unchanged');
      },
    );

    it.skipIf(lacks('soak')).each([
      ['good', 'task.stopped'],
      ['good', 'update.starting'],
      ['good', 'update.monitoring'],
      ['crashing', 'update.starting'],
      ['migrating', 'update.starting'],
      ['migrating', 'update.restarting'],
    ] as const)('ends right with a %s version and a cut at %s', (kind, at) => runUnattended(kind, at));

    it.skipIf(lacks('soak'))(
      'pauses once clients have written, and rolls back on request, also after down and up',
      async () => {
        const before = working;
        working = await push('failingLater');
        await update('--detach', '--monitor', '5m');
        await expect.poll(async () => (await latest())?.state, WAIT).toBe('monitoring');
        await expectEveryRow('title');
        expect((await lab.exec(anyHost(), command(['status']))).stdout).toMatch(
          /^Update +stack shop: .*being monitored/m,
        );
        await taskOrg('exec', 'shop-app', 'busybox', 'touch', '/tmp/fail');
        await expect.poll(() => mails().at(-1), WAIT).toMatch(/is paused.*clients may have written/);
        const found = new Set((await sql('select title from orders')).split('\n'));
        expect(acknowledged().filter((name) => !found.has(name))).toEqual([]);
        expect((await lab.exec(anyHost(), command(['status']))).stdout).toContain('the update of stack shop is paused');

        await taskOrg('compose', '-p', 'shop', 'down');
        // The new version cannot start again, so this fails.
        await lab.exec(anyHost(), command(['compose', '-p', 'shop', 'up', '--detach']));
        expect(await update('--rollback', '--with-data', '--yes')).toMatchObject({ code: 0 });
        expect(await version()).toBe(before);
        expect(await sql('select count(name) > 0 from orders')).toBe('t\n');
      },
    );
  },
);
