import { connect } from 'node:net';
import dnsPacket, { type Packet, type RecordType } from 'dns-packet';
import * as fc from 'fast-check';
import { describe, expect, it, onTestFinished } from 'vitest';
import { buildZone, type Directory, type ReplicaEntry, type TaskEntry } from '#features/network/dns/core.ts';
import { exchange, parseResolvConf } from '#features/network/dns/forwarder.ts';
import { frame, type Protocol, RCODE, readFrames } from '#features/network/dns/message.ts';
import { type DnsConfig, reverseName } from '#features/network/dns/model.ts';
import { Resolver } from '#features/network/dns/resolver.ts';
import { listenDns } from '#features/network/dns/sidecar.ts';
import { parseDnsSettings } from '#features/network/dns/settings.ts';
import type { Endpoint } from '#model/endpoint.ts';
import { useLongTimeouts } from '#test/fixtures/long-timeouts.ts';

const node1 = { name: 'Node1', addresses: ['192.0.2.1', '2001:db8::1'] };
const node2 = { name: 'node2', addresses: ['192.0.2.2'] };
const [SHOP, BLOG, LAN, HOST] = ['10.9.1.2', '10.9.1.3', '192.0.2.99', '127.0.0.1'];
const ports = [{ container: 5432, host: 15_432, protocol: 'tcp' as const }];
const task = (name: string, network: string, vip: string, more: Partial<TaskEntry> = {}): TaskEntry => ({
  name,
  vip,
  networks: [{ name: network, aliases: name.endsWith('_db') ? ['db'] : [] }],
  ingress: [],
  replicas: [],
  ...more,
});
const directory: Directory = {
  domain: 'a.test',
  master: node2,
  machines: [node1, node2],
  clients: [
    { address: SHOP, task: 'shop_app', slot: 0 },
    { address: BLOG, task: 'blog_app', slot: 0 },
  ],
  tasks: [
    task('shop_app', 'shop', '10.9.0.5'),
    task('blog_app', 'blog', '10.9.0.6'),
    task('shop_db', 'shop', '10.9.0.1', {
      replicas: [
        { slot: 0, machine: node1, healthy: true, address: '10.9.1.7', ports },
        { slot: 1, machine: node2, healthy: false, address: '10.9.2.7', ports },
      ],
    }),
    task('blog_db', 'blog', '10.9.0.2'),
    task('web.v2', 'blog', '10.9.0.3', { floatingAddress: '192.0.2.50' }),
    task('many', 'shop', '10.9.0.4', {
      replicas: Array.from({ length: 30 }, (_, slot) => ({
        slot,
        machine: node2,
        healthy: true,
        address: `10.9.3.${slot}`,
        ports,
      })),
    }),
  ],
};
const config = (changes: Partial<Directory> = {}, more: Partial<DnsConfig> = {}): DnsConfig => ({
  zone: buildZone({ ...directory, ...changes }),
  bridge: { gateway: '10.9.1.1', subnet: '10.9.1.0/24', range: '10.9.0.0/16' },
  listen: [],
  upstreams: [],
  clusters: [],
  ...more,
});
const resolver = new Resolver(config());
const query = (name: string, type: RecordType = 'A', more: Packet = {}): Buffer =>
  dnsPacket.encode({ id: 7, questions: [{ name, type }], ...more });
const edns = (ednsVersion: number): Packet => ({
  additionals: [
    {
      type: 'OPT',
      name: '.',
      udpPayloadSize: 4096,
      extendedRcode: 0,
      ednsVersion,
      flags: 0,
      flag_do: false,
      options: [],
    },
  ],
});
const ask = async (bytes: Buffer, client = HOST, server = resolver, protocol: Protocol = 'udp') =>
  dnsPacket.decode((await server.respond(bytes, client, protocol)) as Buffer);
