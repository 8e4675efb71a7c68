import { mkdirSync, mkdtempSync, realpathSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { describe, expect, it, onTestFinished } from 'vitest';
import type { ApiClient } from '#client/api-client.ts';
import { isServiceOf, type ServiceContainer } from '#features/applications/adopt/docker/inventory.ts';
import { judgeStart } from '#features/applications/adopt/moves/judge-start.ts';
import { type BindContext, decideFates, type FoundBind } from '#features/applications/adopt/plan/bind-fates.ts';
import { expectData } from '#features/applications/adopt/plan/copies.ts';
import { compareMounts } from '#features/applications/adopt/plan/find-mounts.ts';
import { withEarlierHome, withEarlierPwd } from '#features/applications/adopt/plan/find-project.ts';
import { listMachines, maxFolderBytes } from '#features/applications/adopt/plan/space.ts';
import { foldByKey } from '#features/applications/adopt/plan/view.ts';
import { waitingServices } from '#features/applications/adopt/plan/waiting.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { load } from '#test/features/applications/compose/project.ts';

const GIB = 1024 ** 3;

describe('the fate of a bind', () => {
  const bind = (storedAs: string, fields: Partial<FoundBind> = {}): FoundBind => {
    const path = resolve('/shop', storedAs);
    const flags = { isWritten: true, isOnNetwork: false, isPerMachine: false };
    return { path, storedAs, realPath: path, kind: 'directory', ...flags, ...fields };
  };
  const read = { isWritten: false };
  const fates = async (binds: FoundBind[], ctx: Partial<BindContext> = {}) => {
    const measure = async (path: string) => ({
      files: 1,
      bytes: path.includes('large') ? 2 * GIB : 1,
      recentFiles: 0,
      recentBytes: 0,
    });
    const all = await decideFates(binds, {
      files: ['/shop/compose.yaml'],
      own: binds.map((one) => ({ ...one, project: 'shop', projectDirectory: '/shop' })),
      others: [],
      maxBytes: () => 10 * GIB,
      measure,
      ...ctx,
    });
    return binds.map((one) => all.find((fate) => fate.bind === one)?.as).join();
  };
  const other = (realPath: string, isWritten: boolean, fields = {}) => ({
    others: [{ who: 'the container c', realPath, isWritten, isRunning: true, ...fields }],
  });
  const stopped = { isRunning: false, project: 'tv' };

  it.each<[string, FoundBind[], string, Partial<BindContext>?]>([
    ["a folder with the peer's data directory in it", [bind('/home/me')], 'host', { dataDir: '/home/me/.task-org' }],
    [
      'written folders',
      [bind('data'), bind('/srv/large'), bind('new', { kind: 'missing' })],
      'replicated,replicated,replicated',
    ],
    ['what is only read', [bind('conf', read), bind('/etc/app', read), bind('/srv/large', read)], 'copied,copied,host'],
    ['a written file', [bind('state.json', { kind: 'file' })], 'copied'],
    ["the project's folder, with data in it", [bind('.'), bind('data')], 'copied,copied'],
    ['binds in a folder', [bind('data/conf', read), bind('data'), bind('data/a')], 'inside,replicated,inside'],
    ['a written folder in one that is read', [bind('/srv/a', read), bind('/srv/a/b')], 'replicated,inside'],
    [
      "the machine's own",
      [bind('/', read), bind('/home', read), bind('/home/a/b'), bind('/dev/dri')],
      'host,host,replicated,host',
    ],
    ['sockets and shares', [bind('a.sock', { kind: 'special' }), bind('nas', { isOnNetwork: true })], 'host,shared'],
    ['a share in a folder', [bind('data'), bind('data/nas', { isOnNetwork: true })], 'host,host'],
    ['a folder without space', [bind('large'), bind('data')], 'host,replicated', { maxBytes: () => GIB }],
    ['a pinned folder', [bind('inbox', { chosen: 'pinned' }), bind('data')], 'pinned,replicated'],
    ['a pinned folder in another', [bind('data'), bind('data/a', { chosen: 'pinned' })], 'host,pinned'],
    ['a large folder that is to be copied', [bind('/srv/large', { ...read, chosen: 'copied' })], 'copied'],
    ['a share that is to be replicated', [bind('/nas/db', { isOnNetwork: true, chosen: 'replicated' })], 'replicated'],
    ['a folder that another container reads', [bind('data')], 'host', other('/shop/data/a', false)],
    ['a folder that another container writes', [bind('certs', read)], 'host', other('/shop/certs', true)],
    ['a folder in one that another container writes', [bind('/srv/certs/a', read)], 'host', other('/srv/certs', true)],
    ['a folder that both only read', [bind('conf', read)], 'copied', other('/shop/conf', false)],
    ['a folder in one that another container reads', [bind('/data/media/new')], 'host', other('/data/media', false)],
    ['a folder in a library at /media', [bind('/media/new')], 'host', other('/media', true)],
    ['a folder in one of a stopped project', [bind('/data/media/new')], 'host', other('/data/media', true, stopped)],
    ['a folder with one of a stopped project', [bind('/data/media')], 'host', other('/data/media/new', true, stopped)],
    [
      'a folder of a stray stopped container',
      [bind('data')],
      'replicated',
      other('/shop/data', true, { isRunning: false }),
    ],
    ['a folder in one that an editor has', [bind('data')], 'replicated', other('/shop', true)],
    ['a folder in one that a monitor has', [bind('/home/a/b')], 'replicated', other('/home', false)],
    [
      'a folder that is split on purpose',
      [bind('/data/media/new', { chosen: 'replicated' })],
      'replicated',
      other('/data/media', true),
    ],
    ['a folder below a backup tool', [bind('/srv/appdata/shop')], 'replicated', other('/srv/appdata', false)],
    ['a folder below a file browser', [bind('/srv/appdata/shop/db')], 'replicated', other('/srv/appdata', true)],
    [
      "a backup tool's parent, and its own folder in that",
      [bind('/srv/appdata', read), bind('/srv/appdata/shop')],
      'pinned,replicated',
      other('/srv/appdata/vault', true, { project: 'vault' }),
    ],
    [
      "an editor's parent of other projects",
      [bind('/opt/stacks')],
      'pinned',
      other('', true, { project: 'vault', projectDirectory: '/opt/stacks/vault' }),
    ],
    ['a folder with a mount in it that no service binds', [bind('data', { hasMountInside: true })], 'host'],
    ['a link that leaves its folder', [bind('data'), bind('data/a', { realPath: '/disk/a' })], 'replicated,replicated'],
    ['two ways to one folder', [bind('data'), bind('link', { realPath: '/shop/data/a' })], 'host,host'],
  ])('%s', async (_, binds, expected, ctx) => expect(await fates(binds, ctx)).toBe(expected));

  it('names the way to make a folder live that another container uses', async () => {
    await expect(fates([bind('in', { chosen: 'live' })], other('/shop/in', true))).rejects.toMatchObject({
      hint: expect.stringContaining('stop that container, run adopt again, and then start it'),
    });
  });

  it('is refused, and not replaced, if it was chosen and cannot be met', async () => {
    const chosen = bind('data/a', { chosen: 'replicated' });
    await expect(fates([chosen], other('/shop/data/a', true))).rejects.toThrow('the container c uses it too');
    await expect(fates([chosen, bind('data', { chosen: 'pinned' })])).rejects.toThrow('it is in data, which stays');
  });
});

describe("a project's files and its containers", () => {
  const anonymous = { Type: 'volume', Name: 'a'.repeat(64), RW: true };
  const named = { Type: 'volume', Name: 'shop_db', Destination: '/db', RW: true };
  const compare = (volumes: string[], ...Mounts: object[]) =>
    compareMounts(load(`services: {db: {image: pg, volumes: ${JSON.stringify(volumes)}}}\nvolumes: {db: {}}`), [
      { service: 'db', container: { Mounts } } as never,
    ]);

  it('agree, apart from the volumes of the image', async () => {
    const mounts = [
      named,
      { ...anonymous, Destination: '/cache' },
      { ...anonymous, Name: 'b'.repeat(64), Destination: '/image' },
    ];
    expect(await compare(['db:/db/', '/cache'], ...mounts)).toEqual([{ service: 'db', target: '/image' }]);
  });

  it.each(['{type: nfs, device: "nas:/db"}', '{type: none, o: bind, device: /srv/db}'])(
    'agree on a volume with the driver_opts %s',
    async (options) => {
      const project = load(
        `services: {db: {image: pg, volumes: ['db:/db']}}\nvolumes: {db: {driver_opts: ${options}}}`,
      );
      expect(await compareMounts(project, [{ service: 'db', container: { Mounts: [named] } } as never])).toEqual([]);
    },
  );

  it('agree through a symbolic link', async () => {
    const dir = realpathSync(mkdtempSync(join(tmpdir(), 'task-org-adopt-')));
    onTestFinished(() => rmSync(dir, { recursive: true }));
    mkdirSync(join(dir, 'data'));
    symlinkSync('data', join(dir, 'link'));
    expect(await compare([`${dir}/link:/db`], { Type: 'bind', Source: `${dir}/data`, Destination: '/db' })).toEqual([]);
  });

  it.each([
    [
      ['./other:/db'],
      { Type: 'bind', Source: '/shop/data', Destination: '/db' },
      'has /shop/data at /db, but the Compose file says /shop/other',
    ],
    [
      ['db:/db'],
      { ...anonymous, Destination: '/db' },
      'has an anonymous volume at /db, but the Compose file says shop_db',
    ],
    [[], named, 'has shop_db at /db, but the Compose file says nothing'],
    [['db:/db', 'db:/new'], named, 'has nothing at /new'],
  ])('differ in %j', async (volumes, mount, message) => {
    await expect(compare(volumes, mount)).rejects.toThrow(message);
  });
});

describe("a project's containers", () => {
  const fromImage = { 'com.docker.compose.project': 'shop', 'com.docker.compose.service': 'app' };

  it('do not include one that docker run started from an image of the project', () => {
    expect(isServiceOf('shop', { Labels: fromImage } as never)).toBe(false);
    expect(isServiceOf('shop', { Labels: { ...fromImage, 'com.docker.compose.oneoff': 'False' } } as never)).toBe(true);
  });
});

describe('a project without containers', () => {
  const holdings = [
    { task: 'a', volume: 'db', dockerName: 'shop_db' },
    { task: 'a', volume: 'folder' },
    { task: 'a', volume: 'anonymous' },
  ];
  const copy = (volume: string, files?: number) => ({
    task: 'a',
    volume,
    ...(files !== undefined && { source: '/x', size: { files } }),
  });
  const check =
    (...copies: object[]) =>
    () =>
      expectData('shop', { draft: { holdings } } as never, copies as never);

  it('is taken if its data is here', () => {
    expect(check(copy('db', 5), copy('folder', 0), copy('anonymous'))).not.toThrow();
  });

  it('is refused on another machine or in another clone', () => {
    expect(check(copy('db'), copy('folder', 5))).toThrow('no volume shop_db');
    expect(check(copy('db', 1), copy('folder', 0))).toThrow('none of its volumes or folders has files');
  });
});

describe('the start of an adopted service', () => {
  const judge = (progress: string, slot: object, mustBeHealthy = true) => {
    const slots = [{ state: 'running', health: 'none', restarts: 0, startedAt: 0, ...slot }];
    return judgeStart(
      [{ name: 'a', mustBeHealthy }],
      [{ name: 'a', service: 'a', error: '', progress, slots } as never],
      10_000,
    ).kind;
  };

  it('needs a passed check, or two seconds without one', () => {
    expect(judge('ready', { health: 'healthy', startedAt: 9900 })).toBe('up');
    expect([judge('ready', { startedAt: 9000 }), judge('ready', { startedAt: 8000 })]).toEqual(['waiting', 'up']);
    expect([judge('started', { health: 'starting' }), judge('ready', { state: 'finished' })]).toEqual([
      'waiting',
      'up',
    ]);
  });

  it('fails for a service that is unhealthy, keeps exiting or is gone', () => {
    expect(judge('unhealthy', { health: 'unhealthy' })).toBe('failed');
    expect([2, 5].map((restarts) => judge('started', { state: 'backoff', restarts }))).toEqual(['waiting', 'failed']);
    expect(judgeStart([{ name: 'a', mustBeHealthy: true }], [], 0).kind).toBe('failed');
  });

  it('needs no health that the service did not have under Docker', () => {
    expect(judge('unhealthy', { health: 'unhealthy' }, false)).toBe('up');
  });
});

it('names each service that will not fail over, and why', () => {
  const services = {
    free: { image: 'a', volumes: ['/usr/share/fonts:/fonts:ro'] },
    library: { image: 'a', volumes: ['/srv/films:/films:ro'] },
    master: { image: 'a', volumes: ['/run/docker.sock:/socket:ro'] },
    writer: { image: 'a', volumes: ['/srv/a:/a', './data:/data'] },
    reader: { image: 'a', volumes: ['./data:/data:ro'] },
  };
  const { tasks } = translateProject(load(JSON.stringify({ services }), { storage: ['/socket=pinned'] }));
  expect(waitingServices(tasks.map(({ spec }) => spec))).toEqual([
    { service: 'library', reason: '/srv/films stays on this machine' },
    { service: 'master', reason: "it controls this machine's Docker" },
    { service: 'writer', reason: '/srv/a stays on this machine' },
    { service: 'reader', reason: 'it runs with writer' },
  ]);
});

it('does not take a machine that has reported no disk yet for a full one', async () => {
  const get = async () => ({ items: [{ id: 'b', name: 'b', status: 'alive', resources: null, load: null }] });
  const machines = await listMachines({ get } as unknown as ApiClient, { id: 'a', name: 'a', dataDir: tmpdir() });
  expect(maxFolderBytes(machines)).toBeGreaterThan(0);
});

it('gives one line to a warning that many mounts get', () => {
  const lines = [1, 2, 3, 4].map((i) => `c.yaml:${i}: services.a.volumes[${i}].bind.selinux: is ignored`);
  const other = 'c.yaml:9: services.a.isolation: is ignored';
  expect(foldByKey([...lines, other])).toEqual([`${lines[0]}; likewise in 3 more places`, other]);
});

describe('the value of PWD in an adopted project', () => {
  const text = 'services: {web: {image: a, volumes: ["$PWD/app.conf:/app.conf"]}}';
  const readFile = (path: string) => (path === '/home/shop/compose.yaml' ? text : undefined);

  it.each([
    ["is the project's folder from another directory", { PWD: '/root' }, '/home/shop'],
    ["is the project's folder under sudo", {}, '/home/shop'],
    ["is this shell's if Compose ran here with -f", { PWD: '/home' }, '/home'],
  ])('%s', async (_, environment, pwd) => {
    const containers = [{ container: { Mounts: [{ Source: `${pwd}/app.conf` }] } } as ServiceContainer];
    const options = { cwd: '/', files: ['/home/shop/compose.yaml'], environment, readFile };
    expect((await withEarlierPwd(options, '/home/shop', containers)).environment.PWD).toBe(pwd);
  });
});

it.each([
  ['~/shop/data/', '/home/owner/shop/data', '/home/owner'],
  ['$HOME', '/home/owner', '/home/owner'],
  ['~/shop/data', '/srv/elsewhere', '/root'],
  ['/root/data', '/home/owner/data', '/root'],
])('an adopted project whose bind %s is mounted from %s has the home %s', async (source, Source, home) => {
  const text = `services: {web: {image: a, volumes: ["${source}:/data/"]}}`;
  const readFile = (path: string) => (path === '/shop/compose.yaml' ? text : undefined);
  const containers = [
    { service: 'web', container: { Mounts: [{ Source, Destination: '/data' }] } } as ServiceContainer,
  ];
  const options = { cwd: '/shop', environment: { HOME: '/root' }, readFile };
  expect((await withEarlierHome(options, containers)).environment.HOME).toBe(home);
});

it('says why a service uses the live folder instead of a shared volume', () => {
  const text = "services: {tv: {image: a, devices: [/dev/dri], volumes: ['/mnt/media/tv:/tv:ro']}}";
  const folderLinks = [{ source: '/mnt/media', folder: 'folder-media', hostPath: '/mnt/media', subPath: '' }];
  const specs = translateProject({ ...load(text), folderLinks }).tasks.map(({ spec }) => spec);
  expect(waitingServices(specs, ['/mnt/media'])).toEqual([
    {
      service: 'tv',
      reason: 'it uses /mnt/media/tv as a live folder, since it needs a device that not every machine has',
    },
  ]);
});
