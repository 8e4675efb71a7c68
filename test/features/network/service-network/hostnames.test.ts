import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { expect, it, onTestFinished } from 'vitest';
import { networkingConfig } from '#adapters/docker/container-network.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { hostnamesOf, linksCover } from '#features/network/service-network/core/hostnames.ts';
import { EngineResolver } from '#features/network/service-network/service/engine-resolver.ts';
import { PROGRAM_ENV } from '#features/network/service-network/service/programs.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { taskSpec } from '#test/model/fixtures.ts';

function linksFor(hostnames: string[]): string[] {
  const network: DesiredReplica['network'] = { name: 'bridge', address: '', dns: '', hostnames };
  const config = networkingConfig({ network, spec: taskSpec() } as unknown as DesiredReplica);
  return JSON.parse(JSON.stringify(config)).NetworkingConfig.EndpointsConfig.bridge.Links ?? [];
}

it('a new container gets a link for each host name and container name on the bridge', () => {
  const specs = [
    { hostname: 'Db' },
    { containerName: 'web' },
    {},
    { hostname: 'vpn', networks: [{ name: 'host', aliases: [] }] },
  ];
  const hostnames = hostnamesOf(specs.map((fields) => ({ spec: taskSpec({ runtime: 'docker', ...fields }) })));
  expect(hostnames).toEqual(['Db', 'db', 'web']);
  expect(linksCover(linksFor(hostnames), hostnames)).toBe(true);
  expect(linksCover(linksFor(hostnames), ['cache'])).toBe(false);
});

it.skipIf(lacks('lab', 'program:nft'))("only a container without the link bypasses the engine's resolver", async () => {
  const namespace = async (): Promise<ChildProcess> => {
    const child = spawn('unshare', ['-n', 'sh', '-c', 'echo; exec cat']);
    onTestFinished(() => void child.kill());
    await once(child.stdout, 'data');
    return child;
  };
  const containers = { older: await namespace(), newer: await namespace() };
  const pidOf = (name: string): number => containers[name as keyof typeof containers].pid as number;
  const isBypassed = (name: string): boolean =>
    execFileSync('nsenter', ['-t', String(pidOf(name)), '-n', 'nft', 'list', 'ruleset'], { env: PROGRAM_ENV }).includes(
      '127.0.0.11 udp dport 53 dnat to 192.0.2.1',
    );
  const endpoints = new Map(Object.keys(containers).map((name) => [name, name]));
  const resolver = new EngineResolver({
    inspect: async () => ({ endpoints }) as never,
    endpointOf: async (name) => ({ pid: pidOf(name), links: linksFor(name === 'newer' ? ['db'] : []) }),
  });

  await resolver.sync([], [], '192.0.2.1');
  expect(['older', 'newer'].map(isBypassed)).toEqual([false, false]);
  await resolver.sync(['db'], [], '192.0.2.1');
  expect(['older', 'newer'].map(isBypassed)).toEqual([true, false]);
  await resolver.sync(['db', 'cache'], [], '192.0.2.1');
  expect([isBypassed('newer'), resolver.problems]).toEqual([true, []]);
});
