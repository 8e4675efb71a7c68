import { afterAll, beforeAll, expect, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';

// Volumes that change tasks: replicated ones, and with faults midway. The plain cases are in test/soak/data/regrouping.test.ts.

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3);
});
afterAll(() => cluster?.dispose());

const clientOf = (node: number): ApiClient => new ApiClient({ host: apiSocket(cluster.dataDir(node)) });
const numberOf = (name: string | null | undefined): number => Number(name?.slice('node'.length));

test.skipIf(lacks('volumes'))(
  'replicated volumes stay replicated, shared, combined and apart again',
  async () => {
    const stack = new ProcessStack('rep', clientOf(1));
    const untilInSync = (holder: string) =>
      cluster.untilTask(1, `rep-${holder}`, ({ slots }) => slots[0]?.replication?.state === 'in-sync', 'in sync');
    await stack.up({ app: 'a', db: 'b' }, { replication: 'sync' });
    const first = await stack.backUp('app');
    await stack.up({ app: 'a', db: 'b', tool: 'a' });
    expect(await stack.found('tool')).toEqual(['a=app']);
    expect(await stack.backups('app.volumes')).toContain(first);
    await untilInSync('app.volumes');
    await stack.up({ app: 'a', db: 'b' }, { settings: { group: 'all' }, removeOrphans: true });
    expect(await stack.found('db')).toEqual(['b=db']);
    await untilInSync('all.group');
    await stack.up({ app: 'a', db: 'b' });
    expect(await stack.found('db')).toEqual(['b=db db']);
    expect((await stack.found('app'))[0]?.split(/[= ]/).sort()).toEqual(['a', 'app', 'app', 'app', 'tool']);
    await untilInSync('db');
    expect(await stack.up({ app: 'a', db: 'b' })).toMatchObject({ changed: false });
    await stack.down();
  },
  240_000,
);

test.each(['master', 'deployer', 'holder'])(
  'no write is lost when the agent of the %s dies during a move',
  async (victim) => {
    const stack = new ProcessStack(victim, clientOf(1));
    stack.stopSeconds = 2;
    await stack.up({ app: 'a' });
    const name = `${victim}-app`;
    const holder = numberOf((await cluster.untilRunning(1, name)).slots[0]?.node);
    const master = numberOf((await cluster.cluster(1)).masterName);
    const deployer = [1, 2, 3].find((node) => node !== holder && node !== master) ?? 1;
    // In no backup: the interval is an hour.
    expect(await cluster.cli(1, ['exec', name, 'sh', '-c', 'echo acked >>a/log'])).toMatchObject({ code: 0 });
    stack.client = clientOf(deployer);
    const up = () => stack.up({ app: 'a', tool: 'a' }).catch(() => undefined);
    const attempt = up();
    await cluster.untilTask(deployer, name, ({ state }) => state !== 'running', 'stopping');
    await cluster.killAgent({ master, deployer, holder }[victim] ?? 1);
    if ((await attempt) === undefined) await until('up succeeds', 2 * WAIT_MS, up);
    expect((await stack.found('tool'))[0]).toMatch(/^a=acked/);
    await stack.down();
  },
  240_000,
);
