import { existsSync, mkdirSync, readdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { copiesDir } from '#features/data/replication/server/control.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { CommitClient } from '#test/fixtures/commit-client.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { loadPostgresImage, PGDATA, POSTGRES_IMAGE } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, releaseDist } from '#test/fixtures/releases.ts';

// Release 0.8.0 runs two databases on plain volumes, under clients. After the upgrade, each loses power during its conversion.

const HOSTS = [1, 2, 3];
const OUTSIDE = 4;
const WAIT = { timeout: 240_000, interval: 20 };
/** Longer than a lease, so that a task which may fail over does. */
const FAILOVER_MS = 8000;
const DATABASES = { named: { port: 5401, volumes: [`rows:${PGDATA}`] }, 'of-image': { port: 5402, volumes: [] } };

describe.skipIf(lacks('soak', 'release', 'lab', 'volumes', 'postgres'))(
  'plain volumes of 0.8.0',
  { timeout: 900_000 },
  () => {
    const prefix = 'toconv';
    const lab = createHostLab({
      hosts: OUTSIDE,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: '10.244.0.0/24',
      docker: true,
    });
    const peers = new Map<number, HostProcess>();
    const upgraded = new Set<number>();
    const fleet = new Fleet({
      socketPath: (node) => apiSocket(peerDataDir(lab, node)),
      launch: async (node, options) => {
        mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
        const command = peerCommand({ dataDir: join(lab.homeInside, 'task-org'), name: nodeName(node), ...options });
        const dist = upgraded.has(node) ? dirname(peerProgram()) : releaseDist(PREVIOUS_RELEASE);
        peers.set(node, await lab.spawn(node, 'peer', command.with(1, join(dist, 'task-org-peer.js'))));
      },
    });
    const clients = Object.values(DATABASES).map(({ port }) => new CommitClient(lab, OUTSIDE, HOSTS, port));
    const task = (name: string) => fleet.request<TaskView & { spec: TaskSpec }>('GET', `/v1/tasks/${name}`);
    const hostOf = async (name: string) => Number((await task(name)).slots[0]?.node?.slice('node'.length));

    beforeAll(async () => {
      await lab.up();
      await loadPostgresImage(lab, [1, 2, 3]);
      fleet.hasDefaults = true;
      await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    });
    afterAll(async () => {
      await Promise.all(clients.map((client) => client.stop()));
      fleet.close();
      await lab.down();
    });

    async function cutPower(host: number): Promise<void> {
      fleet.setReachable([host], false);
      const at = await lab.kill(host);
      await expect.poll(() => Date.now() - at, WAIT).toBeGreaterThan(FAILOVER_MS);
      await lab.start(host);
      await fleet.restart(host);
      await fleet.untilAlive(HOSTS.length);
    }

    it('are replicated after the upgrade, with every acknowledged commit', async () => {
      for (const [name, { port, volumes }] of Object.entries(DATABASES))
        await fleet.submit({
          name,
          image: POSTGRES_IMAGE,
          ports: [{ host: port, container: 5432, mode: 'ingress' }],
          volumes,
        });
      await Promise.all(clients.map((client) => client.start()));
      const first = await hostOf('named');
      for (const host of HOSTS) {
        upgraded.add(host);
        peers.get(host)?.kill('SIGTERM');
        await peers.get(host)?.exited;
        await fleet.restart(host);
        await fleet.untilAlive(HOSTS.length);
      }

      // While the data is copied, and the task still runs on its plain volume.
      const copies = copiesDir(peerDataDir(lab, first));
      await expect.poll(() => existsSync(copies) && readdirSync(copies).length > 0, WAIT).toBe(true);
      await cutPower(first);

      // Between the stop on the plain volume and the start on the replicated one.
      const second = await hostOf('of-image');
      await expect.poll(async () => (await task('of-image')).spec.replication, WAIT).toBeDefined();
      expect((await task('of-image')).slots[0]?.replication?.state).toBe('starting');
      await cutPower(second);

      for (const name of Object.keys(DATABASES))
        await expect.poll(async () => (await task(name)).slots[0]?.replication?.state, WAIT).toBe('in-sync');
      await Promise.all(clients.map((client) => client.more()));
      await cutPower(await hostOf('of-image'));
      await Promise.all(clients.map((client) => client.more()));
      for (const client of clients) expect(await client.missingRows()).toEqual([]);
    });
  },
);
