import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { describe, expect, it, onTestFinished } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { planCertificates } from '#features/network/https-domains/core/certificate-plan.ts';
import { domainRestore } from '#features/network/https-domains/restore.ts';
import { specToStart } from '#features/applications/test-stacks/core/restored.ts';
import { aboutOf, decodeManifest, type Manifest, sealManifest } from '#features/data/export/manifest.ts';
import { planGuard, type RestoreMode } from '#features/data/export/restore-guard.ts';
import { serviceDirectory, withheld } from '#features/network/service-network/core.ts';
import { addressFault } from '#features/network/service-network/views.ts';
import type { FeatureRestore } from '#features/restore-hooks.ts';
import { decodeCbor, encodeCbor } from '#model/cbor.ts';
import { requiredGrants } from '#model/host-access.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { nodeId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { NETWORK_PROBLEM_PREFIX } from '#model/released/error-texts.ts';
import { ISOLATION_VERSION } from '#model/task-isolation.ts';
import { isInternal } from '#model/task-network.ts';
import { certificateCluster } from '#test/features/network/https-domains/certificate-fixtures.ts';

const ADDRESS = '198.51.100.50';
const SHOP = 'shop.example.org';
const KEY = new Uint8Array(32).fill(1);
const shop = { name: 'shop', image: 'shop', address: ADDRESS, ports: [8080], domains: [{ name: SHOP, port: 80 }] };
const taskOf = (document: { name: string }): Manifest['tasks'][number] => ({
  name: document.name,
  document,
  image: '',
  desired: 'running',
  data: [],
});
const exported: Manifest = { clusterId: 'old', dataKeys: [KEY], settings: {}, tasks: [taskOf(shop)], images: [] };
const living: FeatureRestore = { ownsRecord: () => false, whoAnswers: async () => ['it answers'] };

async function target(version = ISOLATION_VERSION) {
  const cluster = await certificateCluster(1, version);
  const client = { json: cluster.call } as unknown as ApiClient;
  async function restore(mode: RestoreMode, features: FeatureRestore[] = [], manifest = exported, isFull = true) {
    const guard = await planGuard(client, manifest, features, { mode, isFull });
    if (guard.change) await cluster.call('POST', '/v1/import/withheld', guard.change);
    return guard;
  }
  const { state, api } = cluster;
  return {
    ...cluster,
    restore,
    create: () => cluster.call('POST', '/v1/tasks', shop),
    withheld: () => [...withheld.all(state).keys()].sort(),
    /** The addresses that it would hold, and the certificates that it would order. */
    claims: () => [
      ...serviceDirectory({ self: api.self, state, facts: new Map(), members: new Map() }).flatMap(
        ({ spec }) => spec.address ?? [],
      ),
      ...planCertificates(state, Date.now()).due.keys(),
    ],
  };
}