/** The answers' data, or the error code. */
const outcome = ({ flags = 0, answers = [] }: Packet) => flags & 0xf || answers.map((one) => 'data' in one && one.data);
const srv = (port: number) => ({ priority: 0, weight: 1, port, target: '0.shop_db.a.test' });

async function serve(server: Pick<Resolver, 'respond'>): Promise<Endpoint> {
  const listener = await listenDns({ host: HOST, port: 0 }, server);
  onTestFinished(listener.close);
  return { host: HOST, port: listener.port };
}

describe('names', () => {
  it.each<[string, string, RecordType, unknown]>([
    [LAN, 'master.a.test', 'A', ['192.0.2.2']],
    [LAN, 'node1.a.test', 'AAAA', ['2001:db8::1']],
    [LAN, 'shop_db.a.test', 'A', ['192.0.2.1']],
    [LAN, '1.shop_db.a.test', 'A', ['192.0.2.2']],
    [LAN, 'web.v2.a.test', 'A', ['192.0.2.50']],
    [LAN, '_5432._tcp.shop_db.a.test', 'SRV', [srv(15_432)]],
    [LAN, '_tcp.shop_db.a.test', 'A', []],
    [LAN, 'blog_db.a.test', 'A', []],
    [LAN, 'db.a.test', 'A', RCODE.NXDOMAIN],
    [LAN, 'nota.test', 'A', RCODE.REFUSED],
    [LAN, 'a.test', 'AXFR', RCODE.REFUSED],
    [LAN, '1.2.0.192.in-addr.arpa', 'PTR', ['node1.a.test']],
    [LAN, `1${'.0'.repeat(23)}.8.b.d.0.1.0.0.2.ip6.arpa`, 'PTR', ['node1.a.test']],
    [SHOP, 'db', 'A', ['10.9.0.1']],
    [BLOG, 'db', 'A', ['10.9.0.2']],
    [BLOG, 'db', 'AAAA', []],
    [SHOP, 'shop_db.a.test', 'A', ['10.9.0.1']],
    [SHOP, 'tasks.db', 'A', ['10.9.1.7']],
    [SHOP, '1.db', 'A', ['10.9.2.7']],
    [SHOP, 'db', 'SRV', [srv(5432)]],
    [SHOP, 'node2', 'A', ['192.0.2.2']],
    [SHOP, 'blog_db', 'A', RCODE.NXDOMAIN],
    [SHOP, 'blog_db.a.test', 'A', RCODE.NXDOMAIN],
    [SHOP, reverseName('10.9.2.7'), 'PTR', ['1.shop_db.a.test']],
    [BLOG, reverseName('10.9.2.7'), 'PTR', RCODE.NXDOMAIN],
  ])('%s asks for %s %s', async (client, name, type, expected) => {
    expect(outcome(await ask(query(name, type), client))).toEqual(expected);
  });

  it('keeps the letter case of the question', async () => {
    const name = 'nODe1.A.Test';
    expect(await ask(query(name))).toMatchObject({ id: 7, flag_aa: true, questions: [{ name }], answers: [{ name }] });
  });

  it.each(['nobody.a.test', 'node2.a.test'])('limits the negative caching of %s', async (name) => {
    expect((await ask(query(name, 'AAAA'))).authorities).toMatchObject([{ type: 'SOA', data: { minimum: 1 } }]);
  });

  it("holds a new container's query until its networks are known", async () => {
    const server = new Resolver(config({ clients: [] }));
    const reply = ask(query('db'), SHOP, server);
    server.configure(config());
    expect(outcome(await reply)).toEqual(['10.9.0.1']);
  });
});

