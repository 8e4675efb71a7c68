import { writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { NodeView, TaskList, WhyView } from '#services/api/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { HOME_NEEDS, Home, watchOverlaps } from '#test/fixtures/home.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A small home is adopted and loses its machine, with the default timeouts. The survivors have less than a core each.

const PEERS = [1, 2, 3];
const SURVIVORS = [2, 3];
const PROJECTS = 3;

describe.skipIf(lacks(...HOME_NEEDS, 'program:docker-compose'))(
  'a home on small machines',
  { timeout: 400_000 },
  () => {
    const dir = join(tmpdir(), 'tohome');
    const lab = createHostLab({ hosts: 4, dir, prefix: 'tohome', subnet: '10.231.0.0/24', docker: true });
    const cluster = new OurCluster(lab, PEERS);
    const home = new Home(lab, {
      projects: PROJECTS,
      warmUpMs: 600,
      peers: PEERS,
      isWatched: true,
      dir: `${dir}-projects`,
    });
    beforeAll(() => lab.up());
    afterAll(async () => {
      cluster.close();
      await lab.down();
      home.remove();
    });

    it('comes back by priority, starts each container once, loses no write, and its starts freeze nothing', async () => {
      await Promise.all([home.prepare(), cluster.form()]);
      // Each machine orders its own starts, so the applications must all fail over to the same one.
      const services = { app: { deploy: { placement: { constraints: ['node.name!=node3'] } } } };
      for (const name of home.names) {
        const override = { services, ...(name === 'p1' && { 'x-task-org': { priority: 1 } }) };
        writeFileSync(`${dir}-projects/${name}/compose.override.yaml`, JSON.stringify(override));
      }
      await home.createUnderDocker();
      await home.startUnderDocker();
      const plans = await home.adopt('--priority', 'p3=10', '--priority', 'p1=20');
      expect(plans.match(/takes precedence.*/g)).toEqual(['takes precedence over --priority 20.']);
      const bystander = await home.runBystander();
      await home.untilInSync(1);
      for (const host of SURVIVORS) await lab.limit(host, 0.7, null);
      await home.startClient([bystander]);
      const smallMachines = async () => {
        const { items } = await cluster.fleet.client(1).request<{ items: NodeView[] }>('GET', '/v1/nodes');
        return items.filter(({ cpus }) => cpus === 0.7).length;
      };
      await expect.poll(smallMachines, { timeout: 60_000, interval: 500 }).toBe(SURVIVORS.length);
      await home.untilBack(Date.now());
      expect(await home.taskOrg(1, 'what-if', 'node1')).toMatch(
        /^The stacks would be back one after another: p3 in \d+ s, p[12] in /m,
      );
      expect(await home.status(1)).toMatch(/^Failover {2}of node1: p3 in \d+ s, /m);

      const created = await home.followCreations(SURVIVORS);
      const stopWatching = watchOverlaps(lab, PEERS);
      await home.untilBack(Date.now());
      const cutAt = await lab.kill(1);
      const back = await home.untilBack(cutAt + 500, 180_000);
      for (const host of SURVIVORS) await lab.limit(host, null, null);
      process.stdout.write(`${[...back].map(([name, ms]) => `${name} after ${ms + 500} ms`).join(', ')}\n`);
      expect([...back.keys()].indexOf('p3')).toBeLessThan([...back.keys()].indexOf('p2'));

      const tasks = async () => (await cluster.fleet.client(bystander).request<TaskList>('GET', '/v1/tasks')).items;
      const isUp = ({ state, slots }: TaskList['items'][number]) =>
        state === 'running' && slots[0]?.health !== 'starting';
      await expect.poll(async () => (await tasks()).every(isUp), { timeout: 60_000, interval: 500 }).toBe(true);
      expect(stopWatching()).toEqual({ overlaps: [], successors: 2 * PROJECTS });
      expect([created(), home.countWrites().lost]).toEqual([3 * PROJECTS, 0]);
      const why = async (name: string): Promise<WhyView> =>
        JSON.parse(await home.taskOrg(bystander, 'why', name, '--format', 'json'));
      // Until there is a master again, nobody can renew a lease. The starts come after that, and must freeze nothing.
      const assignedAt = (await why('p3-app')).decisions.findLast(({ what }) => what === 'assigned')?.at ?? cutAt;
      const frozen = (await why('bystander')).decisions.filter(({ what, at }) => what === 'frozen' && at > assignedAt);
      expect(frozen.map(({ at }) => `${at - cutAt} ms after the cut`)).toEqual([]);
      const phases = async () =>
        (await why('p2-app')).decisions.flatMap(({ outage }) => outage?.phases.map(({ phase }) => phase) ?? []);
      await expect.poll(phases, { timeout: 30_000, interval: 1000 }).toContain('queue');
    });
  },
);
