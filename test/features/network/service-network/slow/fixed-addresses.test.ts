import { execFileSync } from 'node:child_process';
import { describe, expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { networkCore } from '#features/network/service-network/core/commands.ts';
import type { Service } from '#features/network/service-network/core/directory.ts';
import { buildRules } from '#features/network/service-network/core/rules.ts';
import { updateScript } from '#features/network/service-network/core/ruleset.ts';
import type { AddressReport } from '#features/network/service-network/model.ts';
import { PROGRAM_ENV } from '#features/network/service-network/service/programs.ts';
import { verifyAddresses } from '#features/network/service-network/service/verify-addresses.ts';
import { internalWarnings } from '#features/network/service-network/views.ts';
import { clientUpstreams } from '#features/network/sidecar/cluster-watch.ts';
import type { Command } from '#model/commands.ts';
import { logIndex } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type Draft, init, START, submit } from '#test/core/state/fixtures.ts';
import { sampleInput, sampleService } from '#test/fixtures/network-rules.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const FIXED = '172.29.7.10';
const LAN = '192.0.2.50';

function specOf(name: string, fields: object): TaskSpec {
  const parsed = parseTaskDocument({ name, image: 'x', ...fields });
  if (!parsed.ok) throw new Error(parsed.issues.map(({ path, message }) => `${path}: ${message}`).join());
  return parsed.spec;
}

/** Task number `i` has the address 10.201.0.i on this machine. */
function serviceOf(i: number, fields: object, count = 1): Service {
  const sample = sampleService(i, count);
  const spec = specOf(`t${i}`, fields);
  const replicas = sample.replicas.map((one) => ({ ...one, address: `10.201.0.${i}` }));
  return { ...sample, spec, networks: spec.networks ?? [], replicas, ready: replicas, targets: replicas };
}

describe('task documents', () => {
  it('keep the fields through an edit', () => {
    const spec = specOf('a', {
      address: LAN,
      networks: [
        { name: 'a', address: FIXED, internal: true },
        { name: 'b', lan: true },
      ],
    });
    expect(parseTaskDocument(documentOf(spec))).toEqual({ ok: true, spec });
  });

  it.each([
    [{ networks: [{ name: 'a', address: '127.0.0.2' }] }, 'networks: address of a: expected an IPv4 address'],
    [{ networks: [{ name: 'host', internal: true }] }, 'need a container on the service network'],
    [{ networks: [{ name: 'a', lan: true }] }, "needs the task's address"],
    [{ networks: [{ name: 'a', internal: true }], ports: ['80:80'] }, 'ports: cannot be reached'],
  ])('refuse %j', (fields, message) => expect(() => specOf('a', fields)).toThrow(message));
});

