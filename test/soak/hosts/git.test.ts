import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { GitHome, siteProject } from '#test/fixtures/git-home.ts';
import { GIT_NEEDS, writeFiles } from '#test/fixtures/git-server.ts';
import { postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS } from '#test/fixtures/registry.ts';
import { shopProject, shopVersions } from '#test/fixtures/shop-versions.ts';

// A repository has a shop with PostgreSQL, and nine web sites. A client outside the cluster writes to the shop throughout, and
// the data is judged by its record. The tests build on each other.

const WAIT = { timeout: 240_000, interval: 200 };
const SITES = Array.from({ length: 9 }, (_, i) => `site${i + 1}`);

describe.skipIf(lacks('lab', 'postgres', 'program:nft', 'program:conntrack', REGISTRY_NEEDS, ...GIT_NEEDS))(
  'following git',
  { timeout: 400_000 },
  () => {
    let home: GitHome;
    let images: ReturnType<typeof shopVersions>;
    let client: HostProcess;
    let [pushed, working] = [0, ''];

    const lines = (): string[] => readFileSync(client.logFile, 'utf8').split('\n');
    const updates = async (): Promise<number> =>
      (await home.cluster.fleet.request<{ items: [] }>('GET', '/v1/stacks/shop/updates')).items.length;

    async function shopWith(kind: Parameters<typeof images.pushApp>[0]) {
      const version = `v${++pushed}`;
      await images.pushApp(kind, version, version);
      const { services, volumes } = shopProject(home.address);
      // biome-ignore lint/suspicious/noTemplateCurlyInString: a variable of Compose
      const app = { ...services.app, image: `${home.address}/app:${version}`, environment: { KEY: '${KEY}' } };
      const project = { services: { db: { ...services.db, networks: undefined }, app }, volumes };
      return { version, files: { 'stacks/shop/compose.yaml': { ...project, 'x-task-org': { replication: 'sync' } } } };
    }

    async function expectEveryRow(): Promise<void> {
      const before = lines().length;
      await expect.poll(() => lines().some((line, i) => i >= before && line.startsWith('ok ')), WAIT).toBe(true);
      const acknowledged = lines().flatMap((line) => /^ok (\S+)/.exec(line)?.[1] ?? []);
      const psql = [postgresProgram('psql'), '-XAtq', '-h', home.lab.address(home.anyHost()), '-U', 'postgres'];
      const found = new Set((await home.lab.run(home.outside, [...psql, '-c', 'select name from orders'])).split('\n'));
      expect(acknowledged.filter((name) => !found.has(name))).toEqual([]);
      expect(await home.get(8080, 'version')).toBe(working);
      expect((await home.must('exec shop-app sh -c', '', 'echo $KEY')).trim()).toBe('outside-git');
    }

    beforeAll(async () => {
      home = new GitHome('togit', '10.173.0.0/24', 3);
      await home.up();
      images = shopVersions(home.registry);
      const [{ version, files }] = await Promise.all([
        shopWith('good'),
        images.pushDatabase(),
        home.registry.push('site:1'),
      ]);
      working = version;
      for (const [i, name] of SITES.entries())
        writeFiles(join(home.server.work, 'stacks', name), {
          'compose.yaml': siteProject(home.address, 8101 + i),
          'www/text': 'first',
        });
      home.server.push('Add the stacks', { ...files, '.gitignore': '.env', 'stacks/shop/.env': 'KEY=outside-git' });
      await home.must('up --wait', 'stacks/shop');
      const urls = home.hosts.map((host) => `http://${home.lab.address(host)}:8080/cgi-bin/add`);
      const program = join(import.meta.dirname, '../../fixtures/writing-client.mjs');
      client = await home.lab.spawn(home.outside, 'client', [process.execPath, program, ...urls]);
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['git ls', 'ps -a --no-trunc', 'compose -p shop update --status', 'events'])
        report(await home.cli(args).then(({ stdout, stderr }) => stdout + stderr, String));
    });
    afterAll(() => home?.down());

    it('links the stack that runs without a restart, and deploys the others', async () => {
      const { url, command } = home.server.ssh(home.lab.address(home.outside), 2222);
      await home.serve('sshd', command);
      const before = await home.containers();
      home.server.authorize(await home.must(`git add home ${url} --path stacks/* --monitor 2s --interval 5s`));
      const { stdout: table, stderr } = await home.cli('git sync');
      expect(stderr, 'no comparison fails').not.toContain('is being checked: ');
      expect(table.match(/ deployed .* Add the stacks/g)).toHaveLength(SITES.length + 1);
      expect(await home.restartedSince(before)).toEqual(SITES);
      expect(await home.get(8101, 'text')).toBe('first');
    });

    describe.each(['SSH', 'HTTPS'])('over %s', (protocol) => {
      it('a push updates one stack, and restarts no other', async () => {
        if (protocol === 'HTTPS') {
          const { url, command, flags } = home.server.https(home.lab.address(home.outside), 8443);
          await home.serve('https', command);
          await home.must(`git set home --url ${url}`, '', ...flags);
        }
        const before = await home.containers();
        const id = home.server.push('Change a text', { 'stacks/site2/www/text': protocol, 'README.md': protocol });
        await expect.poll(() => home.link('site2'), WAIT).toMatchObject({ state: 'deployed', deployed: { id } });
        expect(await home.get(8102, 'text')).toBe(protocol);
        expect(await home.restartedSince(before)).toEqual(['site2']);
      });

      it('a commit whose migration fails goes back with its data, and is not tried again', async () => {
        const id = home.server.push('Migrate the shop', (await shopWith('migrating')).files);
        const { code, stderr } = await home.cli('git sync');
        const outcome = `commit ${id.slice(0, 7)} "Migrate the shop" failed, and it was rolled back, with the data from before: app`;
        expect({ code, stderr }).toEqual({ code: 1, stderr: expect.stringContaining(outcome) });
        await expectEveryRow();
        for (const args of ['status', 'why shop-app']) expect((await home.cli(args)).stdout).toContain(outcome);
        const [before, count] = [await home.containers(), await updates()];
        home.server.push('Change something else', { 'README.md': id });
        await home.cli('git sync');
        expect([await home.restartedSince(before), await updates()]).toEqual([[], count]);
      });

      it('the next commit is deployed once, although the master loses power during it', async () => {
        const [{ version, files }, master, count] = [
          await shopWith('good'),
          await home.cluster.master(),
          await updates(),
        ];
        const [abort, stopped] = [new AbortController(), Promise.withResolvers<void>()];
        home.cluster.fleet
          .client(master)
          .followEvents(Date.now(), ({ type }) => type === 'update.starting' && stopped.resolve(), abort.signal)
          .catch(() => {});
        const id = home.server.push('Repair the shop', files);
        await stopped.promise;
        abort.abort();
        await home.powerOff(master);
        await expect.poll(() => home.link('shop'), WAIT).toMatchObject({ state: 'deployed', deployed: { id } });
        working = version;
        await expectEveryRow();
        expect(await updates()).toBe(count + 1);
        expect((await home.must('audit')).split(`commit ${id.slice(0, 12)}`)).toHaveLength(2);
        await home.powerOn(master);
      });
    });
  },
);
