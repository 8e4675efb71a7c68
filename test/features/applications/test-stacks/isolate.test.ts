import { describe, expect, it } from 'vitest';
import { type Isolation, isolate, nameInTestStack } from '#features/applications/test-stacks/core/isolate.ts';
import { mapParts } from '#features/applications/test-stacks/core/parts.ts';
import { dataSetOf } from '#model/backups.ts';
import { requiredGrants, writtenHostPaths } from '#model/host-access.ts';
import { nodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { writtenShares } from '#model/shares.ts';
import { OWNER_COMMAND } from '#model/task-mounts.ts';
import { isInternal } from '#model/task-network.ts';
import { TaskSpec } from '#model/task-spec.ts';
import { POLICY } from '#test/core/state/fixtures.ts';
import { taskSpec } from '#test/model/fixtures.ts';

const ISOLATION: Isolation = {
  ...{ stack: 'shop', testStack: 'shop-copy-0000', node: nodeId('n2') },
  hasFilesOf: () => true,
  memoryOf: () => 5,
  hostnameOf: () => 'abcdef012345',
};
const volume = (name: string) => ({ name, path: `/${name}`, readOnly: false });
const service = (name: string, fields: object = {}): TaskSpec =>
  taskSpec({
    ...{ name: `shop-${name}`, stack: 'shop', service: name, runtime: 'docker', image: name },
    networks: [{ name: 'shop_default', aliases: [name] }],
    ...fields,
  });
const isolateOne = (spec: TaskSpec, isolation = {}) => isolate([spec], [], { ...ISOLATION, ...isolation });

describe('the specs of a test stack', () => {
  it('lack the volumes of folder tasks', () => {
    const isolated = isolateOne(service('app', { volumes: [{ ...volume('tv'), from: 'tv' }, volume('shop_data')] }));
    expect(isolated.specs.flatMap(({ volumes }) => volumes.map(({ path }) => path))).toEqual(['/shop_data']);
    expect(isolated.lacks.get('shop-app')).toEqual(['/tv']);
  });

  const everything = service('app', {
    ...{ privileged: true, pid: 'host', ipc: 'host', uts: 'host', usernsMode: 'host', cgroup: 'host' },
    ...{ capAdd: ['SYS_ADMIN', 'net_admin', 'SYS_NICE'], securityOpt: ['seccomp=unconfined', 'no-new-privileges'] },
    ...{ devices: ['/dev/ttyUSB0'], gpus: 1, cpus: 2, cpuset: '0-1', replicas: 3, priority: 500, oomScoreAdj: -900 },
    ...{
      address: '192.168.1.9',
      backup: POLICY,
      replication: { copies: 2 },
      mode: 'global',
      job: 'j',
      autoRemove: true,
    },
    ...{ dns: ['192.168.1.1'], logging: { driver: 'syslog' }, domains: [{ name: 'shop.test', port: 80 }] },
    sysctls: { 'net.ipv6.conf.all.disable_ipv6': 0, 'net.core.somaxconn': 512 },
    labels: { 'traefik.http.routers.shop.rule': 'Host(`shop.test`)' },
    ports: [{ container: 80, host: 8080, protocol: 'tcp', mode: 'ingress' }],
    networks: [
      { name: 'proxy', aliases: ['app'], dockerOn: 'n1' },
      { name: 'lan', aliases: [], lan: true },
    ],
    binds: [
      { source: '/srv/media', target: '/media', readOnly: false, pinned: true, propagation: 'rshared' },
      { source: '/srv/app.conf', target: '/app.conf', readOnly: true },
      { source: '/run/dbus', target: '/run/dbus', readOnly: true },
      { source: '/dev', target: '/hostdev', readOnly: true },
      { source: '/', target: '/rootfs', readOnly: true },
    ],
    shares: [{ type: 'nfs', device: 'nas:/films', target: '/films', readOnly: false }],
    volumes: [volume('shop_data')],
  });

  it('keep nothing that reaches beyond the test stack', () => {
    const [spec] = isolateOne(everything).specs as [TaskSpec];
    expect(checker(TaskSpec)(spec)).toMatchObject({ ok: true });
    expect(requiredGrants(spec)).toEqual(['/srv/media:ro', '/srv/app.conf:ro']);
    expect([...writtenHostPaths(spec), ...writtenShares(spec)]).toEqual([]);
    expect(isInternal(spec)).toBe(true);
    const gone = 'address backup replication mode job autoRemove dns logging domains cpuset'.split(' ');
    expect(gone.filter((field) => field in spec)).toEqual([]);
    expect(spec).toMatchObject({
      ...{ name: 'shop-copy-0000-app', stack: 'shop-copy-0000', service: 'app', replicas: 1, priority: -1000 },
      ...{ ports: [], devices: [], gpus: 0, constraints: ['node.id==n2'], onPartition: 'stop', oomScoreAdj: 1000 },
      ...{ capAdd: ['SYS_NICE'], securityOpt: ['no-new-privileges'], hostname: 'abcdef012345' },
      reservations: { cpus: 0, memoryBytes: 5 },
      volumes: [{ name: 'shop-copy-0000_data' }],
      copyOf: { stack: 'shop', task: 'shop-app', writable: ['/media', '/films'] },
    });
    expect(spec.sysctls).toEqual({ 'net.core.somaxconn': 512 });
    expect(Object.keys(spec.labels).filter((name) => name.includes('routers'))).toEqual([]);
    expect(spec.networks).toEqual([
      { name: 'shop-copy-0000__proxy', aliases: ['app', 'shop-app', 'shop-app-1'], internal: true },
      { name: 'shop-copy-0000__lan', aliases: ['app', 'shop-app', 'shop-app-1'], internal: true },
    ]);
  });

  it('name what a service has to do without', () => {
    expect(isolateOne(everything).lacks.get('shop-app')).toEqual(
      expect.arrayContaining([
        '/run/dbus',
        '/',
        'privileged',
        'cap:SYS_ADMIN',
        'cap:NET_ADMIN',
        '/dev/ttyUSB0',
        'a GPU',
      ]),
    );
    expect(isolateOne(service('plain')).lacks.size).toBe(0);
  });

  it('have no host path of another machine, but keep its shares and the time zone', () => {
    const binds = [
      { source: '/srv/db', target: '/db', readOnly: false },
      { source: '/mnt/nas', target: '/nas', readOnly: false, shared: true },
      { source: '/etc/localtime', target: '/etc/localtime', readOnly: true },
    ];
    const { specs, lacks } = isolateOne(service('app', { binds }), { hasFilesOf: () => false });
    expect(specs[0]?.binds?.map(({ source }) => source)).toEqual(['/mnt/nas', '/etc/localtime']);
    expect(lacks.get('shop-app')).toEqual(['/srv/db']);
  });

  it('move a service from the network of its machine to that of the test stack', () => {
    const { specs, lacks } = isolateOne(service('hub', { networks: [{ name: 'host', aliases: [] }] }));
    expect(specs[0]?.networks).toEqual([
      { name: 'shop-copy-0000_default', aliases: ['hub', 'shop-hub', 'shop-hub-1'], internal: true },
    ]);
    expect(lacks.get('shop-hub')).toEqual(["its machine's network"]);
  });

  it('leave out what cannot be isolated, and let the others start without it', () => {
    const none = [{ name: 'none', aliases: [] }];
    const all = [
      service('tunnel', { image: 'cloudflare/cloudflared' }),
      service('vpn', { devices: ['/dev/net/tun'] }),
      service('watch', { binds: [{ source: '/var/run/docker.sock', target: '/s', readOnly: true }] }),
      service('mail', { labels: { 'task-org.try': 'false' } }),
      service('idle'),
      service('script', { runtime: 'process', image: '', command: ['true'] }),
      service('torrent', { networks: none, namespaces: { network: 'shop-vpn' }, dependsOn: [{ task: 'shop-vpn' }] }),
      service('side', {
        networks: none,
        namespaces: { network: 'shop-torrent' },
        dependsOn: [{ task: 'shop-torrent' }],
      }),
    ];
    const { specs, leftOut, lacks } = isolate(all, ['shop-idle'], ISOLATION);
    expect([...leftOut.keys()]).toEqual(all.slice(0, 6).map(({ name }) => name));
    const [torrent, side] = specs;
    expect(torrent?.networks).toMatchObject([{ aliases: expect.arrayContaining(['vpn', 'torrent']), internal: true }]);
    expect([torrent?.namespaces, torrent?.dependsOn]).toEqual([undefined, undefined]);
    expect(lacks.get('shop-torrent')).toEqual(['shop-vpn']);
    expect(side).toMatchObject({
      networks: none,
      namespaces: { network: 'shop-copy-0000-torrent' },
      dependsOn: [{ task: 'shop-copy-0000-torrent' }],
    });
  });

  it("keep a group's owner for as long as a member runs, without the container of one that is left out", () => {
    const holds = { volumes: [volume('shop_files')], backup: POLICY };
    const added = taskSpec({
      name: 'shop.volumes',
      stack: 'shop',
      runtime: 'process',
      command: OWNER_COMMAND,
      ...holds,
    });
    const member = (group: string) => service('web', { group, volumes: holds.volumes });
    expect(isolate([added, member(added.name)], [], ISOLATION).specs).toMatchObject([
      { name: 'shop-copy-0000.volumes', runtime: 'process', volumes: [{ name: 'shop-copy-0000_files' }] },
      { group: 'shop-copy-0000.volumes', volumes: [{ name: 'shop-copy-0000_files' }] },
    ]);
    expect(isolate([added, member(added.name)], ['shop-web'], ISOLATION).specs).toEqual([]);
    const owner = service('sync', { ...holds, labels: { 'task-org.try': 'false' } });
    expect(isolate([owner, member(owner.name)], [], ISOLATION).specs[0]).toMatchObject({ volumesOnly: true });
  });

  it('have valid names that differ wherever the real ones do', () => {
    const long = 'x'.repeat(55);
    const names = ['shop_data', 'data', '_data', 'shop-data', 'shopdata', `shop_${long}a`, `shop_${long}b`];
    const renamed = names.map((name) => nameInTestStack(ISOLATION, name));
    expect(new Set(renamed).size).toBe(names.length);
    expect(renamed.filter((name) => !/^shop-copy-0000[\w.-]{1,49}$/.test(name))).toEqual([]);
  });
});

describe('the data of a test stack', () => {
  const image = 'volume/image-var-lib-0123abcd';
  const db = service('db', { backup: POLICY, volumes: [volume('shop_rows'), volume('shop_new')] });

  it('takes named and image volumes from its own backup, and names what starts empty', () => {
    const snapshots = [
      { set: dataSetOf('shop-db', 0), parts: ['volume/shop_rows', image, 'volume/shop_gone', 'layer'] },
    ];
    expect(mapParts(ISOLATION, [db], snapshots)).toEqual({
      parts: [
        { snapshot: 0, from: 'volume/shop_rows', task: 'shop-copy-0000-db', to: 'volume/shop-copy-0000_rows' },
        { snapshot: 0, from: image, task: 'shop-copy-0000-db', to: image },
      ],
      missing: [],
      notes: ['the volume shop_new is in no backup, and starts empty'],
    });
  });

  it("finds a volume in another task's backup, but never that task's image volumes", () => {
    const snapshots = [{ set: dataSetOf('shop-old', 0), parts: ['volume/shop_rows', image] }];
    expect(mapParts(ISOLATION, [db], snapshots).parts.map(({ from }) => from)).toEqual(['volume/shop_rows']);
  });

  it('names a task that should have a backup and has none', () =>
    expect(mapParts(ISOLATION, [db], []).missing).toEqual(['shop-db']));
});
