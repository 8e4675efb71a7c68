import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { CommitClient } from '#test/fixtures/commit-client.ts';
import { GitHome } from '#test/fixtures/git-home.ts';
import { GIT_NEEDS, writeFiles } from '#test/fixtures/git-server.ts';
import { loadPostgresImage, PGDATA, POSTGRES_IMAGE } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A real PostgreSQL arrives in each of the seven ways, with no option and no setting, and its machine loses power under a client.

const home = new GitHome('todefault', '10.243.0.0/24', 3);
const WAIT = { timeout: 120_000, interval: 250 };

const project = (port: number, volumes: readonly string[]) => ({
  services: { db: { image: POSTGRES_IMAGE, restart: 'always', ports: [`${port}:5432`], volumes } },
  volumes: { rows: {} },
});
const document = (name: string, port: number, volumes: readonly string[]) => ({
  name,
  image: POSTGRES_IMAGE,
  ports: [{ host: port, container: 5432, mode: 'ingress' }],
  volumes,
});
const NAMED = [`rows:${PGDATA}`];

const slotOf = async (task: string) =>
  (await home.cluster.fleet.request<TaskView>('GET', `/v1/tasks/${task}`)).slots[0];

async function hostOf(task: string): Promise<number> {
  const { node } = (await slotOf(task)) ?? {};
  return home.hosts.find((host) => nodeName(host) === node) ?? expect.unreachable(`${task} is on ${node}`);
}

/** Each deploys the task `WAY-db`. Those without `volumes` rely on the image's VOLUME. */
const WAYS: Record<string, (port: number) => Promise<unknown>> = {
  up: (port) => {
    writeFiles(home.server.work, { 'up/compose.yaml': project(port, []) });
    return home.must('up -d', 'up');
  },
  run: (port) => home.must(`run --name run-db -p published=${port},target=5432 ${POSTGRES_IMAGE}`),
  apply: (port) => {
    writeFiles(home.server.work, { 'apply.yaml': document('apply-db', port, NAMED) });
    return home.must('apply -f apply.yaml');
  },
  publish: (port) => {
    writeFiles(home.server.work, { 'publish.yaml': document('publish-db', port, []) });
    return home.must('publish -f publish.yaml');
  },
  page: (port) => {
    const files = [{ path: 'compose.yaml', role: 'compose', text: JSON.stringify(project(port, [PGDATA])) }];
    return home.cluster.fleet.request('PUT', '/v1/stacks/page/files', { files });
  },
  git: async (port) => {
    home.server.push('Add a database', { 'stacks/git/compose.yaml': project(port, NAMED) });
    const { url, command } = home.server.ssh(home.lab.address(home.outside), 2222);
    await home.serve('sshd', command);
    home.server.authorize(await home.must(`git add home ${url} --path stacks/* --monitor 1s`));
    await home.must('git sync');
  },
  adopt: async (port) => {
    writeFiles(home.server.work, { 'adopt/compose.yaml': project(port, NAMED) });
    const cwd = join(home.server.work, 'adopt');
    await home.lab.run(1, [requireTool('docker-compose', 'docker-compose'), 'up', '-d'], { cwd });
    const ready = ['sh', '-c', 'docker logs adopt-db-1 2>&1'];
    await expect.poll(() => home.lab.run(1, ready), WAIT).toContain('ready to accept connections');
    await home.must('adopt --yes', 'adopt');
  },
};

describe.skipIf(lacks('lab', 'volumes', 'postgres', 'program:nft', 'program:docker-compose', ...GIT_NEEDS))(
  'PostgreSQL with default settings',
  { timeout: 360_000 },
  () => {
    beforeAll(async () => {
      home.cluster.fleet.hasDefaults = true;
      await home.up();
      await loadPostgresImage(home.lab, [1, 2, 3]);
    });
    afterAll(() => home.down());

    const ways = Object.keys(WAYS).slice(0, lacks('soak') ? 1 : undefined);
    it.each(ways)('loses no acknowledged commit in a power cut, after %s', async (way) => {
      const port = 5400 + ways.indexOf(way);
      await WAYS[way]?.(port);
      const client = new CommitClient(home.lab, home.outside, home.hosts, port);
      onTestFinished(() => client.stop());
      await client.start();
      await expect.poll(async () => (await slotOf(`${way}-db`))?.replication?.state, WAIT).toBe('in-sync');
      await expect.poll(() => home.must('cluster status'), WAIT).toContain('3 of 3 voters');
      const victim = await hostOf(`${way}-db`);
      await client.more();
      await home.powerOff(victim);
      await client.more();
      expect(await client.missingRows()).toEqual([]);
      if (lacks('soak')) return;
      await home.powerOn(victim);
      await home.must(`stop ${way}-db`);
    });

    it.skipIf(lacks('soak'))('waits for its machine if it cannot be replicated, until the owner goes on', async () => {
      const layered = { ...document('layered', 5410, NAMED), backup: { what: 'layer' } };
      writeFiles(home.server.work, { 'layered.yaml': layered });
      await home.must('apply -f layered.yaml');
      const client = new CommitClient(home.lab, home.outside, home.hosts, 5410);
      onTestFinished(() => client.stop());
      await client.start();
      const backedUp = [...client.acknowledged];
      await home.must('backup now layered');
      const status = async () => (await home.cli('status')).stdout;
      const cut = async () => {
        await expect.poll(() => home.must('cluster status'), WAIT).toContain('3 of 3 voters');
        const victim = await hostOf('layered');
        await client.more();
        await home.powerOff(victim);
        await expect.poll(status, WAIT).toContain(`waits for ${nodeName(victim)}, because its volumes are not`);
        return victim;
      };

      await home.powerOn(await cut());
      await client.more();
      expect(await client.missingRows()).toEqual([]);

      await client.start();
      await cut();
      const [, command] = /task-org (restore layered --backup \w+)/.exec(await status()) ?? [];
      await home.must(`${command} --yes`);
      await client.more();
      expect((await client.missingRows()).filter((row) => backedUp.includes(row))).toEqual([]);
    });
  },
);