describe('collisions', () => {
  function cluster() {
    const state = createState(createCatalog([networkCore]));
    const run = (draft: Draft): string => {
      const { result } = apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command);
      return result.ok ? 'ok' : result.reason;
    };
    const network = (name: string, body: object) => run({ type: 'feature', name: `network.${name}`, body });
    const setRange = (range: string) => network('configure', { values: { range }, overwrite: true });
    run(init);
    run({ type: 'setting.set', key: 'cluster.version', value: '11' });
    setRange('10.200.0.0/22');
    network('register', { address: '192.0.2.1', mtu: 1500, publicKey: `${'A'.repeat(43)}=` });
    const add = (name: string, networks: readonly unknown[], fields = {}) =>
      run(submit(name, specOf(name, { networks, ...fields })));
    return { state, add, setRange };
  }

  it('let two networks have one address, unless a task is in both', () => {
    const { add } = cluster();
    expect(add('a', [{ name: 'one', address: FIXED }])).toBe('ok');
    expect(add('b', [{ name: 'two', address: FIXED }])).toBe('ok');
    expect(add('c', [{ name: 'one', address: FIXED }])).toContain(`${FIXED} in one is taken by task a`);
    expect(add('both', ['one', 'two'])).toContain('both is in both networks; give them different subnets');
    expect(add('proxy', ['one', 'three'])).toBe('ok');
    expect(add('d', [{ name: 'three', address: FIXED }])).toContain('proxy is in both networks');
  });

  it("with the cluster's range, a machine or a floating address are refused, in either order", () => {
    const { add, setRange } = cluster();
    const lan = [{ name: 'lan', lan: true }];
    expect(add('x', [{ name: 'one', address: '10.200.1.9' }])).toContain("in the cluster's range 10.200.0.0/22");
    expect(add('y', [{ name: 'one', address: '192.0.2.1' }])).toContain('belongs to a machine');
    expect(add('dns', lan, { address: LAN })).toBe('ok');
    expect(add('z', [{ name: 'one', address: LAN }])).toContain('the floating address of task dns');
    expect(add('a', [{ name: 'one', address: FIXED }])).toBe('ok');
    expect(add('b', lan, { address: FIXED })).toContain('is taken by task a');
    expect(setRange('172.28.0.0/14')).toContain('contains a fixed address of task a');
  });

  it("with the machines' networks are refused only for a new address", async () => {
    const answering =
      (...kinds: ('free' | 'own' | 'elsewhere' | undefined)[]) =>
      async () =>
        kinds.map((kind): AddressReport | undefined => kind && { kind });
    const fixed = specOf('a', { networks: [{ name: 'one', address: '203.0.113.9' }] });
    await verifyAddresses(fixed, undefined, answering('elsewhere', undefined));
    await expect(verifyAddresses(fixed, undefined, answering('elsewhere', 'free'))).rejects.toThrow("a machine's LAN");
    await verifyAddresses(fixed, fixed, answering('free'));
    const lan = specOf('a', { address: LAN, networks: [{ name: 'one', lan: true }] });
    await verifyAddresses(lan, undefined, answering('elsewhere', 'free'));
    await expect(verifyAddresses(lan, undefined, answering('elsewhere'))).rejects.toThrow("in no machine's network");
    await expect(verifyAddresses(lan, undefined, answering('free', 'own'))).rejects.toThrow('belongs to a machine');
  });

  it('warns of a task that joins an internal network and keeps its way out', () => {
    const { state, add } = cluster();
    add('db', [{ name: 'back', internal: true }]);
    expect(internalWarnings(state, specOf('a', { networks: ['back'] }), [])).toEqual([
      expect.stringContaining('a keeps its way out'),
    ]);
    expect(internalWarnings(state, specOf('a', { networks: ['front'] }), [])).toEqual([]);
  });
});

it('forwards DNS queries to a fixed address of the own networks, and for an internal container nowhere else', () => {
  const dns = [FIXED, '192.0.2.53'];
  const services = [
    serviceOf(2, { networks: [{ name: 'a', address: FIXED }] }),
    serviceOf(3, { networks: ['a'], dns }),
    serviceOf(4, { networks: ['b'], dns }),
    serviceOf(5, { networks: [{ name: 'a', internal: true }], dns }),
    serviceOf(6, { networks: [{ name: 'a', internal: true }] }),
  ];
  const upstreams = clientUpstreams(
    services.map((service) => ({ address: service.id, service })),
    services,
  );
  const vip = services[0]?.vip;
  expect(Object.entries(upstreams).map(([id, servers]) => [id, ...servers.map(({ host }) => host)])).toEqual([
    ['t3', vip, '192.0.2.53'],
    ['t4', ...dns],
    ['t5', vip],
    ['t6'],
  ]);
});

