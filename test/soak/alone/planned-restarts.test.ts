import { join, resolve } from 'node:path';
import { describe, expect, it } from 'vitest';
import { artifactName } from '#features/cluster/local-install/model.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { loadExampleImages } from '#test/fixtures/example-images.ts';
import { HOSTS, useInstalledCluster, WAIT } from '#test/fixtures/installed-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Restarts of each peer under the Compose example, with a client on every machine's address and on a floating one.

const EXAMPLE = resolve(import.meta.dirname, '../../../examples/uploads');
const ADDRESS = '10.172.74.50';
const ROUNDS = Number(process.env.SOAK_ROUNDS ?? 3);

describe.skipIf(lacks('soak', ...EXAMPLE_NEEDS, 'program:arping', 'program:wg'))(
  'planned restarts of peers',
  { timeout: 1_200_000 },
  () => {
    const cluster = useInstalledCluster('torest', '10.172.74.0/24', { docker: true, deb: false });
    const { lab } = cluster;
    const onEach = (script: string) => Promise.all(HOSTS.map((host) => lab.run(host, ['sh', '-c', script])));
    const containers = () => onEach(`docker ps -q | xargs -r docker inspect -f '{{.Id}} {{.State.StartedAt}}'`);
    /** On each host, the seconds that the kernel gives the floating address; 0 where it is absent. */
    const lifetimes = async () =>
      (await onEach(`ip -o address show to ${ADDRESS}`)).map((line) => Number(/valid_lft (\d+)/.exec(line)?.[1] ?? 0));

    async function compose(...args: string[]): Promise<string> {
      const { code, stdout, stderr } = await cluster.exec(1, ['compose', ...args], EXAMPLE);
      expect(code, stdout + stderr).toBe(0);
      return stdout;
    }

    async function stop(host: number): Promise<void> {
      const lock = '/var/lib/task-org/run/boot.lock';
      await lab.run(host, ['sh', '-c', `kill $(cut -d' ' -f1 ${lock}) && while [ -e ${lock} ]; do sleep 0.1; done`]);
    }

    async function start(host: number): Promise<void> {
      await cluster.taskOrg(host, 'service', 'start');
      await expect.poll(() => cluster.taskOrg(host, 'cluster', 'status'), WAIT).toContain('3 of 3');
    }

    it('installs', async () => {
      const file = join(await cluster.release('1.0.0'), artifactName('1.0.0', process.arch, 'tar'));
      await cluster.install(HOSTS.map(() => file));
      await loadExampleImages(lab, 1);
      await compose('up', '--wait', '--wait-timeout', '300');
      await cluster.taskOrg(1, 'address', 'set', ADDRESS);
      await cluster.startClient([8080], ADDRESS);
    });

    it('a floating address stays while its peer is away, and has a short lifetime again afterwards', async () => {
      const host = 1 + (await lifetimes()).findIndex((seconds) => seconds > 0);
      await stop(host);
      expect((await lifetimes())[host - 1]).toBeGreaterThan(20);
      await expect.poll(async () => (await lifetimes())[host - 1], WAIT).toBeLessThan(28);
      await start(host);
      await expect.poll(async () => Math.max(...(await lifetimes())), { timeout: 12_000 }).toBeLessThan(4);
      await cluster.expectNoFailedWrite();
    });

    it(`${ROUNDS} restarts of each peer fail no request, and freeze or restart no task`, async () => {
      const before = await containers();
      for (let round = 0; round < ROUNDS; round++)
        for (const host of HOSTS) {
          await stop(host);
          await start(host);
          await cluster.moreWrites();
          expect(await lab.run(host, ['cat', '/var/lib/task-org/peer.log'])).not.toContain('replica frozen');
          expect(await cluster.taskOrg(host, 'events')).not.toContain('slot.frozen');
        }
      await cluster.expectNoFailedWrite();
      expect(await containers()).toEqual(before);

      const names = cluster.writes('ok').map(({ name }) => name);
      const query = ['psql', '-XAtq', '-h', '127.0.0.1', '-c', 'select name from uploads'];
      const rows = new Set((await compose('exec', 'db', ...query)).split('\n'));
      const files = new Set((await compose('exec', 'worker', 'busybox', 'ls', '/uploads')).split('\n'));
      expect(names.filter((name) => !rows.has(name) || !files.has(name))).toEqual([]);
    });
  },
);
