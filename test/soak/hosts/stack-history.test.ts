import { afterAll, afterEach, beforeAll, describe, expect, it, vi } from 'vitest';
import type { TestStackView } from '#features/applications/test-stacks/schemas.ts';
import type { StackPoint } from '#features/applications/stack-history/schemas.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { GitHome } from '#test/fixtures/git-home.ts';
import { GIT_NEEDS } from '#test/fixtures/git-server.ts';
import { PGDATA, postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS } from '#test/fixtures/registry.ts';
import { shopProject, shopVersions } from '#test/fixtures/shop-versions.ts';

// A shop that follows git gets two commits, another database on a new volume, a failover and a deletion. The oracle is what its
// client was told, and when. The tests build on each other.

const WAIT = { timeout: 240_000, interval: 300 };

describe.skipIf(lacks('lab', 'volumes', 'postgres', 'program:nft', 'program:conntrack', REGISTRY_NEEDS, ...GIT_NEEDS))(
  "a stack's history",
  { timeout: 3_600_000 },
  () => {
    let home: GitHome;
    let images: ReturnType<typeof shopVersions>;
    const orders: { name: string; sentAt: number; toldAt: number }[] = [];
    /** What the owner has pushed, and when it began to be deployed. */
    const pushed: { at: number; app: string; db: string }[] = [];
    const moving = { from: Infinity, until: Infinity };

    const inside = async (stack: string, service: string, script: string) =>
      (await home.must(`compose -p ${stack} exec -T ${service} /bin/sh -c`, '', script)).trim();
    const sql = (stack: string, query: string) =>
      inside(stack, 'db', `${postgresProgram('psql')} -XAtq -h 127.0.0.1 -U postgres -c "${query}"`);
    const stateOf = async (stack: string) => ({
      app: await inside(stack, 'app', 'busybox cat /www/version'),
      db: await inside(stack, 'db', 'busybox cat /version'),
      rows: (await sql(stack, 'select name from orders order by name')).split('\n').filter(Boolean),
    });
    const history = async (): Promise<StackPoint[]> =>
      (await home.must('history shop --format json')).split('\n').flatMap((line) => (line ? JSON.parse(line) : []));

    async function order(): Promise<void> {
      const name = `order${orders.length}`;
      await vi.waitFor(() => home.get(8080, 'version'), WAIT);
      const sentAt = Date.now();
      const url = `${home.lab.address(home.anyHost())}:8080/cgi-bin/add/${name}`;
      await home.lab.run(home.outside, ['busybox', 'wget', '-Yoff', '-qO-', '--post-data', 'x', url]);
      orders.push({ name, sentAt, toldAt: Date.now() });
    }

    async function push(app: string, db: string): Promise<void> {
      await images.pushApp('good', app, app);
      const { services } = shopProject(home.address);
      const volume = `rows${db}`;
      const project = {
        services: {
          db: {
            ...services.db,
            image: `${home.address}/db:${db}`,
            networks: undefined,
            volumes: [`${volume}:${PGDATA}`],
          },
          app: { ...services.app, image: `${home.address}/app:${app}` },
        },
        volumes: { [volume]: {} },
      };
      pushed.push({ at: Date.now(), app, db });
      home.server.push(`Shop ${app} on database ${db}`, { 'shop/compose.yaml': project });
    }
    const untilDeployed = () => vi.waitFor(() => home.must('git sync'), WAIT);

    function expectAsTold(point: StackPoint, found: Awaited<ReturnType<typeof stateOf>>): void {
      const what = `${point.id}, ${point.description}`;
      const isBeforeCommit = point.kind === 'commit' || point.kind === 'deployment';
      const begun = pushed.filter(({ at }) => at < point.at);
      // A backup between a push and its deployment still has the version before.
      const versions = isBeforeCommit ? begun.slice(-2, -1) : begun.slice(-2);
      expect(
        versions.map(({ app, db }) => [app, db]),
        what,
      ).toContainEqual([found.app, found.db]);
      if (point.at > moving.from && point.at < moving.until && found.db === '17') return;
      // A routine backup is listed with the time at which it was complete.
      const sureUntil = point.kind === 'backup' ? point.at - 10_000 : point.at;
      const told = orders.filter(({ toldAt }) => toldAt < sureUntil).map(({ name }) => name);
      const sent = orders
        .filter(({ sentAt }) => sentAt < Math.max(point.at, point.dataAt ?? 0))
        .map(({ name }) => name);
      expect(found.rows, what).toEqual(expect.arrayContaining(told));
      expect(sent, what).toEqual(expect.arrayContaining(found.rows));
    }

    async function goBack(id: string): Promise<string | undefined> {
      const { code, stderr } = await home.cli(`restore shop --at ${id} --yes`);
      expect(code, stderr).toBe(0);
      return /To undo it.* --at (\w+)/.exec(stderr)?.[1];
    }

    beforeAll(async () => {
      home = new GitHome('topast', '10.173.40.0/24', 3);
      home.cluster.fleet.hasDefaults = true;
      await home.up();
      images = shopVersions(home.registry);
      for (const version of ['16', '17']) await images.pushDatabase(version, version);
      await push('v1', '16');
      await home.must('up --wait', 'shop');
      const { url, command } = home.server.ssh(home.lab.address(home.outside), 2222);
      await home.serve('sshd', command);
      home.server.authorize(await home.must(`git add home ${url} --path shop --monitor 2s`));
      await untilDeployed();
    }, 900_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['history shop --wide', 'git ls', 'ps -a --no-trunc', 'events'])
        report(await home.cli(args).then(({ stdout, stderr }) => stdout + stderr, String));
    });
    afterAll(() => home?.down());

    let points: StackPoint[];

    it('has a row for each commit, the failover and the deletion', async () => {
      for (const app of ['v2', 'v3']) {
        await order();
        await push(app, '16');
        await untilDeployed();
      }
      await order();

      const dump = (await stateOf('shop')).rows;
      moving.from = Date.now();
      await push('v3', '17');
      await expect.poll(async () => (await home.cli('git sync')).stdout, WAIT).toContain('held');
      await home.must('git approve shop --yes');
      await untilDeployed();
      await sql('shop', `insert into orders values ${dump.map((name) => `('${name}')`)}`);
      moving.until = Date.now() + 10_000;
      await order();

      const { slots } = await home.cluster.fleet.request<{ slots: { node: string }[] }>('GET', '/v1/tasks/shop-db');
      const lost = Number(slots[0]?.node.at(-1));
      await home.powerOff(lost);
      await vi.waitFor(() => sql('shop', 'select 1'), WAIT);
      await home.powerOn(lost);
      await order();
      await home.must('compose -p shop down -v --yes');

      points = await history();
      report(await home.must('history shop --wide'));
      const events = points.filter(({ kind }) => kind !== 'backup').map(({ kind }) => kind);
      expect(events).toEqual(['deletion', 'failover', 'commit', 'commit', 'commit']);
    });

    it('starts a test stack of each row while the stack is in the trash', async () => {
      for (const point of points) {
        const testStack = JSON.parse(await home.must(`try shop --at ${point.id} --format json`)) as TestStackView;
        expectAsTold(point, await stateOf(testStack.name));
        await home.must(`try --rm ${testStack.name}`);
      }
    });

    it('goes back to each row, and undoes that', async () => {
      const [deletion, ...earlier] = points as [StackPoint, ...StackPoint[]];
      await goBack(deletion.id);
      expectAsTold(deletion, await stateOf('shop'));
      for (const point of earlier) {
        if (!(await history()).some(({ id }) => id === point.id) && point.kind === 'backup') continue;
        await sql('shop', `insert into orders values ('before ${point.id}')`);
        const before = await stateOf('shop');
        const undo = await goBack(point.id);
        const found = await stateOf('shop');
        expectAsTold(point, found);
        if (found.db !== '17') {
          expect((await home.cli('git sync')).code).toBe(1);
          expect(await home.link('shop')).toMatchObject({
            state: 'held',
            detail: expect.stringContaining('was taken back'),
          });
        }
        await goBack(undo ?? 'none');
        expect(await stateOf('shop')).toEqual(before);
      }
      await untilDeployed();
      await expect.poll(async () => (await home.cli('status')).stdout, WAIT).toContain('No problem found');
    });

    it("keeps the last order if the database's machine fails while the stack goes back", async () => {
      const { fleet } = home.cluster;
      const target = points.findLast(({ kind }) => kind === 'commit') as StackPoint;
      const { slots } = await fleet.request<{ slots: { node: string }[] }>('GET', '/v1/tasks/shop-db');
      const lost = Number(slots[0]?.node.at(-1));
      const client = fleet.client(home.hosts.find((host) => host !== lost) as number);
      await order();
      const before = await stateOf('shop');
      const restore = client
        .request<{ undo: string }>('POST', '/v1/stacks/shop/history/restore', { point: target.id }, 120_000)
        .catch((error: Error) => error);
      await expect
        .poll(() => client.request('GET', '/v1/tasks/shop-db'), { ...WAIT, interval: 20 })
        .toMatchObject({ desired: 'stopped' });
      await home.powerOff(lost);
      const outcome = await restore;
      report(outcome instanceof Error ? outcome.message : 'the final backup came first');
      if (outcome instanceof Error) expect(outcome.message).toContain('nothing was changed');
      else await goBack(outcome.undo);
      expect(await vi.waitFor(() => stateOf('shop'), WAIT)).toEqual(before);
      await home.powerOn(lost);
    });

    it('keeps its points in a rename', async () => {
      const target = points.findLast(({ kind }) => kind === 'commit') as StackPoint;
      await expect.poll(async () => (await home.cli('status')).stdout, WAIT).toContain('No problem found');
      const before = await stateOf('shop');
      await home.must('compose -p shop rename store --yes');
      expect(await vi.waitFor(() => stateOf('store'), WAIT)).toEqual(before);
      expect((await home.cli(`restore shop --at ${target.id} --yes`)).stderr).toContain('is now called store');
      await home.must(`restore store --at ${target.id} --yes`);
      expectAsTold(target, await stateOf('store'));
    });
  },
);
