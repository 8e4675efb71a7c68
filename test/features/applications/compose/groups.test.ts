import { describe, expect, it } from 'vitest';
import { stackFromText } from '#features/applications/compose/document.ts';
import { joinerWarnings } from '#features/applications/compose/service/joined-container.ts';
import { deployedTasks } from '#features/data/project-volumes/document.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { errorsOf } from './project.ts';

/** Services as `NAME: 'VOLUME VOLUME'`, or with more keys. */
type Services = Record<string, string | ({ mounts?: string } & Record<string, unknown>)>;

function specsOf(services: Services, deployed: readonly TaskSpec[] = [], top = {}, removeOrphans = false): TaskSpec[] {
  const entries = Object.entries(services).map(([name, one]) => {
    const { mounts = '', ...rest } = typeof one === 'string' ? { mounts: one } : one;
    const volumes = mounts.split(' ').flatMap((volume) => (volume === '' ? [] : `${volume}:/${volume}`));
    return [name, { image: 'a', volumes, ...rest }];
  });
  const compose = JSON.stringify({ services: Object.fromEntries(entries), volumes: { a: {}, b: {} }, ...top });
  const records = deployed.map((spec) => ({ spec }) as TaskRecord);
  return stackFromText({ compose, name: 's', removeOrphans }, () => deployedTasks(records)).tasks.map(
    ({ spec }) => spec,
  );
}

const groupsIn = (specs: readonly TaskSpec[]) =>
  Object.fromEntries(specs.flatMap(({ service, group }) => (service ? [[service, group ?? '']] : [])));
const named = (group: unknown, mounts = '') => ({ mounts, 'x-task-org': { group } });

describe('a deployed group', () => {
  const deployed = specsOf({ php: 'a', web: 'a' });
  const [owner] = deployed;

  it('is planned as it was', () => {
    expect(owner?.name).toBe('s-php.volumes');
    expect(specsOf({ php: 'a', web: 'a' }, deployed)).toEqual(deployed);
  });

  it.each<[string, Services]>([
    ['a service that sorts first joins', { cli: 'a', php: 'a', web: 'a' }],
    ['the first service leaves', { web: 'a' }],
    ['all services are renamed', { one: 'a', two: 'a' }],
  ])('keeps its owner unchanged when %s', (_, services) => {
    const specs = specsOf(services, deployed, {}, true);
    expect(specs[0]).toEqual(owner);
    expect(new Set(Object.values(groupsIn(specs)))).toEqual(new Set([owner?.name]));
  });

  it('changes nothing when a tool with a volume of its own has come and gone', () => {
    const withTool = specsOf({ cli: 'a b', php: 'a', web: 'a' }, deployed);
    const rest = withTool.filter(({ service }) => service !== 'cli');
    expect(specsOf({ php: 'a', web: 'a' }, withTool)).toEqual(rest);
    expect(specsOf({ php: 'a', web: 'a' }, rest)).toEqual(rest);
  });

  it('releases a service that no longer mounts anything, or that is alone and has backup hooks', () => {
    const hooked = { mounts: 'a', 'x-task-org': { backup: { before: 'sync' } } };
    expect(groupsIn(specsOf({ php: hooked, web: '' }, deployed))).toEqual({ php: '', web: '' });
  });

  it('absorbs another group under the name of one of them', () => {
    const two = specsOf({ php: 'a', web: 'a', db: 'b', dump: 'b' });
    const merged = specsOf({ php: 'a', web: 'a', db: 'b', dump: 'b', all: 'a b' }, two);
    expect(new Set(Object.values(groupsIn(merged)))).toEqual(new Set(['s-db.volumes']));
  });
});

it('a renamed service shares its volume with the orphan, unless that is removed', () => {
  const deployed = specsOf({ old: 'a b' });
  const [owner] = specsOf({ web: 'a' }, deployed);
  expect(owner).toMatchObject({ name: 's-web.volumes', volumes: [{ name: 's_a' }, { name: 's_b' }] });
  expect(groupsIn(specsOf({ web: 'a' }, deployed, {}, true))).toEqual({ web: '' });
});