describe('a restore', () => {
  it('takes everything if nobody answers', async () => {
    const { restore, create, claims } = await target();
    expect(await restore(undefined)).toEqual({ isOn: false, warnings: [] });
    await create();
    expect(claims()).toEqual([ADDRESS, SHOP]);
  });

  it.each([
    ['as a rehearsal', 'rehearse', []],
    ['beside the original cluster', undefined, [living]],
  ] as const)('%s takes nothing, also when repeated, until it takes over', async (_what, mode, features) => {
    const { restore, create, claims, withheld } = await target();
    const { warnings } = await restore(mode, [...features]);
    expect(warnings).toContain(`left out: the floating address ${ADDRESS}`);
    expect(warnings).toContain(`left out: certificate orders for ${SHOP}`);
    await create();
    for (const again of [mode, undefined]) expect((await restore(again)).isOn).toBe(true);
    expect(claims()).toEqual([]);
    expect(await restore('take-over', [living])).toMatchObject({ isOn: false, warnings: ['it answers'] });
    expect([claims(), withheld()]).toEqual([[ADDRESS, SHOP], []]);
  });

  it('takes over only the selected tasks, and withholds the address of an architecture that is not deployed', async () => {
    const { restore, withheld } = await target();
    await restore('rehearse', [{ ownsRecord: () => false, specs: [{ address: '198.51.100.51' }] }]);
    await restore('take-over', [], exported, false);
    expect(withheld()).toEqual(['198.51.100.51', 'old']);
  });

  it('never withholds what the cluster uses already, and refuses to rehearse there', async () => {
    const { restore, create, claims } = await target();
    await create();
    await restore(undefined, [living]);
    await expect(restore('rehearse')).rejects.toThrow(`this cluster uses ${SHOP}, ${ADDRESS}, task:shop already`);
    expect(claims()).toEqual([ADDRESS, SHOP]);
  });

  it('into the same cluster records nothing', async () => {
    const { restore, withheld, api } = await target();
    expect((await restore(undefined, [living], { ...exported, clusterId: api.clusterId })).warnings).toEqual([]);
    expect(withheld()).toEqual([]);
  });

  it('beside the original isolates what it restores, and no other task, until it takes over', async () => {
    const { restore, call, state, api } = await target();
    const nas = { source: '/srv/nas', target: '/nas' };
    const documents = [
      {
        name: 'web',
        image: 'web',
        ports: [{ container: 80, host: 8080, mode: 'ingress' }, '81:81'],
        networks: [{ name: 'proxy', dockerOn: 'n1' }],
      },
      {
        name: 'vpn',
        image: 'vpn',
        networks: ['host'],
        privileged: true,
        capAdd: ['NET_ADMIN'],
        binds: [nas, { source: '/var/run/docker.sock', target: '/s' }],
      },
      { name: 'script', command: ['true'] },
    ];
    const manifest = { ...exported, tasks: documents.map(taskOf) };
    expect((await restore(undefined, [living], manifest)).stopped).toEqual(['script']);
    const [web, vpn, script, own] = [...documents, { name: 'own', image: 'own' }].map((document) => {
      const parsed = parseTaskDocument(document);
      return parsed.ok ? parsed.spec : expect.unreachable(JSON.stringify(parsed));
    }) as [TaskSpec, TaskSpec, TaskSpec, TaskSpec];
    await call('POST', '/v1/tasks', documents[0]);
    const [service] = serviceDirectory({ self: api.self, state, facts: new Map(), members: new Map() });
    for (const spec of [service?.spec, specToStart(state, web)]) {
      expect(spec?.ports.map(({ hostIp, mode }) => [hostIp, mode])).toEqual(Array(2).fill(['127.0.0.1', undefined]));
      expect(spec?.networks).toEqual([{ name: 'isolated.proxy', aliases: [], internal: true }]);
    }
    expect(service).toMatchObject({ networks: [{ name: 'isolated.proxy' }], spec: { copyOf: {} } });
    expect(isInternal(specToStart(state, vpn))).toBe(true);
    expect(requiredGrants(specToStart(state, vpn))).toEqual(['/srv/nas:ro']);
    expect(specToStart(state, vpn).capAdd).toBeUndefined();
    expect(() => specToStart(state, script)).toThrow('a process cannot be isolated');
    expect(specToStart(state, own)).toBe(own);
    await restore('take-over', [], manifest);
    for (const spec of [web, vpn, script]) expect(specToStart(state, spec)).toBe(spec);
  });

  it('is refused where earlier peers would not keep it apart, unless it takes over', async () => {
    const { restore } = await target(ISOLATION_VERSION - 1);
    await expect(restore(undefined, [living])).rejects.toThrow('needs this release on every machine');
    expect((await restore('take-over', [living])).isOn).toBe(false);
  });
});

it('finds the original cluster at a name that its hook publishes', async () => {
  const proxy = createServer(({ url }, response) => response.end(url === '/.well-known/task-org' ? 'old' : ''));
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void proxy.close().closeAllConnections());
  const name = `127.0.0.1:${(proxy.address() as AddressInfo).port}`;
  const records = [
    { key: 'domain-settings/cluster', value: Buffer.from(encodeCbor({ hook: 'dns' })).toString('base64url') },
  ];
  const tasks = [taskOf({ ...shop, domains: [{ name }] } as typeof shop)];
  const restoreOf = (clusterId: string) => domainRestore({} as ApiClient, { ...exported, clusterId, records, tasks });
  expect(await restoreOf('old').whoAnswers?.()).toEqual([`the original cluster answers at ${name}`]);
  expect(await restoreOf('new').whoAnswers?.()).toEqual([]);
  const { restore } = await target();
  const manifest = { ...exported, tasks: [taskOf({ name: 'dns' })] };
  expect((await restore(undefined, [restoreOf('old')], manifest)).warnings.slice(1, -1)).toEqual([
    'left out: the start of dns',
    expect.stringContaining('left out: the hook of the domains'),
  ]);
});

it('names the conflict of the task whose address is taken, and of no other on its machine', async () => {
  const { state } = await target();
  const cause = `address ${ADDRESS}: it is taken by the host 02:00:00:00:00:01; choose a free one`;
  const peer = {
    state: () => state,
    facts: () => new Map([[nodeId('n1'), { problems: [NETWORK_PROBLEM_PREFIX + cause] }]]),
  };
  const faultOf = (address: string) => {
    const task = { spec: { address }, slots: [{ state: { kind: 'assigned', node: 'n1' } }] } as unknown as TaskRecord;
    return addressFault(peer as never, task, 0).fault?.cause;
  };
  expect([ADDRESS, ADDRESS.slice(0, -1)].map(faultOf)).toEqual([cause, undefined]);
});

it("seals an export's machines apart from the contents that earlier releases check", () => {
  const members = [{ nodeId: 'n1', name: 'attic', addresses: ['/ip4/127.0.0.1/tcp/1'] }];
  const bytes = sealManifest(encodeCbor(exported), aboutOf(exported, wallMs(1)), KEY, encodeCbor(members));
  expect(Buffer.from(bytes).includes('attic')).toBe(false);
  expect(decodeManifest(bytes, 'it').open(KEY)).toEqual({ ...exported, members });
  const { members: _members, ...earlier } = (decodeCbor(bytes, 1e6) as { value: Record<string, unknown> }).value;
  expect(decodeManifest(encodeCbor(earlier), 'it').open(KEY)).toEqual(exported);
});
