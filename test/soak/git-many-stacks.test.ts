import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { GitView, LinkView } from '#features/applications/git/schemas.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { GitHome } from '#test/fixtures/git-home.ts';
import { GIT_NEEDS } from '#test/fixtures/git-server.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS, type ServedRegistry } from '#test/fixtures/registry.ts';

// One commit gives 30 stacks a new image, and moves a port. They share a network with a proxy, and every third has a volume.

const WAIT = { timeout: 600_000, interval: 1000 };
const NUMBERS = Array.from({ length: 30 }, (_, i) => i + 1);
const REGISTRY_PORT = 5001;

describe.skipIf(lacks('lab', REGISTRY_NEEDS, ...GIT_NEEDS))('a commit of 30 stacks', { timeout: 1_200_000 }, () => {
  let home: GitHome;
  let registry: ServedRegistry;
  const links = async () => (await home.cluster.fleet.request<GitView>('GET', '/v1/git')).items;
  const serveRegistry = async () => {
    registry = await home.registry.serve(home.lab, home.outside, { port: REGISTRY_PORT });
  };
  /** The first stack is the proxy. In version 2, the second takes the port of the third. */
  const portOf = (number: number, version: number): number =>
    number === 1 ? 80 : 8100 + number + (version === 2 ? ({ 2: 1, 3: 100 }[number] ?? 0) : 0);

  function push(version: number): string {
    const projectOf = (number: number) => ({
      services: {
        [`web${number}`]: {
          image: `${registry.address}/site:${version}`,
          ...{ init: true, restart: 'always', command: ['httpd', '-f', '-p', '80', '-h', '/'] },
          ...{ networks: ['front'], ports: [`${portOf(number, version)}:80`] },
          ...(number % 3 === 0 && { volumes: ['data:/data'] }),
        },
      },
      volumes: { data: {} },
      networks: { front: { external: true } },
    });
    const files = NUMBERS.map((number) => [`app${number}/compose.yaml`, projectOf(number)]);
    return home.server.push(`Version ${version}`, Object.fromEntries(files));
  }
  /** Ends early once a stack needs a person. */
  async function expectDeployed(id: string): Promise<void> {
    const needsPerson = ({ state }: LinkView): boolean => ['failed', 'invalid', 'held'].includes(state);
    const isDone = ({ state, deployed }: LinkView): boolean => state === 'deployed' && deployed?.id === id;
    await until(
      'every stack has the commit',
      WAIT.timeout,
      async () => {
        const all = await links().catch(() => []);
        return all.some(needsPerson) || all.filter(isDone).length === NUMBERS.length;
      },
      WAIT.interval,
    );
    expect((await links()).filter((link) => !isDone(link))).toEqual([]);
  }

  beforeAll(async () => {
    home = new GitHome('togitm', '10.178.0.0/24', 3);
    await home.up();
    await serveRegistry();
    for (const version of ['1', '2']) await home.registry.push(`site:${version}`, { files: { version } });
    const id = push(1);
    const { url, command, flags } = home.server.https(home.lab.address(home.outside), 8443);
    await home.serve('https', command);
    await home.must('network create front');
    await home.must(`git add home ${url} --monitor 2s --interval 5s`, '', ...flags);
    await expectDeployed(id);
  }, 900_000);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    for (const args of ['git ls', 'ps -a --no-trunc', 'events'])
      report(await home.cli(args).then(({ stdout, stderr }) => stdout + stderr, String));
  });
  afterAll(() => home?.down());

  it('is deployed without a command, although the registry is down and then the master loses power', async () => {
    const before = await home.containers();
    await registry.stop();
    const id = push(2);
    const countWith = async (text: string) => (await links()).filter(({ detail }) => detail.includes(text)).length;
    await expect.poll(() => countWith('will be tried again: cannot pull'), WAIT).toBeGreaterThan(10);
    expect(await home.restartedSince(before)).toEqual([]);
    await serveRegistry();
    await expect.poll(() => countWith('closed to clients'), { ...WAIT, interval: 200 }).toBeGreaterThan(0);
    await home.powerOff(await home.cluster.master());
    await expectDeployed(id);
    for (const number of NUMBERS) await expect.poll(() => home.get(portOf(number, 2), 'version'), WAIT).toBe('2');
  });
});
