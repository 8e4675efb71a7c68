import { execFileSync } from 'node:child_process';
import { fileURLToPath } from 'node:url';
import { expect, test } from 'vitest';
import { lacks } from '#test/fixtures/prerequisites.ts';

const PAIR = fileURLToPath(new URL('../../../fixtures/mdns-pair.ts', import.meta.url));
const LINK = 'ip link add lan0 type veth peer name lan1 && ip link set lan0 up && ip link set lan1 up';
const ROUTE = 'ip route add default dev lan0';

test.skipIf(lacks('namespaces')).each([
  ['a private network, through @libp2p/mdns', '10.9.0.1', ROUTE, 1],
  ['a network without a default route', '10.9.0.1', 'true', 0],
  ['a public network', '11.9.0.1', ROUTE, 0],
])(
  'peers find each other on %s',
  (_, ip, route, library) => {
    const script = `${LINK} && ip addr add ${ip}/24 dev lan0 && ${route} && exec "$@"`;
    const output = execFileSync('unshare', ['-rn', 'sh', '-c', script, 'sh', process.execPath, PAIR, ip], {
      timeout: 60_000,
    });
    expect(JSON.parse(output.toString())).toEqual(
      [2, 1].map((port) => ({ found: [`/ip4/${ip}/tcp/${port}`], library })),
    );
  },
  180_000,
);
