import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { expectUploads, HOSTS, report, useExampleCluster } from '#test/fixtures/example-cluster.ts';
import { twoHomes } from '#test/fixtures/lab-sites.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Uploader } from '#test/fixtures/uploader.ts';

// The Compose example on two homes behind NAT and a VM. Besides the cluster's two ports the VM opens only the application's own, for
// a client outside the cluster. The tests build on each other.

const [VM, CLIENT] = [1, 4];
const HOMES = [2, 3];
const WAIT = { timeout: 90_000, interval: 500 };
const EXCLUSIVE = ['app', 'db', 'redis', 'worker'];
const SERVICES = [...EXCLUSIVE, 'nginx'].sort();
/** Longer than the routers' idle timeout. */
const IDLE_MS = 40_000;
/** Several times what a failover takes. */
const WATCH_MS = 20_000;
const COMMIT_LOOP =
  'do $$ begin for n in 1..3000 loop insert into busy values (n); commit; perform pg_sleep(0.01); end loop; end $$';

describe.skipIf(lacks('soak', ...EXAMPLE_NEEDS))('examples/uploads in two homes and a VM', { timeout: 400_000 }, () => {
  const { lab, cluster, app } = useExampleCluster('tohomes', '203.0.113.0/24', 1, { sites: twoHomes('8080/tcp') });
  let client: Uploader;
  afterAll(() => client?.stop());

  const taskOrg = (...args: string[]): Promise<string> => app.taskOrg(VM, ...args);
  const runningServices = (): Promise<string[]> => app.runningServices(HOSTS);
  const database = async () => (await app.tasks(VM)).find(({ name }) => name === 'uploads-db')?.slots[0];
  const victims: number[] = [];

  function cutPower(host: number): Promise<number> {
    cluster.fleet.setReachable([host], false);
    return lab.kill(host);
  }

  it('takes writes, with both copies of the database at home', async () => {
    await cluster.form();
    // So that every write crosses the relay.
    await taskOrg('node', 'drain', nodeName(VM));
    // It is deployed on the VM, and the homes have clients too.
    app.addSettings('publishOn: all', lab.paths(CLIENT).log);
    await taskOrg('compose', 'up', '--wait', '--wait-timeout', '180');
    client = new Uploader(lab, VM, CLIENT);
    await client.more(5);
    await app.untilProtected(VM);
    expect((await database())?.replication?.inSync.toSorted()).toEqual(HOMES.map(nodeName));
    await expect.poll(runningServices, WAIT).toEqual(SERVICES);
    for (const home of HOMES) await app.answers(home);
    report(await app.taskOrg(2, 'network', 'status'));
  });

  it.each(['one', 'the other'])(
    'keeps every acknowledged upload when %s home loses power with the database',
    async () => {
      const { node } = (await database()) ?? {};
      const victim = HOMES.find((home) => nodeName(home) === node) ?? expect.unreachable(`db is on ${node}`);
      expect(victims).not.toContain(victim);
      victims.push(victim);
      await client.more(10);
      const cutAt = await cutPower(victim);
      await client.more(5);
      report(`${node} lost power: back after ${client.outageMs(cutAt)} ms, with ${client.acknowledged.length} uploads`);
      await expect.poll(runningServices, WAIT).toEqual(SERVICES);
      await expectUploads(app, client);

      await cluster.restore(victim);
      await app.answers(victim);
      await app.untilProtected(VM);
      await expect.poll(runningServices, WAIT).toEqual(SERVICES);
    },
  );

  it('works after the routers have forgotten every idle connection', async () => {
    await client.stop();
    const containers = () => Promise.all(HOMES.map((home) => lab.run(home, ['docker', 'ps', '-q'])));
    const before = await containers();
    await delay(IDLE_MS);
    const resumedAt = Date.now();
    client.resume();
    await client.more(5);
    report(`after ${IDLE_MS} ms without a request: answered in ${client.outageMs(resumedAt)} ms`);
    expect((await database())?.replication?.state).toBe('in-sync');
    expect(await containers()).toEqual(before);
    await taskOrg('backup', 'now', 'uploads-db');
    await taskOrg('backup', 'verify', 'uploads-db');
  });

  it('runs nothing twice without the VM, says why, and has all its data when the VM returns', async () => {
    await taskOrg('node', 'undrain', nodeName(VM));
    // So that a home has a copy on which it could start a successor.
    await taskOrg('migrate', 'uploads-redis', '--to', nodeName(VM));
    await app.untilProtected(VM);
    await client.more(10);
    // So that the database is in a flush when it is frozen.
    await app.sql(VM, 'create table busy (n int)');
    app.sql(VM, COMMIT_LOOP).catch(() => undefined);
    await expect.poll(() => app.sql(VM, 'select count(*) > 0 from busy'), WAIT).toBe('t');
    const cutAt = await cutPower(VM);
    // Each home is alone, so neither may run a service with data. nginx has none, and may run on both sides.
    const exclusive = async () => (await runningServices()).filter((name) => EXCLUSIVE.includes(name));
    while (Date.now() < cutAt + WATCH_MS) {
      const running = await exclusive();
      expect(running).toEqual([...new Set(running)]);
      await delay(200);
    }
    expect(await exclusive()).toEqual([]);
    for (const home of HOMES) {
      const why = await app.taskOrg(home, 'why', 'uploads-db');
      report(why.split('\n').slice(0, 2).join('\n'));
      expect(why).toContain(`${nodeName(home)} reaches no majority of the voters since ${nodeName(VM)}, which relayed`);
    }

    const bootedAt = Date.now();
    await cluster.restore(VM);
    await client.more(5);
    report(`the VM returned: back ${client.outageMs(bootedAt)} ms after its boot began`);
    await expect.poll(runningServices, WAIT).toEqual(SERVICES);
    await app.untilProtected(VM);
    await client.stop();
    await expectUploads(app, client);
  });
});
