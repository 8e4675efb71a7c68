import { execFileSync } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { expect, it, vi } from 'vitest';
import type { ServiceStatus } from '#features/cluster/local-install/client.ts';
import { parseHosts } from '#features/cluster/ssh-install/model.ts';
import { type HostResult, type Machine, up, upgrade } from '#features/cluster/ssh-install/operations.ts';
import { LIBATOMIC, parseMissing } from '#features/cluster/ssh-install/packages.ts';
import { RUNTIME_PACKAGES } from '#features/cluster/ssh-install/release.ts';
import { sshArguments } from '#features/cluster/ssh-install/ssh.ts';
import { quoteWord } from '#model/shell-words.ts';

/** A cluster is named after its master. */
function fakes(hosts: Record<string, { cluster?: string; unreachable?: true; broken?: true; lacks?: string }>) {
  const installs: string[] = [];
  const machines = Object.entries(hosts).map(
    ([label, host]): Machine => ({
      label,
      ship: async () => {
        if (host.unreachable) throw new Error('no route');
        if (host.lacks?.includes(LIBATOMIC) && !installs.includes(`${label} packages`))
          throw new Error('Node cannot run');
      },
      status: async () => {
        const { cluster: id } = host;
        const view = {
          clusterId: id,
          self: label,
          master: id,
          quorum: { ok: true },
          commit: 1,
          applied: 1,
          peers: [{ id: label, status: 'alive' }],
        };
        return { installed: !!id, initialized: !!id, empty: false, cluster: id ? view : null } as ServiceStatus;
      },
      query: async () => '',
      savedFirewall: async () => '',
      missingPackages: async () => parseMissing(host.lacks ?? 'Linux|0|debian|'),
      installPackages: async () => {
        if (host.broken) throw new Error('no such package');
        installs.push(`${label} packages`);
      },
      isCurrent: () => false,
      install: async (token) => {
        installs.push(label);
        if (host.broken) throw new Error('did not start');
        host.cluster = token ?? host.cluster ?? label;
      },
      start: async () => {},
      token: async () => host.cluster ?? '',
      uninstall: async () => '',
    }),
  );
  return { machines, installs };
}
const results = (rows: HostResult[]): string => rows.map(({ result }) => result).join(' ');

it('up carries on past an unreachable host, and changes nothing when repeated', async () => {
  const { machines, installs } = fakes({ a: {}, b: { unreachable: true }, c: {} });
  expect(results(await up(machines, 0))).toBe('created failed joined');
  expect(results(await up(machines, 0))).toBe('unchanged failed unchanged');
  expect(installs).toEqual(['a', 'c']);
});

it('up neither creates a second cluster nor takes a member from one', async () => {
  expect(results(await up(fakes({ a: { unreachable: true }, b: {} }).machines, 0))).toBe('failed skipped');
  expect(results(await up(fakes({ a: {}, b: { cluster: 'b' }, c: { cluster: 'c' } }).machines, 0))).toBe(
    'joined unchanged failed',
  );
});

it.each([
  [false, ['a', 'b', 'c', 'd']],
  [true, ['a packages', 'a', 'b', 'c', 'd']],
])('up asks once about packages, and installs them first if the answer is %s', async (answer, expected) => {
  const hosts = { a: { lacks: 'Linux|0|debian| wg' }, b: {}, c: { lacks: 'Linux|1000|arch| nft' } };
  const { machines, installs } = fakes({ ...hosts, d: { lacks: 'Linux|0|gentoo| nft' } });
  const offer = { consent: vi.fn(async () => answer), warn: vi.fn() };
  expect(results(await up(machines, 0, offer))).toBe('created joined joined joined');
  expect(installs).toEqual(expected);
  expect(offer.consent.mock.calls).toEqual([[['a lacks wireguard-tools']]]);
  expect(offer.warn.mock.calls.flat()).toEqual([
    'c lacks nftables; installing them needs root, or sudo: true',
    'd lacks nftables; install them with its package manager',
  ]);
});

it('up installs the library that Node needs before it runs the program', async () => {
  const { machines } = fakes({ a: { lacks: `Linux|0|debian| ${LIBATOMIC}` } });
  expect(results(await up(machines, 0, { consent: async () => true, warn: () => {} }))).toBe('created');
});

it('up creates no second cluster when packages fail on the only member', async () => {
  const { machines } = fakes({ a: {}, b: { cluster: 'b', broken: true, lacks: 'Linux|0|debian| wg' } });
  expect(results(await up(machines, 0, { consent: async () => true, warn: () => {} }))).toBe('skipped failed');
});

it('upgrade takes the master last and stops at the first failure', async () => {
  const { machines } = fakes({ a: { cluster: 'a' }, b: { cluster: 'a' }, c: { cluster: 'a', broken: true } });
  expect(results(await upgrade(machines, 0))).toBe('skipped upgraded failed');
});

it('hosts inherit defaults', () => {
  expect(
    parseHosts(
      '\ufeffuser: pi\r\nargs: [--priority, 5]\r\nhosts: [{ host: "fd00::1", name: 007, args: [--witness] }]',
      'f',
    ),
  ).toEqual([{ host: 'fd00::1', name: '007', user: 'pi', args: ['--priority', '5', '--witness'] }]);
});

it.each([
  ['hosts: [{ host: -v }]', 'hosts[0].host'],
  ['hosts: [{ host: "a:22" }]', 'hosts[0].host'],
  ['hosts: [{ host: a }, { host: pi@a }]', 'hosts[1]'],
  ['hosts: [{ host: a, args: [--join, x] }]', 'hosts[0].args[0]'],
  ['hosts: []', 'hosts'],
])('refuses %s', (text, path) => {
  expect(() => parseHosts(text, 'f')).toThrow(
    expect.objectContaining({ details: [{ path, message: expect.stringContaining('(f:1)') }] }),
  );
});

it('arguments pass through both remote shells as text', () => {
  const text = `it's "$HOME" \\ *; \`true\``;
  const remote = sshArguments({ host: 'a' }, `printf %s ${quoteWord(text)}`).at(-1) ?? '';
  expect(execFileSync('sh', ['-c', remote], { encoding: 'utf8' })).toBe(text);
});

it('ships every package that the build leaves out of the bundle', () => {
  const list = /external: \[(.*?)\]/s.exec(readFileSync('config/tooling/build.mjs', 'utf8'))?.[1] ?? '';
  const names = [...list.matchAll(/'((?:@[\w-]+\/)?[\w-]+)/g)].map(([, name]) => name);
  expect(names).toContain('classic-level');
  // ssh2-later.cjs loads it from dist/, which does not see the copy below dockerode.
  names.push('ssh2');
  // Only the test build uses the browser driver.
  expect([...RUNTIME_PACKAGES, 'playwright-core']).toEqual(expect.arrayContaining(names));
});