describe('x-task-org.group', () => {
  it('joins services with and without data, and those that share with them', () => {
    const specs = specsOf({ db: named('main', 'a'), web: named('main'), dump: 'a', other: 'b' });
    expect(groupsIn(specs)).toEqual({ db: 's-main.group', web: 's-main.group', dump: 's-main.group', other: '' });
    expect(specs[0]?.volumes.map(({ name }) => name)).toEqual(['s_a', 'task-org.members']);
  });

  it('at the top level reaches every service but global ones and those that name another', () => {
    const services = { db: 'a', web: '', log: { deploy: { mode: 'global' } }, own: named('b') };
    const specs = specsOf(services, [], { 'x-task-org': { group: 'all' } });
    expect(groupsIn(specs)).toEqual({ db: 's-all.group', web: 's-all.group', log: '', own: 's-b.group' });
  });

  it('takes only its own services out of a deployed group, so that the next deployment changes nothing', () => {
    const services = { db: named('main', 'a'), web: 'b' };
    const specs = specsOf(services, specsOf({ db: 'a b', web: 'b' }));
    expect(groupsIn(specs)).toEqual({ db: 's-main.group', web: 's-db.volumes' });
    expect(specsOf(services, specs)).toEqual(specs);
  });

  it('ends when it is removed from the file', () => {
    const deployed = specsOf({ db: named('main', 'a'), web: named('main', 'b') });
    expect(groupsIn(specsOf({ db: 'a', web: 'b' }, deployed))).toEqual({ db: '', web: '' });
  });

  it.each<[Services[string], string]>([
    [named('a b'), 'expected a name of'],
    [named(['a']), 'expected a name of'],
    [{ ...named('a'), deploy: { mode: 'global' } }, 'a global service runs on every machine'],
    [{ 'x-task-org': { group: 'a', backup: { before: 'sync' } } }, 'is in a group, so it cannot have backup.before'],
  ])('refuses %j', (web, message) => {
    expect(errorsOf(() => specsOf({ web }))).toContain(message);
  });
});

describe('shared namespaces', () => {
  const vpn = { container_name: 'tunnel', ipc: 'shareable', ports: ['80:80'] };

  it('put both services in a group, and leave the ports and the address to the one that is joined', () => {
    const app = { network_mode: 'service:vpn', pid: 'container:tunnel', ipc: 'service:vpn' };
    const [owner, first, second] = specsOf({ app, vpn });
    expect(first).toMatchObject({ service: 'vpn', group: owner?.name, ipcShareable: true, ports: [{ host: 80 }] });
    expect(second).toMatchObject({
      group: owner?.name,
      namespaces: { network: 's-vpn', pid: 's-vpn', ipc: 's-vpn' },
      networks: [{ name: 'none' }],
    });
  });

  it('change nothing in a service that nobody joins', () => {
    expect(specsOf({ vpn })).toEqual(specsOf({ vpn: { ...vpn, ipc: undefined } }));
  });

  it.each([
    [{ network_mode: 'service:vpn', ports: ['81:81'] }, {}, 'publish them on vpn'],
    [{ network_mode: 'service:vpn', hostname: 'a' }, {}, 'set it on s-vpn'],
    [{ network_mode: 'container:outside', ports: ['81:81'] }, {}, 'publish them on outside'],
    [{ pid: 'container:outside' }, {}, 'a container_name of this project'],
    [{ ipc: 'service:vpn' }, { ipc: 'private' }, 'needs ipc: shareable on vpn'],
    [{ pid: 'service:vpn' }, { deploy: { mode: 'global' } }, 'a global service cannot share'],
  ])('refuse %j with %j', (app, other, message) => {
    expect(errorsOf(() => specsOf({ app, vpn: { ...vpn, ...other } }))).toContain(message);
  });
});

