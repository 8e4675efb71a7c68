import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterEach, beforeEach, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import type { CapacityView } from '#features/cluster/capacity/model.ts';
import type { ClusterView, TaskList } from '#services/api/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { HOME_NEEDS, Home } from '#test/fixtures/home.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Projects without reservations on machines of 6 GiB and of 1 GiB. The client's own record says which answer, and judges the data.

const [LARGE, SMALL] = [6144, 1024];
const PEERS = [1, 2, 3];
const dir = join(tmpdir(), 'toroom');
const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: 240_000, interval: 1000 });

describe.skipIf(lacks('soak', ...HOME_NEEDS, 'program:docker-compose'))(
  'unequal machines',
  { timeout: 900_000 },
  () => {
    const lab = createHostLab({ hosts: 4, dir, prefix: 'toroom', subnet: '10.233.0.0/24', docker: true });
    let cluster: OurCluster;
    let home: Home;
    const get = <T>(path: string, host = 2) => cluster.fleet.client(host).request<T>('GET', `/v1/${path}`);
    const tasks = async () => (await get<TaskList>('tasks')).items;
    const shortfalls = async () => (await get<CapacityView>('cluster/capacity')).shortfalls;
    const copiesOn = async (host: number) =>
      (await tasks()).filter(({ slots }) => slots[0]?.replication?.inSync.includes(nodeName(host))).length;
    const untilInSync = () =>
      eventually(async () => (await tasks()).every(({ slots }) => slots[0]?.replication?.state === 'in-sync')).toBe(
        true,
      );

    /** One service for each project. It takes the memory that /data/mib names, or else `mib`. */
    async function adopt(machines: readonly number[], { projects = 6, mib = 600, peers = 3 }, ...flags: string[]) {
      home = new Home(lab, { projects, warmUpMs: 0, peers: PEERS, dir: `${dir}-projects` });
      for (const [i, size] of machines.entries()) await lab.limit(i + 1, null, size);
      await home.prepare();
      await cluster.fleet.form({ peers, joining: 3 - peers, witnesses: 0, runtime: 'docker', seed: '' });
      for (const [i, name] of home.names.entries()) {
        const command = ['sh', '-c', `exec home-service ${name} 0 $$(cat /data/mib || echo ${mib}) 0 0000000000`];
        const app = {
          image: 'home-service:1',
          restart: 'unless-stopped',
          command,
          volumes: ['./data:/data'],
          ports: [`${8101 + i}:80`],
        };
        mkdirSync(`${dir}-projects/${name}/data`);
        writeFileSync(`${dir}-projects/${name}/compose.yaml`, JSON.stringify({ services: { app } }));
      }
      await home.createUnderDocker();
      await home.startUnderDocker();
      const output = await home.adopt(...flags);
      await untilInSync();
      return output;
    }
    const grow = (name: string, mib: number) =>
      home.taskOrg(2, 'exec', `${name}-app`, 'sh', '-c', `echo ${mib} >/data/mib; sync; kill 1`).catch(String);

    /** Returns the projects that answer without a gap of 10 s, over 30 s. */
    async function steady(): Promise<string[]> {
      const counts = new Map<string, number>();
      for (let round = 0; round < 3; round++) {
        const since = Date.now();
        await delay(10_000);
        for (const name of home.answersSince(since).keys()) counts.set(name, (counts.get(name) ?? 0) + 1);
      }
      return home.names.filter((name) => counts.get(name) === 3);
    }

    async function cutPower(expected: readonly string[]): Promise<void> {
      await home.startClient([2, 3], false);
      await home.untilBack(Date.now());
      const cutAt = await lab.kill(1);
      await eventually(() => [...home.answersSince(cutAt + 500).keys()].sort()).toEqual(expected);
      expect([await steady(), home.countWrites().lost]).toEqual([expected, 0]);
    }

    beforeEach(async () => {
      await lab.up();
      cluster = new OurCluster(lab, PEERS);
    });
    afterEach(async ({ task }) => {
      if (task.result?.state === 'fail')
        for (const command of ['status', 'ps', 'events']) console.log(await home.taskOrg(2, command).catch(String));
      cluster.close();
      await lab.down();
      home.remove();
    }, 180_000);

    it('moves the copies off a small machine when a large one joins later, and the small one never leads', async () => {
      expect(await adopt([LARGE, SMALL, LARGE], { peers: 2 })).toMatch(
        /warning: if node1 is lost, no other machine has room for/,
      );
      expect(await home.taskOrg(1, 'status')).toMatch(
        /^capacity: if node1 is lost, [\d.]+ GiB of memory would be missing/m,
      );
      await cluster.fleet.join(3);
      let fewest = 2;
      await eventually(async () => {
        fewest = Math.min(fewest, ...(await tasks()).map(({ slots }) => slots[0]?.replication?.inSync.length ?? 0));
        return await shortfalls();
      }).toEqual([]);
      expect(fewest).toBe(2);
      await eventually(async () => (await get<ClusterView>('cluster')).quorum.alive).toBe(3);
      const { term } = await get<ClusterView>('cluster');
      await cutPower(home.names);
      const after = await get<ClusterView>('cluster');
      expect([after.masterName, after.term - term <= 1]).toEqual(['node3', true]);
    });

    it('moves copies when the projects grow after their adoption, and their needs outlive their machine', async () => {
      await adopt([LARGE, LARGE, SMALL], { mib: 20 });
      expect(await copiesOn(3)).toBeGreaterThan(1);
      for (const name of home.names) await grow(name, 600);
      await eventually(async () => (await tasks()).every(({ need }) => (need?.usualBytes ?? 0) > 600 * 2 ** 20)).toBe(
        true,
      );
      await eventually(shortfalls).toEqual([]);
      await untilInSync();
      const needs = async () => (await tasks()).map(({ need }) => need);
      const before = await needs();
      await cutPower(home.names);
      expect(await needs()).toEqual(before);
    });

    it('names the shortfall of small survivors, and runs the highest priorities on them', async () => {
      await adopt([LARGE, SMALL, SMALL], { mib: 400 }, '--priority', 'p5=10', '--priority', 'p6=10');
      await eventually(async () => (await shortfalls()).map(({ waiting }) => waiting)).toEqual([
        ['p1', 'p2', 'p3', 'p4'],
      ]);
      expect(await home.taskOrg(1, 'status')).toMatch(
        /GiB of memory would be missing: p1, p2, p3, p4 would wait\n {2}next: add a machine/,
      );
      await cutPower(['p5', 'p6']);
      expect(await home.taskOrg(2, 'why', 'p1-app')).toContain('too little memory left');
    });

    it('moves a task that a small machine keeps killing to one with room, and its neighbour goes on', async () => {
      await adopt([LARGE, SMALL, SMALL], { projects: 2, mib: 100 });
      for (const name of home.names) await home.taskOrg(1, 'migrate', `${name}-app`, '--to', 'node2');
      await home.startClient([1], false);
      await home.untilBack(Date.now());
      await grow('p1', 1500);
      const places = async () => (await tasks()).map(({ name, node, state }) => `${name} ${state} on ${node}`).sort();
      await eventually(places).toEqual(['p1-app running on node1', 'p2-app running on node2']);
      await home.untilBack(Date.now());
      expect([await steady(), home.countWrites().lost]).toEqual([home.names, 0]);
      expect(await home.taskOrg(1, 'why', 'p1-app')).toContain('node2 keeps killing it for lack of memory');
    });
  },
);
