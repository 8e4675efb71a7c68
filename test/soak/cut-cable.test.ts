import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { until } from '#chaos/scenario/until.ts';
import { taskOrgCommand } from '#test/bench/library-steps.ts';
import { imageOfPrograms } from '#test/campaign/power-cuts/databases.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const HOSTS = [1, 2, 3];
const IMAGE = 'taskorg/redis:1';
const WAIT_MS = 90_000;
/** The shell outlives Redis, and records which of its interfaces are up by then. The flag 0x1 is IFF_UP. */
const SCRIPT = `redis-server --dir /data & server=$!
trap 'kill $server; wait $server; busybox cat /sys/class/net/*/flags >/data/flags; exit' TERM
wait`;

const isUnavailable = lacks('soak', 'lab', 'volumes', 'program:redis-server', 'program:redis-cli');

describe.skipIf(isUnavailable)('Redis on a machine whose cable is cut', { timeout: 300_000 }, () => {
  const prefix = 'tocable';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.100.0.0/24', docker: true });
  const fleet = fleetOnHosts(lab);
  const cli = (host: number, ...args: string[]): Promise<string> =>
    lab.run(host, taskOrgCommand(lab, args), { timeoutMs: WAIT_MS });

  /** Asks the container on one of these hosts. */
  function redis(hosts: readonly number[], ...command: string[]): Promise<string> {
    const ask = async (): Promise<string> => {
      const [{ host = 0, name = '' } = {}] = await lab.findRunning(hosts, 'cache');
      return await lab.runInContainer(host, name, ['redis-cli', '-e', ...command]);
    };
    return until(`Redis answers ${command[0]}`, WAIT_MS, async () => (await ask().catch(() => '')).trim() || undefined);
  }

  /** Resolves with the primary's host. */
  const untilInSync = (via: number): Promise<number> =>
    until('it runs with two copies', WAIT_MS, async () => {
      const { state, node, replication } = (await fleet.client(via).tasks()).items[0]?.slots[0] ?? {};
      return state === 'running' && replication?.state === 'in-sync' && Number(node?.replace('node', ''));
    });

  beforeAll(async () => {
    const programs = [requireTool('redis-server', 'redis-server'), requireTool('redis-cli', 'redis-tools')];
    const image = imageOfPrograms(IMAGE, programs);
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, image)));
    fleet.hasDefaults = true;
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await fleet.submit({
      name: 'cache',
      image: IMAGE,
      command: ['sh', '-c', SCRIPT],
      volumes: ['data:/data'],
      healthCheck: { command: ['redis-cli', 'ping'], interval: '5s' },
    });
  }, 180_000);
  afterEach(async ({ task }) => {
    for (const host of task.result?.state === 'fail' ? HOSTS : [])
      console.log(await lab.run(host, ['sh', '-c', `tail -n 40 ${lab.paths(host).log}/task-org-peer*`]).catch(String));
  });
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, 60_000);

  it('saves its memory as a branch, without a network and without changing the current data', async () => {
    const old = await untilInSync(1);
    const others = HOSTS.filter((host) => host !== old);
    const [via = 0] = others;
    await redis([old], 'mset', 'saved', 'yes');
    await redis([old], 'save');
    expect(await redis([old], 'mset', 'in-memory', 'yes')).toBe('OK');
    await lab.cut(old);
    expect(await redis(others, 'mset', 'later', 'yes')).toBe('OK');
    await redis(others, 'save');
    await lab.heal();

    const keys = async (): Promise<string[]> => (await redis(HOSTS, 'keys', '*')).split('\n').toSorted();
    const branch = await until(
      'the branch',
      WAIT_MS,
      async () => (await cli(via, 'volume', 'branches', 'cache', '-q')).trim() || undefined,
    );
    await untilInSync(via);
    await cli(via, 'volume', 'verify', 'cache');
    await cli(via, 'restart', 'cache');
    expect(await keys()).toEqual(['later', 'saved']);

    const flags = join(lab.homeInside, 'flags');
    await cli(via, 'volume', 'cp', '--backup', branch, 'cache:/data/flags', flags);
    const interfaces = (await lab.run(via, ['cat', flags])).trim().split('\n');
    expect(interfaces.length).toBeGreaterThan(1);
    expect(interfaces.filter((one) => Number(one) & 0x1)).toEqual([]);

    await cli(via, 'restore', 'cache', '--backup', branch, '--yes');
    expect(await keys()).toEqual(['in-memory', 'saved']);
  });
});
