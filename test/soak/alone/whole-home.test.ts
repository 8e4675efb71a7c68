import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskList } from '#services/api/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { HOME_NEEDS, Home, watchOverlaps } from '#test/fixtures/home.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Five machines, with three copies of each volume. While a home fails over, a survivor that holds an overload lease loses power or
// is cut off. The processes are watched from outside, and the client's own record judges the data.

const PEERS = [1, 2, 3, 4, 5];
const SURVIVORS = PEERS.slice(1);
const CLIENT = 6;
const PROJECTS = 6;
const CPUS = 0.4;

describe.skipIf(lacks('soak', ...HOME_NEEDS)).each(['partition', 'second power cut'])(
  'a %s during the recovery of a home',
  (fault) => {
    const dir = join(tmpdir(), 'tohome5');
    const lab = createHostLab({ hosts: CLIENT, dir, prefix: 'tohome5', subnet: '10.232.0.0/24', docker: true });
    const cluster = new OurCluster(lab, PEERS);
    const home = new Home(lab, {
      projects: PROJECTS,
      warmUpMs: 1500,
      peers: PEERS,
      isWatched: true,
      copies: 3,
      dir: `${dir}-projects`,
    });
    const listOn = (host: number) => cluster.fleet.client(host).request<TaskList>('GET', '/v1/tasks');
    const limit = (hosts: readonly number[], cpus: number | null) =>
      Promise.all(hosts.map((host) => lab.limit(host, cpus, null)));

    beforeEach(async () => {
      await lab.up();
      await Promise.all([home.prepare(), cluster.form()]);
      await home.up();
      await home.runBystander();
      await home.untilInSync(1);
      await home.startClient(PEERS);
      await home.untilBack(Date.now());
    }, 600_000);
    afterEach(async () => {
      cluster.close();
      await lab.down();
      home.remove();
    }, 120_000);

    /** A survivor that holds an overload lease, and already runs a successor with data. */
    async function findVictim(): Promise<number | undefined> {
      const { overloaded = [], items } = await listOn(2);
      const successors = items.filter(({ name, state }) => /^p\d+-(db|app)$/.test(name) && state === 'running');
      return SURVIVORS.find((host) =>
        [overloaded, successors].every((all) => all.some(({ node }) => node === nodeName(host))),
      );
    }

    it('runs nothing twice and loses no write', { timeout: 600_000 }, async () => {
      const stopWatching = watchOverlaps(lab, PEERS);
      await limit(SURVIVORS, CPUS);
      await lab.kill(1);
      const victim = await until('a survivor holds an overload lease', 90_000, findVictim, 500);
      const others = SURVIVORS.filter((host) => host !== victim);
      await (fault === 'partition' ? lab.partition([[victim], [...others, CLIENT]]) : lab.kill(victim));
      const hasLeft = async () =>
        (await listOn(others[0] ?? 0)).items.every(
          ({ node, state }) => node !== nodeName(victim) && state === 'running',
        );
      await until('every task runs on the other three', 300_000, hasLeft, 1000);
      await limit(others, null);
      if (fault === 'partition') {
        await lab.heal();
        await until('its frozen replicas are gone', 120_000, () => lab.containerPids(victim).length === 0, 500);
      }
      await home.untilBack(Date.now());
      const { overlaps, successors } = stopWatching();
      const { acknowledged, lost } = home.countWrites();
      process.stdout.write(
        `${fault} of ${nodeName(victim)}: ${successors} successors, ${acknowledged} acknowledged writes\n`,
      );
      expect({ overlaps, lost }).toEqual({ overlaps: [], lost: 0 });
      expect(successors).toBeGreaterThan(2 * PROJECTS);
    });
  },
);
