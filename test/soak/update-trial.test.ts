import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import type { UpdatesView } from '#features/applications/stack-updates/model.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { GitHome, siteProject } from '#test/fixtures/git-home.ts';
import { GIT_NEEDS, writeFiles } from '#test/fixtures/git-server.ts';
import { postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS } from '#test/fixtures/registry.ts';
import { scheduleSoon } from '#test/fixtures/schedule-soon.ts';
import { shopProject, shopVersions } from '#test/fixtures/shop-versions.ts';

// Updates of a shop with PostgreSQL that are tried on a test stack first, or that wait for a minimum age. A client outside the cluster
// writes throughout, and the data is judged by its record.

const WAIT = { timeout: 180_000, interval: 200 };
const SHOP = 'stacks/shop';
/** The client pauses for this long after each answer. */
const CLIENT_PAUSE_MS = 200;

describe.skipIf(lacks('lab', 'postgres', 'program:nft', 'program:conntrack', REGISTRY_NEEDS, ...GIT_NEEDS))(
  'an update with precautions',
  { timeout: 400_000 },
  () => {
    let home: GitHome;
    let images: ReturnType<typeof shopVersions>;
    let client: HostProcess;
    let [pushed, working] = [0, ''];
    /** The client may wait for two minutes on a request to a host that has lost power. */
    const cut = new Set<number>();

    const lines = (): string[] => readFileSync(client.logFile, 'utf8').split('\n').slice(0, -1);
    const latest = async (stack = 'shop') =>
      (await home.cluster.fleet.request<UpdatesView>('GET', `/v1/stacks/${stack}/updates`)).items[0];
    async function testStacks(): Promise<string[]> {
      const lists = home.hosts.map((host) => home.lab.run(host, ['docker', 'ps', '-a', '--format', '{{.Names}}']));
      return (await Promise.all(lists)).join('').match(/.*-copy-.*/g) ?? [];
    }
    const containers = async (): Promise<string[]> =>
      (await home.containers()).filter((one) => /^shop-(app|db)/.test(one));

    async function run(args: string, folder = SHOP, ...more: string[]) {
      const { code, stdout, stderr } = await home.cli(args, folder, ...more);
      report(`$ task-org ${[args, ...more].join(' ')}\n${stderr}${stdout}`);
      return { code, text: stderr + stdout };
    }

    async function push(kind: Parameters<typeof images.pushApp>[0], tag = 'latest'): Promise<string> {
      await images.pushApp(kind, `v${++pushed}`, tag);
      return `v${pushed}`;
    }

    function shopFiles(app: object = {}, more: object = {}) {
      const { services, volumes } = shopProject(home.address);
      const changed = { db: { ...services.db, networks: undefined }, app: { ...services.app, ...app } };
      return {
        [`${SHOP}/compose.yaml`]: { services: changed, volumes, 'x-task-org': { replication: 'sync' }, ...more },
      };
    }

    async function expectEveryRow(): Promise<void> {
      const before = lines().length;
      const answers = (host: number): boolean =>
        lines().some(
          (line, i) => i >= before && line.startsWith('ok ') && line.includes(`//${home.lab.address(host)}:`),
        );
      await expect.poll(() => home.hosts.filter((host) => !cut.has(host) && !answers(host)), WAIT).toEqual([]);
      const acknowledged = lines().flatMap((line) => /^ok (\S+)/.exec(line)?.[1] ?? []);
      const psql = [postgresProgram('psql'), '-XAtq', '-h', home.lab.address(home.anyHost()), '-U', 'postgres'];
      const found = new Set((await home.lab.run(home.outside, [...psql, '-c', 'select name from orders'])).split('\n'));
      expect(acknowledged.filter((name) => !found.has(name))).toEqual([]);
      expect(await home.get(8080, 'version')).toBe(working);
    }

    /** No write fails during `work`, no container of the shop is replaced, and no test stack is left. */
    async function undisturbed(work: () => Promise<void>): Promise<void> {
      // Waits for every host, so that a request that an earlier power cut left unanswered does not time out during `work`.
      cut.clear();
      await expectEveryRow();
      await expect.poll(testStacks, WAIT).toEqual([]);
      const [before, first] = [await containers(), lines().length];
      expect(before).toHaveLength(2);
      await work();
      await expectEveryRow();
      const answers = lines().slice(first);
      expect(answers.filter((line) => !line.startsWith('ok '))).toEqual([]);
      const longestMs = Math.max(...answers.map((line) => Number(line.split(' ')[3]))) + CLIENT_PAUSE_MS;
      report(`${answers.length} writes; the longest silence on one address was ${longestMs} ms`);
      await expect.poll(testStacks, WAIT).toEqual([]);
      expect(await containers()).toEqual(before);
    }

    /** Sets an hourly schedule that first fires in a few seconds, and waits for the end of that update. */
    async function runSchedule(flags: string) {
      const before = (await latest())?.id;
      const hasFired = async () => (await latest())?.id !== before;
      await scheduleSoon(async (cron) => {
        expect(await run(`compose update --monitor 2s ${flags} --schedule`, SHOP, cron)).toMatchObject({ code: 0 });
      }, hasFired);
      await expect.poll(hasFired, WAIT).toBe(true);
      await expect.poll(async () => (await latest())?.state, WAIT).toMatch(/completed|unchanged|skipped|back|paused/);
      return await latest();
    }

    beforeAll(async () => {
      home = new GitHome('totry', '10.173.9.0/24', 3);
      await home.up();
      images = shopVersions(home.registry);
      [working] = await Promise.all([push('good'), images.pushDatabase(), home.registry.push('site:1')]);
      writeFiles(home.server.work, shopFiles());
      await home.must('up --wait', SHOP);
      const urls = home.hosts.map((host) => `http://${home.lab.address(host)}:8080/cgi-bin/add`);
      const program = join(import.meta.dirname, '../fixtures/writing-client.mjs');
      client = await home.lab.spawn(home.outside, 'client', [process.execPath, program, ...urls]);
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['ps -a --no-trunc', 'compose update --status', 'try shop --logs', 'events']) await run(args);
    });
    afterAll(() => home?.down());

    it('of images catches a failing migration on the test stack, and keeps its logs', () =>
      undisturbed(async () => {
        await push('migrating');
        const { code, text } = await run('compose update --try --wait-timeout 40s');
        expect({ code, text }).toEqual({
          code: 1,
          text: expect.stringMatching(/failed its trial on a test stack: app: .*task-org try shop --logs/),
        });
        expect(await latest()).toMatchObject({ state: 'skipped', trial: { outcome: 'failed', service: 'app' } });
        // The test stack had the real table, and its second start found the column renamed.
        expect((await run('try shop --logs')).text).toContain('column "name" does not exist');
        expect(await home.must('up --wait', SHOP)).toContain('shop-app unchanged');
        expect((await run('compose update --try')).text).toContain('has failed or was undone before');
      }));

    it('of images deploys a good version after its trial', async () => {
      working = await push('good');
      expect(await run('compose update --try --monitor 2s')).toEqual({
        code: 0,
        text: expect.stringContaining('by its trial, expect about'),
      });
      expect(await latest()).toMatchObject({ state: 'completed', trial: { outcome: 'passed' } });
      await expectEveryRow();
    });

    it('of files gives the test stack the new secret and the new bind', async () => {
      const edit = (secret: string) => ({
        ...shopFiles(
          {
            command: ['/bin/sh', '-c', 'busybox cmp /run/secrets/key /conf/key && exec /start; exit 7'],
            secrets: ['key'],
            volumes: ['./conf:/conf:ro'],
            restart: 'no',
          },
          { secrets: { key: { file: './secret' } } },
        ),
        [`${SHOP}/conf/key`]: 'right',
        [`${SHOP}/secret`]: secret,
      });
      await undisturbed(async () => {
        writeFiles(home.server.work, edit('wrong'));
        expect(await run('compose update --files --try')).toMatchObject({ code: 1 });
        expect((await latest())?.trial).toMatchObject({ outcome: 'failed', service: 'app' });
        expect((await run('try shop --logs')).text).toContain('differ');
      });
      writeFiles(home.server.work, edit('right'));
      expect(await run('compose update --files --try --monitor 2s')).toMatchObject({ code: 0 });
      await expectEveryRow();
      writeFiles(home.server.work, shopFiles());
      await home.must('up --wait --yes', SHOP);
    });

    it('of files cannot be tried if the present version needs an outside server', async () => {
      const test = `timeout 2 wget -Yoff -qO- http://${home.address}/v2/`;
      // A saved file is delivered without an update, so the command chooses the version.
      const site = (text: string) => ({
        'site/compose.yaml': siteProject(home.address, 8101, {
          command: ['httpd', '-f', '-p', '80', '-h', `/www/${text}`],
          healthcheck: { test, interval: '1s', retries: 3 },
        }),
        [`site/www/${text}/text`]: text,
      });
      writeFiles(home.server.work, site('first'));
      await home.must('up --wait', 'site');
      writeFiles(home.server.work, site('second'));
      expect(await run('compose update --files --try --wait-timeout 10s', 'site')).toEqual({
        code: 1,
        text: expect.stringMatching(/could not be tried.*leave out --try/),
      });
      expect([(await latest('site'))?.trial?.outcome, await home.get(8101, 'text')]).toEqual(['not-tried', 'first']);
    });

    it('on a schedule waits for the minimum age, also after up, down and a failover', async () => {
      const young = await push('good');
      await undisturbed(async () => {
        const waiting = { services: [{ service: 'app' }] };
        expect(await runSchedule('--min-age 3d')).toMatchObject({ state: 'unchanged', waiting });
        expect((await run('compose update --status')).text).toMatch(/waits until \S+, when the new version of app/);
        expect(await home.must('up --wait', SHOP)).toContain('shop-app unchanged');
      });
      await home.must('down', SHOP);
      await home.must('up --wait', SHOP);
      await expectEveryRow();
      await expect.poll(() => home.must('volume ls'), WAIT).toMatch(/in sync 2\/2/);
      const runsApp = async (host: number) => (await home.lab.run(host, ['docker', 'ps'])).includes('shop-app');
      const host = (await Promise.all(home.hosts.map(runsApp))).indexOf(true) + 1;
      cut.add(host);
      await home.powerOff(host);
      await expectEveryRow();
      await home.powerOn(host);
      expect(await runSchedule('--min-age 5s --try')).toMatchObject({
        state: 'completed',
        trial: { outcome: 'passed' },
      });
      working = young;
      await expectEveryRow();
      await home.must('compose update --schedule off', SHOP);
    });

    it('of images is tried again if the master loses power during the trial', async () => {
      working = await push('good');
      const master = await home.cluster.master();
      await expect.poll(() => home.must('volume ls'), WAIT).toMatch(/in sync 2\/2/);
      const [abort, copied] = [new AbortController(), Promise.withResolvers<void>()];
      home.cluster.fleet
        .client(master)
        .followEvents(Date.now(), ({ type }) => type === 'stack.copy-started' && copied.resolve(), abort.signal)
        .catch(() => {});
      await home.must('compose update --try --monitor 2s --detach', SHOP);
      await copied.promise;
      abort.abort();
      const cutAt = Date.now();
      cut.add(master);
      await home.powerOff(master);
      await expect.poll(async () => (await latest())?.state, WAIT).toMatch(/completed|skipped|back|paused/);
      expect(await latest()).toMatchObject({ state: 'completed', trial: { outcome: 'passed' } });
      report(`the update completed ${Math.round((Date.now() - cutAt) / 1000)} s after the master had lost power`);
      await home.powerOn(master);
      await expectEveryRow();
      await expect.poll(testStacks, WAIT).toEqual([]);
    });

    it('of images ends its trial when it is cancelled', () =>
      undisturbed(async () => {
        await push('migrating');
        await home.must('compose update --try --detach', SHOP);
        await expect.poll(testStacks, WAIT).not.toEqual([]);
        await home.must('operation cancel update:shop');
        const { state, trial } = (await latest()) ?? {};
        expect([state, trial]).toEqual(['skipped', undefined]);
      }));

    it('from git fails a commit on the test stack, and ends a trial for a newer commit', async () => {
      const commit = async (kind: 'good' | 'crashing' | 'migrating', more: object = {}) => {
        const version = await push(kind, kind);
        return { version, id: home.server.push(kind, shopFiles({ image: `${home.address}/app:${kind}`, ...more })) };
      };
      const { url, command, flags } = home.server.https(home.lab.address(home.outside), 8443);
      await home.serve('https', command);
      home.server.push('Add the shop', shopFiles());
      await home.must(`git add home ${url} --path stacks/* --monitor 2s --interval 2s`, '', ...flags);
      await home.must('git sync');
      expect((await run('git policy shop --try')).text).toContain('after a trial on a test stack');
      await undisturbed(async () => {
        await commit('migrating');
        await expect.poll(testStacks, WAIT).not.toEqual([]);
        const { id } = await commit('crashing', { restart: 'no' });
        await expect.poll(() => home.link('shop'), WAIT).toMatchObject({ state: 'failed', latest: { id } });
        expect((await run('git show shop')).text).toMatch(
          /failed its trial on a test stack: app: .*task-org try shop --logs/,
        );
        expect(await home.must('events')).toContain('"migrating" was postponed: a newer commit has arrived');
      });
      const { id, version } = await commit('good');
      await expect.poll(() => home.link('shop'), WAIT).toMatchObject({ state: 'deployed', deployed: { id } });
      expect((await latest())?.trial?.outcome).toBe('passed');
      working = version;
      await expectEveryRow();
    });
  },
);