/** One machine with a namespace for each container, and `lan` for another host. Each answers with its name and the client's address. */
const MACHINE = `mount -t tmpfs none /run; mkdir -p /run/www/cgi-bin
printf '#!/bin/sh\\necho; echo $NAME $REMOTE_ADDR' >/run/www/cgi-bin/who; chmod +x /run/www/cgi-bin/who
serve() { NAME=$1 $2 busybox httpd -p 0.0.0.0:80 -h /run/www; }
host() { ip netns add $1; ip link add $2 type veth peer name eth0 netns $1; ip link set $2 up
  printf 'link set lo up\\nlink set eth0 up\\naddress add %s/24 dev eth0\\nroute add default via %s' $3 $4 | ip -n $1 -batch -
  serve $1 "ip netns exec $1"; }
echo 1 >/proc/sys/net/ipv4/ip_forward; ip link set lo up; serve machine
ip link add $BRIDGE up type bridge nf_call_iptables 1; ip address add 10.201.0.1/24 dev $BRIDGE; ip route add 10.200.0.0/14 dev $BRIDGE
host lan eth0 192.0.2.200 192.0.2.1; ip address add 192.0.2.1/24 dev eth0; ip address add ${LAN}/32 dev eth0; ip route add default via 192.0.2.200
for i in $CONTAINERS; do host t$i v$i 10.201.0.$i 10.201.0.1; ip link set v$i master $BRIDGE; bridge link set dev v$i hairpin on; done
nft -f -
for ask; do (set -- $ask; answer=$(ip netns exec $1 timeout 3 busybox wget -qO- http://$2/cgi-bin/who 2>&1) || answer=$(echo $answer | grep -o refused || echo none)
  echo "$ask=$answer") & done; wait`;

it.skipIf(lacks('lab', 'program:nft'))(
  'routes packets for fixed addresses, LAN addresses and internal networks',
  () => {
    const back = { name: 'back', internal: true };
    const services = [
      serviceOf(2, { networks: [{ ...back, address: FIXED }] }),
      serviceOf(3, { networks: [back] }),
      serviceOf(4, { networks: [back, 'front'] }),
      serviceOf(5, { networks: [{ name: 'front', address: '172.29.7.11' }] }, 0),
      serviceOf(6, {
        networks: [{ name: 'other', address: FIXED }],
        ports: [{ host: 8080, container: 80, mode: 'ingress' }],
      }),
      serviceOf(7, { networks: [{ name: 'other', lan: true }], address: LAN }),
      ...[9, 10]
        .map((i) => serviceOf(i, { networks: [{ name: 'copy', internal: true }] }))
        .map((one) => ({ ...one, spec: { ...one.spec, copyOf: { stack: 'shop', task: 't' } } })),
    ];
    const expected = {
      [`t3 ${FIXED}`]: 't2 10.201.0.3',
      [`t2 ${FIXED}`]: 't2 10.201.0.1',
      [`t7 ${FIXED}`]: 't6 10.201.0.7',
      't4 172.29.7.11': 'refused',
      [`lan ${LAN}`]: 't7 192.0.2.200',
      't7 192.0.2.200': `lan ${LAN}`,
      't4 192.0.2.200': 'lan 192.0.2.1',
      't4 192.0.2.1:8080': 't6 10.201.0.4',
      't3 192.0.2.200': 'refused',
      't3 192.0.2.1': 'refused',
      't3 192.0.2.1:8080': 'none',
      [`t3 ${LAN}`]: 'none',
      't3 10.201.0.4': 't4 10.201.0.3',
      't8 192.0.2.200': 'refused',
      // Unlike an internal network, a test stack does not reach its machine's servers at the gateway.
      't3 10.201.0.1': 'machine 10.201.0.3',
      't9 10.201.0.1': 'refused',
      't8 10.201.0.1': 'refused',
      't9 10.201.0.1:8080': 'none',
      't9 10.201.0.10': 't10 10.201.0.9',
    };
    const input = { ...sampleInput(services), stillInternal: ['10.201.0.8'], stillIsolated: ['10.201.0.8'] };
    const output = execFileSync('unshare', ['-nmpf', 'sh', '-ec', MACHINE, 'sh', ...Object.keys(expected)], {
      encoding: 'utf8',
      env: { ...PROGRAM_ENV, BRIDGE: input.topology.names.bridge, CONTAINERS: '2 3 4 6 7 8 9 10' },
      input: updateScript('t', undefined, buildRules(input)),
    });
    expect(
      Object.fromEntries(
        output
          .trim()
          .split('\n')
          .map((line) => line.split('=')),
      ),
    ).toEqual(expected);
  },
  30_000,
);
