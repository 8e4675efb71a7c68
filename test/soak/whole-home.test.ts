import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '../../src/chaos/scenario/fleet.ts';
import { until } from '../../src/chaos/scenario/until.ts';
import type { TaskList } from '../../src/services/api/schemas.ts';
import { OurCluster } from '../bench/ours.ts';
import { HOME_NEEDS, Home, watchOverlaps } from '../fixtures/home.ts';
import { createHostLab } from '../fixtures/host-lab.ts';
import { lacks } from '../fixtures/prerequisites.ts';

// Five machines with three copies of each volume. While a home fails over, a survivor that holds an overload lease loses power or
// is cut off. The processes are watched from outside, and the client's own record judges the data. The tests build on each other.

const PEERS = [1, 2, 3, 4, 5];
const PROJECTS = 7;
const CPUS = 0.4;

describe.skipIf(lacks('soak', ...HOME_NEEDS))('faults during the recovery of a home', { timeout: 900_000 }, () => {
  const dir = join(tmpdir(), 'tohome5');
  const lab = createHostLab({ hosts: 6, dir, prefix: 'tohome5', subnet: '10.232.0.0/24', docker: true });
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

  beforeAll(async () => {
    await lab.up();
    await Promise.all([home.prepare(), cluster.form()]);
    await home.up();
    await home.runBystander();
    await home.startClient(PEERS);
  }, 600_000);
  afterAll(async () => {
    cluster.close();
    await lab.down();
    home.remove();
  });

  async function recover(strike: (victim: number, others: number[]) => Promise<void>): Promise<void> {
    await home.untilInSync(1);
    await home.untilBack(Date.now());
    const stopWatching = watchOverlaps(lab, PEERS);
    const survivors = PEERS.slice(1);
    await limit(survivors, CPUS);
    cluster.fleet.setReachable([1], false);
    await lab.kill(1);
    // The victim already runs a successor with data, and more are waiting there.
    const victim = await until(
      'a survivor holds an overload lease',
      90_000,
      async () => {
        const { overloaded = [], items } = await listOn(2);
        return survivors.find((host) => {
          const here = items.filter(({ node, stack }) => node === nodeName(host) && stack !== undefined);
          const isUnderWay =
            here.some(({ readyInMs }) => readyInMs) && here.some(({ state, data }) => state === 'running' && data);
          return isUnderWay && overloaded.some(({ node }) => node === nodeName(host));
        });
      },
      500,
    );
    await strike(
      victim,
      survivors.filter((host) => host !== victim),
    );
    await limit(
      survivors.filter((host) => lab.isUp(host)),
      null,
    );
    await home.untilBack(Date.now());
    const { overlaps, successors } = stopWatching();
    const { acknowledged, lost } = home.countWrites();
    process.stdout.write(
      `${nodeName(victim)} was struck; ${successors} successors, ${acknowledged} acknowledged writes\n`,
    );
    expect({ overlaps, lost }).toEqual({ overlaps: [], lost: 0 });
    expect(successors).toBeGreaterThan(2 * PROJECTS);
  }

  it('a partition runs nothing twice and loses no write', async () => {
    await recover(async (victim, others) => {
      await lab.partition([[victim], [...others, 6]]);
      const hasLeft = async () =>
        (await listOn(others[0] ?? 0)).items.every(
          ({ node, state }) => node !== nodeName(victim) && state === 'running',
        );
      await until('its tasks run elsewhere', 180_000, hasLeft, 1000);
      await lab.heal();
      // Its frozen replicas must be killed, not thawed.
      await delay(10_000);
    });
  });

  it('a second power cut runs nothing twice and loses no write', async () => {
    await cluster.restore(1);
    for (const name of home.names) await home.taskOrg(1, 'migrate', '--stack', name, '--to', nodeName(1));
    await recover(async (victim) => void (await lab.kill(victim)));
  });
});
