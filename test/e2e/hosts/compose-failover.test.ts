import { afterAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { describePhases, recordedOutage } from '#test/bench/outage-phases.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { expectUploads, HOSTS, report, useExampleCluster } from '#test/fixtures/example-cluster.ts';
import { ExampleSite, OUTSIDE } from '#test/fixtures/example-site.ts';
import { DOMAIN_NEEDS } from '#test/fixtures/pebble.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { readmeCommands } from '#test/fixtures/readme.ts';
import { Uploader } from '#test/fixtures/uploader.ts';

// The Compose example runs under Docker, is adopted by the README's lines, and is ejected on another machine. In between,
// machines lose power, and with it their page cache. A client writes throughout. The data is judged by the client's own
// record, by PostgreSQL's checks and by the hosts' engines. A fourth host has the CA and the DNS server of its domain. A web
// server at a floating address shares each power cut. The tests build on each other.

const WAIT = { timeout: 90_000, interval: 500 };
const SERVICES = ['app', 'db', 'nginx', 'redis', 'worker'];
const FLOATING = '10.146.0.50';
const CLUSTER_ADDRESS = '10.146.0.60';
/** A host's processes do not all end in the instant of its power cut. */
const KILL_MS = 500;
const VICTIMS = lacks('soak') ? ['db'] : ['db', 'app'];

describe.skipIf(lacks(...EXAMPLE_NEEDS, ...DOMAIN_NEEDS, 'program:arping', 'program:docker-compose'))(
  'examples/uploads through power cuts',
  { timeout: 360_000 },
  () => {
    const { lab, cluster, app } = useExampleCluster('tofail', '10.146.0.0/24', 1);
    let site: ExampleSite;
    let client: Uploader;
    afterAll(() => client?.stop());

    const taskOrg = (...args: string[]): Promise<string> => app.taskOrg(client.host, ...args);
    const sql = (query: string): Promise<string> => app.sql(client.host, query);
    const expectEveryUpload = (): Promise<void> => expectUploads(app, client);

    async function runningServices(): Promise<string[]> {
      const hosts = HOSTS.filter((host) => lab.isUp(host));
      const names = await Promise.all(hosts.map((host) => lab.run(host, ['docker', 'ps', '--format', '{{.Names}}'])));
      return (names.join('').match(/(?<=^taskorg-uploads-)[a-z]+/gm) ?? []).sort();
    }

    /** Every machine that is up serves the newest upload over HTTPS, with the only certificate that the CA has issued. */
    async function expectHttps(): Promise<void> {
      const names = client.acknowledged.slice(-1).map(({ name }) => name);
      await site.expectServed(
        HOSTS.filter((host) => lab.isUp(host)),
        names,
      );
    }

    /** Waits until a client outside the cluster gets an answer at the floating address. Returns the machines that have it. */
    async function floatingHolders(): Promise<number[]> {
      const curl = ['curl', '-s', '--noproxy', '*', '-m', '1', `${FLOATING}/passwd`];
      await expect.poll(async () => (await lab.exec(OUTSIDE, curl)).stdout, WAIT).toContain('root:');
      const hosts = HOSTS.filter((host) => lab.isUp(host));
      const addresses = await Promise.all(hosts.map((host) => lab.run(host, ['ip', 'address'])));
      return hosts.filter((_, i) => addresses[i]?.includes(`${FLOATING}/`));
    }

    /** The hosts on which Docker itself runs a container of the example. */
    async function dockerHosts(): Promise<number[]> {
      const names = await Promise.all(HOSTS.map((host) => lab.runningContainers(host)));
      return HOSTS.filter((_, i) => names[i]?.some((name) => name.startsWith('uploads-')));
    }

    async function expectClusterAddress(): Promise<void> {
      const { name } = client.acknowledged.at(-1) ?? expect.unreachable('no upload was acknowledged');
      const curl = ['curl', '-s', '--noproxy', '*', '-m', '2', `${CLUSTER_ADDRESS}:8080/${name}`];
      await expect.poll(async () => (await lab.exec(OUTSIDE, curl)).stdout, WAIT).toBe(`content of ${name}`);
    }

    /** Every survivor has the phases. They begin before the cut, and end after the engine has started the container. */
    async function expectOutage(task: string, victim: number, cutAt: number): Promise<void> {
      for (const host of HOSTS.filter((one) => one !== victim)) {
        const outage = await recordedOutage(
          () => app.taskOrg(host, 'why', task, '--format', 'json').then(JSON.parse),
          cutAt,
        );
        report(describePhases(outage));
        expect(outage.phases.map(({ phase }) => phase)).toEqual(
          expect.arrayContaining(['detection', 'mount', 'container']),
        );
        const { startedAt } = (await app.tasks(host)).find(({ name }) => name === task) ?? {};
        expect(outage.endedAt).toBeGreaterThan(startedAt ?? Number.NaN);
        expect(outage.endedAt - outage.totalMs).toBeLessThan(cutAt + KILL_MS);
      }
    }

    it('is adopted while it takes writes, and is served over HTTPS with one more line', async () => {
      [site] = await Promise.all([ExampleSite.start(lab, app, HOSTS), cluster.form()]);
      await app.taskOrg(1, 'domain', 'configure', ...site.ca.configureFlags);
      await app.dockerCompose(1, 'up', '--wait');
      client = new Uploader(lab, 1);
      await client.more(5);
      await expect(app.script(1, 'sudo task-org adopt --address 10.0.0.1:80 --dry-run')).rejects.toThrow(
        '--address: expected',
      );
      const lines = readmeCommands('Move an application in', 0)
        .map((line) => line.replace(/^(.+?) +# repeat until .*/, 'until $1; do sleep 1; done'))
        .join('\n');
      report(await app.script(1, lines.replace('192.168.1.60', `${CLUSTER_ADDRESS} --yes`)));
      expect(await dockerHosts()).toEqual([]);
      expect(await taskOrg('up', '-d')).toMatch(/^(\S+ unchanged\n){6}$/);
      const server = ['busybox:1.36-musl', 'busybox', 'httpd', '-f', '-h', '/etc'];
      await taskOrg('run', '--name', 'web', '--address', FLOATING, '-p', '80', '--stop-signal', 'SIGKILL', ...server);
      await client.more(5);
      expect(await runningServices()).toEqual(SERVICES);
      await expectHttps();
      await expectClusterAddress();
    });

    it.each(VICTIMS)('keeps every acknowledged upload when the machine of %s loses power', async (service) => {
      const { node } = (await app.tasks(client.host)).find(({ name }) => name === `uploads-${service}`) ?? {};
      const victim = HOSTS.find((host) => nodeName(host) === node) ?? expect.unreachable(`${service} is on ${node}`);
      client.host = (victim % HOSTS.length) + 1;
      await app.untilProtected(client.host);
      if (!(await floatingHolders()).includes(victim)) await taskOrg('migrate', 'web', '--to', nodeName(victim));
      await expect.poll(floatingHolders, WAIT).toEqual([victim]);
      await client.more(10);
      const hostname = () => taskOrg('compose', 'exec', service, 'cat', '/etc/hostname');
      const nameBefore = await hostname();
      cluster.fleet.setReachable([victim], false);
      const cutAt = await lab.kill(victim);
      await client.more(5);
      report(`back after ${client.outageMs(cutAt)} ms, with ${client.acknowledged.length} uploads`);
      await expectOutage(`uploads-${service}`, victim, cutAt);
      await expect.poll(runningServices, WAIT).toEqual(SERVICES);
      await expectEveryUpload();
      await expectHttps();
      await expectClusterAddress();
      expect(await taskOrg('compose', 'ps')).toContain('in-sync copy, nothing missing');
      expect(await hostname()).toBe(nameBefore);
      const holders = await floatingHolders();
      expect(holders).toHaveLength(1);

      const startedAt = await sql('select pg_postmaster_start_time()');
      await cluster.restore(victim);
      await app.answers(victim);
      expect(await runningServices()).toEqual(SERVICES);
      expect(await sql('select pg_postmaster_start_time()')).toBe(startedAt);
      expect(await floatingHolders()).toEqual(holders);
      expect(await dockerHosts()).toEqual([]);
    });

    it('keeps its newer data once the machines are back, and can back it up', async () => {
      await app.untilProtected(client.host);
      await expectHttps();
      await taskOrg('backup', 'now', 'uploads-db');
      await taskOrg('backup', 'verify', 'uploads-db');
    });

    it.skipIf(lacks('soak'))("has its originals deleted, and another clone's adoption refused", async () => {
      const volumes = () => lab.run(1, ['docker', 'volume', 'ls', '-q', '--filter', 'name=^uploads_']);
      expect(await volumes()).not.toBe('');
      await app.script(1, 'sudo task-org adopt --remove-originals --yes');
      expect(await volumes()).toBe('');
      await expect(app.script(1, 'sudo task-org adopt clone -f compose.yaml --yes')).rejects.toThrow(
        'no volume clone_',
      );
      await client.more(5);
    });

    it.skipIf(lacks('soak'))('is ejected on another machine, where Docker has every acknowledged upload', async () => {
      client.host = 3;
      report(await app.script(3, 'sudo task-org eject --yes'));
      await client.more(5);
      await client.stop();
      expect([await dockerHosts(), await runningServices()]).toEqual([[3], []]);
      app.side = 'docker';
      await expectEveryUpload();
    });
  },
);