describe('names of Compose services', () => {
  const [DB, WEB, OTHER] = ['10.9.1.10', '10.9.1.11', '10.9.1.12'];
  const replica = (slot: number, address: string, more: Partial<ReplicaEntry> = {}): ReplicaEntry => ({
    slot,
    address,
    machine: node1,
    healthy: true,
    ports: [],
    ...more,
  });
  const on = (name: string, ...aliases: string[]) => ({ name, aliases });
  // The replicas at DB and WEB have only just started, so no machine has reported them yet.
  const server = new Resolver(
    config({
      clients: [
        { address: DB, task: 'p-db', slot: 0 },
        { address: WEB, task: 'p-web', slot: 2 },
        { address: OTHER, task: 'q-app', slot: 0 },
      ],
      tasks: [
        task('p-db', '', '10.9.0.1', {
          composeReplicas: 1,
          hostname: 'Primary',
          networks: [on('p_Back', 'db', 'any')],
        }),
        task('p-web', '', '10.9.0.2', {
          composeReplicas: 3,
          hostname: 'db',
          networks: [on('p_Back', 'web', 'any'), on('p_front', 'web', 'www')],
          replicas: [
            replica(0, '10.9.2.2', {
              healthy: false,
              isTarget: true,
              shortId: '0123456789ab',
              hostname: 'ba9876543210',
            }),
            replica(1, '10.9.2.3', { healthy: false }),
          ],
        }),
        task('q-app', 'q_default', '10.9.0.3'),
      ],
    }),
  );

  it.each<[string, string, unknown]>([
    [DB, 'db', [DB]],
    [DB, 'p-db', [DB]],
    [DB, 'p-db-1', [DB]],
    [DB, '0.p-db', [DB]],
    [DB, 'primary', [DB]],
    [DB, 'db.a.test', [DB]],
    [DB, 'db.p_back', [DB]],
    [DB, 'any', [DB, '10.9.0.2']],
    [WEB, 'web', [WEB, '10.9.2.2', '10.9.2.3']],
    [WEB, 'p-web-3', [WEB]],
    [WEB, 'db', ['10.9.0.1']],
    [WEB, 'primary', ['10.9.0.1']],
    [WEB, 'p-db-1', ['10.9.0.1']],
    [WEB, 'db.p_back', ['10.9.0.1']],
    [WEB, 'primary.p_front', RCODE.REFUSED],
    [DB, 'web', ['10.9.0.2']],
    [DB, 'tasks.web', ['10.9.2.2']],
    [DB, 'p-web-2', ['10.9.2.3']],
    [DB, '0123456789ab', ['10.9.2.2']],
    [DB, 'ba9876543210', ['10.9.2.2']],
    [DB, 'www', RCODE.REFUSED],
    [DB, 'web.p_front', RCODE.REFUSED],
    ...['primary', 'p-db-1', 'db.p_back', '0123456789ab', 'ba9876543210'].map((name): [string, string, unknown] => [
      OTHER,
      name,
      RCODE.REFUSED,
    ]),
  ])('%s asks for %s', async (client, name, expected) => {
    // Repeated, because other answers are rotated at random.
    for (let i = 0; i < 10; i++) expect(outcome(await ask(query(name), client, server))).toEqual(expected);
  });
});

describe('messages', () => {
  it('truncates for plain UDP, but not for EDNS or TCP', async () => {
    expect((await ask(query('tasks.many'), SHOP)).flag_tc).toBe(true);
    expect((await ask(query('tasks.many', 'A', edns(0)), SHOP)).answers).toHaveLength(30);
    expect((await ask(query('many', 'SRV'), SHOP, resolver, 'tcp')).additionals).toHaveLength(30);
  });

  it('rejects malformed and unsupported queries, and ignores responses', async () => {
    expect(outcome(await ask(query('a.test').subarray(0, 15)))).toBe(RCODE.FORMERR);
    expect(outcome(await ask(query('a.test', 'A', { questions: [] })))).toBe(RCODE.FORMERR);
    expect(outcome(await ask(query('a.test', 'A', { flags: 5 << 11 })))).toBe(RCODE.NOTIMP);
    expect((await ask(query('a.test', 'A', edns(1)))).additionals).toMatchObject([
      { extendedRcode: 1, ednsVersion: 0 },
    ]);
    expect(await resolver.respond(query('a.test', 'A', { type: 'response' }), HOST, 'udp')).toBeUndefined();
  });

  it('sends a well-formed reply to any damaged query', async () => {
    const whole = query(`${'x'.repeat(63)}.a.test`, 'A', edns(0));
    const edits = fc.array(fc.tuple(fc.integer({ min: 3, max: whole.length - 1 }), fc.nat(255)));
    const property = fc.property(edits, async (list) => {
      const bytes = Buffer.from(whole);
      for (const [at, value] of list) bytes[at] = value;
      expect(await ask(bytes)).toMatchObject({ id: 7, type: 'response' });
    });
    await fc.assert(property, { numRuns: 1000 });
  });

  it('answers pipelined TCP queries after a half-close', async () => {
    const socket = connect(await serve(resolver));
    socket.end(Buffer.concat([frame(query('node1.a.test')), frame(query('node2.a.test'))]));
    const replies = [];
    for await (const reply of readFrames(socket)) replies.push(outcome(dnsPacket.decode(reply)));
    expect(replies).toEqual([['192.0.2.1'], ['192.0.2.2']]);
  });
});

