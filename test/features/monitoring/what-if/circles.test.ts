import { expect, it } from 'vitest';
import type { Loss } from '#core/master/what-if.ts';
import { findCircles, type Surroundings } from '#features/monitoring/what-if/core/circles.ts';
import type { Dependency } from '#model/dependencies.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { isExclusive } from '#model/task-spec.ts';

const NAMES: Record<string, string> = { 'nas.lan': '192.0.2.9', machine: '192.0.2.1' };

/** Every task runs on the lost machine. */
function circles(
  documents: object[],
  { to = 'b' as string | null, ...fields }: Partial<Surroundings> & { to?: string | null } = {},
): string[] {
  const specs = documents.map((document) => {
    const parsed = parseTaskDocument({ image: 'app', volumes: [{ name: 'data', path: '/data' }], ...document });
    if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
    return parsed.spec;
  });
  const around: Surroundings = {
    ...{ specs, dependencies: [], lacksImage: () => false, isTunnelled: false },
    needsMajority: isExclusive,
    addressesOf: (host) => (/^\d/.test(host) ? [host] : [NAMES[host] ?? []].flat()),
    isMachineAddress: (address) => address === NAMES.machine,
    ...fields,
  };
  return findCircles(
    specs.map((spec) => ({ task: { spec }, to }) as Loss),
    true,
    around,
  ).map(({ problem }) => problem);
}
const lacksImage = () => true;
const dns = { name: 'dns', ports: ['53:53/udp'] };

it('names a registry whose own image is only in it', () => {
  const home = [
    { name: 'registry', image: 'machine:5000/registry', ports: ['5000:5000'] },
    { name: 'web', image: 'machine:5000/web' },
  ];
  expect(circles(home)).toEqual([]);
  expect(circles(home, { lacksImage })).toEqual(['registry needs the image machine:5000/registry from itself']);
});

it('names the only name server if its image has to be pulled', () => {
  expect(circles([dns], { lacksImage })).toEqual([
    expect.stringMatching(/^dns needs the address of docker.io.* from itself$/),
  ]);
  expect(circles([dns, { ...dns, name: 'second' }], { lacksImage })).toEqual([]);
});

it('accepts a file server that can start first, and names one that needs its client', () => {
  const registry = {
    name: 'registry',
    ports: ['5000:5000'],
    shares: [{ type: 'nfs', device: 'nas.lan:/images', target: '/images' }],
  };
  const nfs = { name: 'nfs', image: '192.0.2.1:5000/nfs', address: '192.0.2.9', ports: ['2049:2049'] };
  expect(circles([registry, nfs])).toEqual([]);
  expect(circles([registry, nfs], { lacksImage })).toEqual([
    'registry needs the share nas.lan:/images from nfs, which cannot start before registry',
    'nfs needs the image 192.0.2.1:5000/nfs from registry, which cannot start before nfs',
  ]);
});

it('names a tie-breaker behind a task, and a mail relay that would stay down', () => {
  const store: Dependency = { host: 's3.home.lan', port: 443, neededFor: 'takeover', what: 'the tie-breaker' };
  const relay: Dependency = { host: 'machine', port: 25, neededFor: 'alerts', what: 'webhook ops' };
  const home = [{ name: 'minio', domains: ['s3.home.lan:9000'] }, { name: 'postfix', ports: ['25:25'] }, dns];
  expect(circles(home, { dependencies: [store, relay] })).toEqual([
    expect.stringMatching(/^the tie-breaker is served by minio/),
  ]);
  expect(circles(home, { dependencies: [relay], to: null })).toEqual([
    expect.stringMatching(/^webhook ops is served by postfix/),
  ]);
});

it('names a VPN that can be frozen, if the machines meet through a tunnel', () => {
  const vpn = { name: 'vpn', networks: ['host'], capAdd: ['NET_ADMIN'] };
  expect([circles([vpn]), circles([{ ...vpn, onPartition: 'keep' }], { isTunnelled: true })]).toEqual([[], []]);
  expect(circles([vpn], { isTunnelled: true })).toEqual([expect.stringContaining('a freeze of vpn')]);
});
