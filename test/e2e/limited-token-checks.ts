import { beforeAll, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { TaskOrgClient } from '#entry/index.ts';
import type { IssuedToken } from '#features/cluster/api-access/model.ts';
import { LIMITED_ROUTES } from '#features/cluster/api-access/scope-routes.ts';
import { stackFromText } from '#features/applications/compose/document.ts';
import { packFiles, readFiles } from '#services/archive/pack.ts';
import { cli, type TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// Part of network-api.test.ts. Its peers have no engine, so containers are stored but never start.

interface Setup {
  readonly cluster: TestCluster;
  readonly local: () => TaskOrgClient;
  readonly remote: (token?: string, node?: number) => TaskOrgClient;
  readonly status: (token: string, method: string, path: string, headers?: object) => Promise<number | undefined>;
}

const project = (name: string, services: object, rest: object = {}) => {
  const { tasks, values } = stackFromText({ name, compose: JSON.stringify({ services, ...rest }) });
  return { tasks: tasks.map(({ document }) => document), values };
};
const web = (fields: object = {}) => ({ web: { image: 'app', ...fields } });
const SHARED = { networks: { proxy: { external: true } } };
const OWNER = { name: 'shop-a.volumes', stack: 'shop', runtime: 'process', command: ['sleep', '2147483647'] };
const outcome = (answer: Promise<unknown>): Promise<string> =>
  answer.then(
    () => 'accepted',
    ({ code, message }: { code: string; message: string }) => `${code}: ${message}`,
  );
const refusal = (text: string) => expect.stringMatching(new RegExp(`^forbidden: .*${text}`));

export function limitedTokenTests({ cluster, local, remote, status }: Setup): void {
  let token = '';
  const call = (method: string, path: string, body?: object) =>
    outcome(remote(token, 2).json(method, `/v1${path}`, body));
  const deploy = (body: object) => call('PUT', '/stacks/shop', body);
  const task = (fields: object) => ({ tasks: [{ name: 'shop-x', stack: 'shop', image: 'app', ...fields }] });
  const asAdmin = (name: string, services: object, rest?: object) =>
    local().json('PUT', `/v1/stacks/${name}`, project(name, services, rest));
  const upload = (path: string) => {
    const archive = packFiles(
      readFiles(new URL('../../examples/publish', import.meta.url).pathname, 'content'),
      String,
    );
    return outcome(remote(token).stream('PUT', `/v1${path}`, { 'content-type': 'application/x-tar' }, archive));
  };
  const command = (...args: string[]) => cli(['--data-dir', cluster.dataDir(1), 'api-token', ...args]);

  beforeAll(async () => {
    await until('version 10', WAIT_MS, async () => (await local().cluster()).version.current >= 10);
    token = (await command('create', 'ci', '--role', 'operator', '--stack', 'shop', '--stack', 'wiki')).stdout.trim();
    await local().secrets.create('payroll', 'x');
    const blog = {
      ...web({ image: 'shop-shared', environment: { KEY: 'k' }, networks: ['default', 'proxy'] }),
      db: { image: 'db', container_name: 'shop-alias' },
    };
    await local().json('POST', '/v1/networks', { name: 'proxy' });
    await asAdmin('blog', blog, SHARED);
    await asAdmin('shop-db', { x: { image: 'db' } });
  });

  it('is listed with its stacks, passes them on to sessions, and cannot be an admin', async () => {
    expect((await command('ls')).stdout).toMatch(/ci +token +operator +shop,wiki/);
    const session = await remote().json<IssuedToken>('POST', '/v1/session', { token });
    expect(await remote(session.token, 3).whoami()).toMatchObject({ stacks: ['shop', 'wiki'] });
    expect(await status(session.token, 'GET', '/v1/secrets')).toBe(403);
    expect((await command('create', 'x', '--role', 'admin', '--stack', 'shop')).stderr).toContain(
      'viewer or an operator',
    );
  });

  it('is refused by every route that is not listed for it, and by listed ones for another stack', async () => {
    const { paths } = await remote().get<{ paths: Record<string, object> }>('/v1/openapi.json');
    const routes = Object.entries({ ...paths, '/metrics': { get: {} } }).flatMap(([path, methods]) =>
      Object.keys(methods).map((method) => `${method.toUpperCase()} ${path.replaceAll(/\{(\w+)\}/g, ':$1')}`),
    );
    expect(routes).toEqual(expect.arrayContaining(Object.keys(LIMITED_ROUTES)));
    const bodies: Record<string, object> = {
      'PUT /v1/stacks/:name': project('blog', web()),
      'PUT /v1/stacks/:name/files': { files: [{ path: 'compose.yaml', role: 'compose', text: '' }] },
      'PUT /v1/stacks/:name/updates/tasks': project('blog', web()),
      'PUT /v1/stacks/:name/updates/files': { files: [{ path: 'compose.yaml', role: 'compose', text: '' }] },
      'PUT /v1/stacks/:name/checks/schedule': { cron: '0 4 * * *' },
      'POST /v1/stacks/:name/down': { volumes: [], tasks: [] },
      'POST /v1/stacks/:name/runs': { id: 'run-000000000000', task: {} },
      'POST /v1/stacks/:name/runs/:id/signal': { signal: 'SIGHUP' },
      'POST /v1/copies/:name/links': { service: 'web', port: 80 },
      'POST /v1/tasks/:task/scale': { replicas: 0 },
      'PUT /v1/mounts/projects/:project/homes': { binds: [] },
      'POST /v1/mounts/projects/:project': { seeds: [], volumes: [] },
      'POST /v1/mounts/projects/:project/binds/:volume/preview': {
        seed: `files-${'0'.repeat(12)}-${'0'.repeat(8)}-${'0'.repeat(32)}`,
        writable: true,
        choice: 'merge',
        files: [],
      },
      'POST /v1/mounts/projects/:project/binds/:volume/choice': { choice: 'merge', id: '0'.repeat(12) },
    };
    for (const route of routes.filter((one) => one !== 'POST /v1/session')) {
      const [method = '', pattern = ''] = route.split(' ');
      const path = pattern.replace(':task', 'blog-web').replaceAll(/:\w+/g, 'blog');
      if (!(route in LIMITED_ROUTES))
        for (const headers of [{}, { connection: 'upgrade', upgrade: 'websocket' }])
          expect.soft(await status(token, method, path, headers), route).toBe(403);
      else if (/:(name|task|project)/.test(route)) {
        const body = bodies[route] ?? (method === 'POST' ? {} : undefined);
        const query = path.endsWith('/binds') ? '?verb=start' : '';
        expect.soft(await call(method, path.slice(3) + query, body), route).toEqual(refusal("outside this token's"));
      }
    }
    expect(await call('GET', '/tasks/shop-alias/logs')).toEqual(refusal('outside'));
    expect(await call('GET', '/images/replicas')).toEqual(refusal('outside'));
  });

  it('deploys and rolls back its stack, with secrets and shared volumes, and lists nothing else', async () => {
    const services = (image: string) => ({
      ...web({ image, secrets: ['key'], configs: ['text'], volumes: ['data:/data'], cap_add: ['CHOWN'] }),
      worker: { image: 'app', volumes: ['data:/data', '/etc/localtime:/etc/localtime:ro'], depends_on: ['web'] },
    });
    const rest = {
      volumes: { data: {} },
      configs: { text: { content: 't' } },
      secrets: { key: { file: 'compose.yaml' } },
    };
    for (const image of ['a', 'b']) expect(await deploy(project('shop', services(image), rest))).toBe('accepted');
    expect(await call('POST', '/tasks/shop-web/rollback', { to: 1 })).toBe('accepted');
    const names = async (path: string) =>
      (await remote(token, 2).get<{ items: { name: string }[] }>(path)).items.map(({ name }) => name).sort();
    expect(await names('/v1/stacks')).toEqual(['shop']);
    expect(await names('/v1/tasks')).toEqual(['shop-web', 'shop-web.volumes', 'shop-worker']);
    expect(await names('/v1/images/updates')).toEqual(['shop-web', 'shop-worker']);
    expect(await call('POST', '/images/updates', { stacks: ['blog'] })).toEqual(refusal('outside'));
    expect(await call('POST', '/tasks/shop-web.volumes/exec', {})).toEqual(refusal('runtime'));
    expect(await call('DELETE', '/stacks/shop?volumes=true')).toBe('accepted');
  });

  it('edits the files of its stack within its limits, and a viewer sees only their revisions', async () => {
    const paste = (service: object, rest = {}) => {
      const text = JSON.stringify({ services: { web: { image: 'a', ...service } }, ...rest });
      return call('PUT', '/stacks/shop/files', { files: [{ path: 'compose.yaml', role: 'compose', text }] });
    };
    expect(await paste({ privileged: true })).toEqual(refusal('privileged'));
    expect(await paste({ container_name: 'shop-alias' })).toEqual(refusal('a service outside the stack'));
    expect(await paste({ configs: ['c'] }, { configs: { c: { name: 'blog_c', content: 'x' } } })).toEqual(
      refusal('not reserved'),
    );
    expect(await paste({ environment: { KEY: 'hunter2' }, volumes: ['./data:/data'] })).toBe('accepted');
    expect(await call('GET', '/stacks/shop/files')).toBe('accepted');
    const viewer = (await command('create', 'reader', '--role', 'viewer')).stdout.trim();
    for (const path of ['files', 'project']) expect(await status(viewer, 'GET', `/v1/stacks/shop/${path}`)).toBe(403);
    const shown = await remote(viewer).get('/v1/stacks/shop/revisions');
    expect(shown).toMatchObject({ items: [{ by: 'ci', origin: 'api', hasFiles: true }] });
    expect(JSON.stringify([shown, await remote(viewer).get('/v1/events')])).not.toContain('hunter2');
    expect(await call('DELETE', '/stacks/shop?volumes=true')).toBe('accepted');
  });

  it('cannot give a task host access, or anything of others', async () => {
    const seed = `files-${'0'.repeat(12)}-${'0'.repeat(8)}-${'0'.repeat(32)}`;
    const refused: [string, object][] = [
      ...Object.entries({
        privileged: true,
        pid: 'host',
        ipc: 'host',
        uts: 'host',
        usernsMode: 'host',
        cgroup: 'host',
        binds: ['/srv:/srv:ro'],
        capAdd: ['net_admin'],
        securityOpt: ['seccomp=unconfined'],
        devices: ['fpga'],
        socketView: true,
        logging: { driver: 'journald' },
        priority: 1,
        oomScoreAdj: -1,
        job: 'nightly',
        labels: { 'task-org.chain': 'c' },
        secrets: ['payroll'],
        group: 'blog-db',
        dependsOn: ['blog-db'],
        stack: 'blog',
      }).map(([field, value]): [string, object] => [`${field} of`, task({ [field]: value })]),
      ['address of', task({ address: '192.0.2.9', ports: ['80'] })],
      ['namespaces of', task({ group: 'shop-y', namespaces: { pid: 'blog-db' } })],
      ['networks of.*machine', task({ networks: ['host'] })],
      ['network of another stack', task({ networks: ['blog_default'] })],
      ["Docker's own containers", task({ networks: [{ name: 'proxy', dockerOn: 'node1' }] })],
      ['address 192.0.2.9 could capture', task({ networks: [{ name: 'default', address: '192.0.2.9' }] })],
      ['name db could capture', task({ networks: [{ name: 'proxy', aliases: ['DB'] }] })],
      ['name example.org could', task({ networks: [{ name: 'default', aliases: ['example.org'] }] })],
      ['not a volume of the stack', task({ volumes: ['blog_data:/data'] })],
      ['not the project', task({ volumes: [{ name: 'shop-a', path: '/a', seed, subPath: 'content' }] })],
      ['part of another', task({ volumes: [{ name: 'shop_a', path: '/a', subPath: 'b' }] })],
      ['does not start with shop-', task({ name: 'x' })],
      ['task outside the stack', task({ name: 'shop-DB-x' })],
      ['reserved for another stack', project('shop', { 'db-y': { image: 'app' } })],
      ['secrets of', project('shop', web({ secrets: ['s'] }), { secrets: { s: { external: true, name: 'payroll' } } })],
      [
        'configs: the name',
        project('shop', web({ configs: ['c'] }), { configs: { c: { content: 'c', name: 'blog_c' } } }),
      ],
      ...[{ command: ['true'] }, { env: { A: 'b' } }, { backup: { before: ['true'] } }].map(
        (more): [string, object] => ['runtime of', { tasks: [{ ...OWNER, ...more }] }],
      ),
    ];
    for (const [text, body] of refused) expect.soft(await deploy(body), text).toEqual(refusal(text));
    const run = (id: string, fields: object) =>
      call('POST', '/stacks/shop/runs', { id, task: task({ service: 'x', ...fields }).tasks[0] });
    expect(await run('run-000000000000', { privileged: true })).toEqual(refusal('privileged of'));
    expect(await run('blog-db', {})).toEqual(refusal('id'));
    const { spec } = await local().get<{ spec: { env: object } }>('/v1/tasks/blog-web');
    expect(await deploy(task({ env: spec.env }))).toContain('encrypted for another cluster or name');
    expect(await upload(`/mounts/seeds/${seed}`)).toEqual(refusal('seed'));
    expect(await upload(`/mounts/seeds/${seed}/changes`)).toEqual(refusal('seed'));
    expect(await call('GET', '/stacks/shop')).toContain('not_found');
  });

  it('does not get data that others have left under names like its own', async () => {
    const archive = packFiles(
      readFiles(new URL('../../examples/publish', import.meta.url).pathname, 'content'),
      String,
    );
    await local().stream(
      'PUT',
      '/v1/mounts/volumes/shop-old/shop_data',
      { 'content-type': 'application/x-tar' },
      archive,
    );
    expect(await deploy(project('shop', { old: { image: 'app' } }))).toEqual(refusal('name of shop-old.*has data'));
    const volumes = [{ task: 'shop-web', volume: 'shop_data', backedUp: true }];
    expect(await call('POST', '/mounts/projects/shop', { seeds: [], volumes })).toBe('accepted');
    const moving = project('shop', web({ volumes: ['data:/data'] }), { volumes: { data: {} } });
    expect(await deploy(moving)).toEqual(refusal('volumes: shop-old has data'));
  });

  it("gives no directives, takes no name of others' domains, and lists only its own", async () => {
    const served = (...domains: unknown[]) => web({ 'x-task-org': { domains } });
    await asAdmin('news', served('news.test', '*.news.test'));
    for (const domain of [{ name: 'shop.test', directives: 'encode gzip' }, 'news.test/api', 'a.news.test'])
      expect(await deploy(project('shop', served(domain)))).toEqual(refusal('domains of shop-web'));
    expect(await deploy(project('shop', served('shop.test')))).toBe('accepted');
    expect(await remote(token, 2).get('/v1/domains')).toMatchObject({ items: [{ name: 'shop.test' }] });
    for (const stack of ['shop', 'news']) await local().stacks.remove(stack);
  });

  it('moves only image tags of its own', async () => {
    for (const image of ['postgres:17', 'shop-db-x', 'shop-x/y'])
      expect(await upload(`/images/archive?image=${image}`)).toEqual(refusal('not reserved'));
    expect(await upload('/images/archive?image=shop-shared:latest')).toEqual(refusal('also used'));
    expect(await call('POST', '/images/pull', { image: 'docker.io/library/db' })).toEqual(refusal('also used'));
    expect(await call('PUT', '/stacks/wiki', project('wiki', { db: { image: 'db' }, web: { image: 'wiki' } }))).toBe(
      'accepted',
    );
    expect(await call('POST', '/stacks/wiki/updates', {})).toEqual(refusal('also used'));
    expect(await call('POST', '/stacks/wiki/updates', { services: ['web'] })).toMatch(/^refused: .*has not run yet/);
    expect(await call('DELETE', '/stacks/wiki?volumes=true')).toBe('accepted');
  });

  it('keeps a deployed priority, but cannot use or restore what gives access', async () => {
    const urgent = web({ 'x-task-org': { priority: 5 } });
    await asAdmin('wiki', web({ secrets: ['payroll'] }), { secrets: { payroll: { external: true } } });
    expect(await call('POST', '/tasks/wiki-web/exec', {})).toEqual(refusal('read-only.*secrets of wiki-web'));
    expect(await call('PUT', '/stacks/wiki', project('wiki', web()))).toEqual(refusal('read-only'));
    await asAdmin('wiki', urgent);
    await until(
      'the update ends',
      WAIT_MS,
      async () => (await call('PUT', '/stacks/wiki', project('wiki', urgent))) === 'accepted',
    );
    expect(await call('POST', '/tasks/wiki-web/rollback', { to: 1 })).toEqual(refusal('secrets of'));
    for (const stack of ['wiki', 'blog', 'shop-db']) await local().stacks.remove(stack);
  });
}