describe.each<Protocol>(['udp', 'tcp'])('forwarding over %s', (protocol) => {
  const other = (domain: string) => serve(new Resolver(config({ domain, master: node1 })));

  it('serves containers and loopback only, and skips an upstream that refuses', async () => {
    useLongTimeouts();
    const server = new Resolver(config({}, { upstreams: [await other('c.test'), await other('b.test')] }));
    const from = async (client: string) => outcome(await ask(query('master.b.test'), client, server, protocol));
    expect(await Promise.all([SHOP, HOST, LAN].map(from))).toEqual([['192.0.2.1'], ['192.0.2.1'], RCODE.REFUSED]);
  });

  it("uses a task's own upstreams for its containers", async () => {
    useLongTimeouts();
    const server = new Resolver(config({}, { clientUpstreams: { [SHOP]: [await other('b.test')] } }));
    const from = async (client: string) => outcome(await ask(query('master.b.test'), client, server, protocol));
    expect([await from(SHOP), await from(BLOG)]).toEqual([['192.0.2.1'], RCODE.REFUSED]);
  });

  it('fails when the upstream does not reply', async () => {
    const server = new Resolver(config({}, { upstreams: [await serve({ respond: async () => undefined })] }));
    expect(outcome(await ask(query('b.test'), HOST, server, protocol))).toBe(RCODE.SERVFAIL);
  });

  it.each(['b.test', 'b.a.test', 'test'])('tells the cluster %s from its own', async (domain) => {
    useLongTimeouts();
    const server = await serve(new Resolver(config({}, { clusters: [{ domain, server: await other(domain) }] })));
    const masterOf = async (of: string) =>
      outcome(dnsPacket.decode(await exchange(query(`master.${of}`), server, protocol)));
    expect([await masterOf('a.test'), await masterOf(domain)]).toEqual([['192.0.2.2'], ['192.0.2.1']]);
  });
});

describe('settings', () => {
  const parse = (...listen: string[]) =>
    parseDnsSettings({ port: 0, forward: false, upstreams: [], clusters: [], listen });

  it('reads addresses with and without a port', () => {
    expect(parse('::1', '[::1]:54', '192.0.2.1:55').listen.map(Object.values)).toEqual([
      ['::1', 53],
      ['::1', 54],
      ['192.0.2.1', 55],
    ]);
  });

  it.each(['nas', '0.0.0.0', '[::]:53', '192.0.2.1:70000'])('rejects %s', (text) => {
    expect(() => parse(text)).toThrow(/^dns.listen: expected/);
  });

  it('reads resolv.conf', () => {
    const text = '#nameserver 192.0.2.9\r\nnameserver\t192.0.2.1 # router\nnameserver x\nnameserver ::1\r\n';
    expect(parseResolvConf(text).map(({ host }) => host)).toEqual(['192.0.2.1', '::1']);
  });
});