describe('the network of a container in another stack', () => {
  const joiner = (name: string) => `{name: tv, services: {app: {image: a, network_mode: 'container:${name}'}}}`;

  it.each(['tunnel', 'vpn-gate-1', 'vpn-gate', 'gate'])(
    'is found as %s, and followed without a group',
    async (name) => {
      const { call, state } = await recordsApi(11);
      await call('POST', '/stacks', { compose: '{name: vpn, services: {gate: {image: a, container_name: tunnel}}}' });
      await call('POST', '/stacks', { compose: joiner(name) });
      const specs = [...state.tasks.values()].map(({ spec }) => spec);
      expect(specs.map((spec) => spec.name)).toEqual(['vpn-gate', 'tv-app']);
      expect(specs[1]).toMatchObject({ runsWith: 'vpn-gate', namespaces: { network: 'vpn-gate' } });
      const [gate, app] = state.tasks.values();
      const warnings = [gate, app].map((task) => joinerWarnings(state, task ? [task] : []));
      expect(warnings).toEqual([[expect.stringContaining('tv-app uses the network of vpn-gate')], []]);
    },
  );

  it('is refused while it is missing or ambiguous, of which a dry run warns', async () => {
    const { call, state } = await recordsApi(11);
    const deploy = (dryRun = false) => call('POST', '/stacks', { compose: joiner('gate'), dryRun });
    expect((await deploy(true)).warnings.join()).toContain('no container gate; deploy or adopt its project first');
    expect(JSON.stringify(await deploy())).toContain('no container gate');
    for (const name of ['a', 'b'])
      await call('POST', '/stacks', { compose: `{name: ${name}, services: {gate: {image: a}}}` });
    expect(JSON.stringify(await deploy())).toContain('several services are called gate');
    expect(state.tasks.size).toBe(2);
  });
});

describe('a large group', () => {
  function groupOf(count: number): TaskSpec[] {
    const names = Array.from({ length: count }, (_, i) => `${i}`.padStart(61, 'v'));
    const mounts = (rest: number) => ({ mounts: names.filter((_, i) => i === 0 || i % 2 === rest).join(' ') });
    return specsOf({ a: mounts(0), b: mounts(1) }, [], {
      volumes: Object.fromEntries(names.map((name) => [name, {}])),
    });
  }

  it('takes 256 volumes with the longest names', () => {
    expect(new Set(groupOf(256)[0]?.volumes.map(({ path }) => path)).size).toBe(256);
  });

  it('is named when it has more', () => {
    expect(() => groupOf(257)).toThrow('the group of a, b has 257 volumes and writable folders; the limit is 256');
  });
});

it.each([
  [{}, { gpus: 0, devices: ['gpu'] }],
  [{ gpus: [{ count: 1 }] }, { gpus: 0, deviceRequests: [{ count: 1 }], devices: [] }],
  [{ environment: { NVIDIA_VISIBLE_DEVICES: 'void' } }, { gpus: 0, devices: [] }],
])('runtime: nvidia with %j asks for %j', (keys, expected) => {
  expect(specsOf({ app: { runtime: 'nvidia', ...keys } })[0]).toMatchObject(expected);
});

it('a dry run warns about separate recovery points, unless a group or replication removes them', async () => {
  const { call } = await recordsApi(15);
  const warnings = async (settings: string): Promise<string> => {
    const compose = `{name: s, x-task-org: {${settings}}, volumes: {a: {}, b: {}},
      services: {db: {image: a, volumes: ['a:/a']}, app: {image: a, volumes: ['b:/b']}, proxy: {image: a}}}`;
    return (await call('POST', '/stacks', { compose, dryRun: true })).warnings.join();
  };
  expect(await warnings('replication: none')).toMatch(
    /(db and app|app and db) are backed up separately.*group: NAME.*remove replication: none/,
  );
  expect(await warnings('replication: none, group: all')).toBe('');
  expect(await warnings('')).toBe('');
});
