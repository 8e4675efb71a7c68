import { hash } from 'node:crypto';
import { cpSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { DEFAULT_IMAGE } from '#features/network/https-domains/model.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { CADDY_IMAGE } from '#test/fixtures/caddy-image.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { type ImageRecipes, install, loadImages } from '#test/fixtures/example-images.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { DOMAIN_NEEDS, Pebble } from '#test/fixtures/pebble.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Domains as a client outside the cluster sees them, with an application that describes each request. The tests build on each other.

const CLIENT = 4;
const WAIT = { timeout: 90_000, interval: 250 };
const [SHOP, BLOG, LATE] = ['shop.example.org', 'blog.example.org', 'late.example.org'];
/** A POST that is sent sooner after a power cut may meet a connection to the dead machine, like one that was under way. */
const REUSE_MS = 100;
const IMAGE = 'echo:1';
const fixture = (name: string): string => join(import.meta.dirname, '../fixtures', name);

const ECHO_IMAGE: ImageRecipes = {
  [IMAGE]: (root) => {
    install(root, [process.execPath]);
    cpSync(fixture('echo-server.mjs'), join(root, 'server.mjs'));
    return ['CMD ["node", "/server.mjs"]'];
  },
};

/** Prints each echo of its counter, and `closed` at the end. */
const WEBSOCKET_CLIENT = `const socket = new WebSocket('wss://${SHOP}/socket');
let count = 0;
socket.onopen = () => setInterval(() => socket.send(count++), 100);
socket.onmessage = ({ data }) => console.log(data);
socket.onclose = () => console.log('closed');`;

interface Echo {
  readonly app: string;
  readonly method: string;
  readonly url: string;
  readonly headers: Readonly<Record<string, string>>;
  readonly sha256: string;
}

const echoTask = (name: string, domains: readonly unknown[], more: object = {}) => ({
  name,
  image: IMAGE,
  env: { APP: name },
  domains,
  ...more,
});

describe.skipIf(lacks('soak', 'lab', 'program:nft', ...DOMAIN_NEEDS))('domains', { timeout: 300_000 }, () => {
  const prefix = 'todom';
  const lab = createHostLab({ hosts: 4, dir: join(tmpdir(), prefix), prefix, subnet: '10.224.0.0/24', docker: true });
  const cluster = new OurCluster(lab, HOSTS);
  const dir = lab.paths(CLIENT).log;
  const addresses = HOSTS.map((host) => lab.address(host));
  let ca: Pebble;

  const alive = (): number[] => HOSTS.filter((host) => lab.isUp(host));
  function cli(args: readonly string[], input = '') {
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const command = [...program, '--data-dir', `${lab.homeInside}/task-org`, ...args];
    return lab.exec(alive()[0] ?? 1, command, { cwd: dir, input, timeoutMs: 200_000 });
  }
  async function ok(args: readonly string[], input = ''): Promise<string> {
    const { code, stdout, stderr } = await cli(args, input);
    expect(code, `${args.join(' ')}\n${stdout}${stderr}`).toBe(0);
    return stdout;
  }
  const taskOrg = (line: string): Promise<string> => ok(line.split(' '));
  const APPLY = ['apply', '-f', '-', '--wait', '--wait-timeout', '180'];
  const apply = (document: object): Promise<string> => ok(APPLY, JSON.stringify(document));
  const list = async <Item>(line: string): Promise<Item[]> =>
    (await taskOrg(`${line} --format json`))
      .split('\n')
      .filter(Boolean)
      .map((item) => JSON.parse(item));

  /** Writes a Compose project with one service, `web`, and returns the arguments that deploy it. */
  function project(name: string, domains: readonly unknown[]): string[] {
    const web = { image: IMAGE, environment: { APP: name }, 'x-task-org': { domains } };
    mkdirSync(join(dir, name), { recursive: true });
    writeFileSync(join(dir, name, 'compose.yaml'), JSON.stringify({ services: { web } }));
    return ['compose', '-f', `${name}/compose.yaml`, 'up', '--wait'];
  }

  /** Both output streams of a request to one machine. A private name is trusted through the cluster's CA alone. */
  async function curl(host: number, url: string, ...options: string[]): Promise<string> {
    const root = new URL(url).hostname.endsWith('.internal') ? join(dir, 'cluster.pem') : ca.rootFile;
    const command = [
      'curl',
      '-sS',
      '--noproxy',
      '*',
      '-m',
      '50',
      '--cacert',
      root,
      '--connect-to',
      `::${lab.address(host)}:`,
    ];
    const { stdout, stderr } = await lab.exec(CLIENT, [...command, ...options, url]);
    return stdout + stderr;
  }
  async function echo(host: number, url: string, ...options: string[]): Promise<Echo> {
    const answer = await curl(host, url, '-f', ...options);
    expect(answer).toMatch(/^\{"app"/);
    return JSON.parse(answer);
  }
  async function untilServed(url: string, app: string): Promise<void> {
    for (const host of alive()) await expect.poll(() => echo(host, url, '-m', '5'), WAIT).toMatchObject({ app });
  }
  async function inBackground(name: string, ...args: string[]): Promise<() => string[]> {
    const env = { NODE_EXTRA_CA_CERTS: ca.rootFile };
    const child = await lab.spawn(CLIENT, name, [process.execPath, ...args], { env });
    onTestFinished(() => child.kill('SIGKILL'));
    return () => readFileSync(child.logFile, 'utf8').split('\n').slice(0, -1);
  }

  /** The proxies' containers and the listeners on ports 80 and 443, by the machines themselves. */
  async function proxies(): Promise<string> {
    const script = "docker ps -q -f name=task-org-proxy; ss -Hltn '( sport = 80 or sport = 443 )'";
    return (await Promise.all(alive().map((host) => lab.run(host, ['sh', '-c', script])))).join('');
  }
  async function snapshot() {
    const { at: _, ...records } = await cluster.fleet.client(1).request<{ at: number }>('GET', '/v1/export');
    const containers = await Promise.all(HOSTS.map((host) => lab.run(host, ['docker', 'ps', '-q'])));
    return { records, containers, issued: ca.issued() };
  }
  async function expectRefused(message: RegExp, args: readonly string[], document?: object): Promise<void> {
    const before = await snapshot();
    const { code, stderr } = await cli(args, document && JSON.stringify(document));
    report(stderr.trim());
    expect(stderr).toMatch(message);
    expect(code).toBeGreaterThan(0);
    expect(await snapshot()).toEqual(before);
  }
  const WRONG = [{ name: LATE, port: 3000, directives: 'no_such_directive on' }];

  beforeAll(async () => {
    await lab.up();
    await loadImages(lab, HOSTS, { ...CADDY_IMAGE, ...ECHO_IMAGE });
    [ca] = await Promise.all([Pebble.start(lab, CLIENT, HOSTS), cluster.form()]);
    // The CA validates at the first address, which is another machine for each name.
    for (const [i, name] of [SHOP, BLOG, LATE].entries())
      await ca.setAddresses(name, [...addresses.slice(i), ...addresses.slice(0, i)]);
    await ok(['domain', 'configure', ...ca.configureFlags]);
    writeFileSync(join(dir, 'cluster.pem'), await taskOrg('ca'));
  }, 240_000);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    for (const line of ['ps -a --no-trunc', 'domain ls', 'logs -n 10 task-org-proxy']) {
      const { stdout, stderr } = await cli(line.split(' '));
      report(stdout + stderr);
    }
  });
  afterAll(async () => {
    cluster.close();
    await lab.down();
  });

  it('runs no proxy before the first domain, nor after refusing it for a wrong directive', async () => {
    await expectRefused(/no_such_directive/, APPLY, echoTask('wrong', WRONG));
    expect(await list('domain ls')).toEqual([]);
    expect(await taskOrg('ps -a')).not.toContain('task-org-proxy');
    expect(await proxies()).toBe('');
  });

  it('serves a task on every machine over HTTP/2, and redirects HTTP', async () => {
    const startedAt = Date.now();
    await taskOrg(`run --wait --name shop -e APP=shop --domain ${SHOP}:3000 ${IMAGE}`);
    await untilServed(`https://${SHOP}/`, 'shop');
    report(`the first domain was served by every machine after ${Date.now() - startedAt} ms`);
    for (const host of HOSTS) {
      const only = (url: string, format: string) => curl(host, url, '-o', '/dev/null', '-w', format);
      expect(await only(`https://${SHOP}/`, '%{http_code} %{http_version}')).toBe('200 2');
      expect(await only(`http://${SHOP}/cart?item=1`, '%{http_code} %{redirect_url}')).toBe(
        `308 https://${SHOP}/cart?item=1`,
      );
    }
    expect(ca.issued()).toHaveLength(1);
    await expect
      .poll(() => list('domain ls'), WAIT)
      .toMatchObject([{ domain: SHOP, task: 'shop', port: 3000, state: 'serving', machines: HOSTS.map(nodeName) }]);
  });

  it('leaves its ports to another Caddy, whichever starts first, and returns when that is gone', async () => {
    const respond = ['caddy', 'respond', '--listen', ':80', '--body', 'old'];
    await lab.run(1, ['docker', 'run', '-d', '--name=old', '--network=host', DEFAULT_IMAGE, ...respond]);
    const problem = 'another program listens on port 80';
    await expect
      .poll(() => list('domain ls'), WAIT)
      .toMatchObject([{ machines: [nodeName(2), nodeName(3)], problems: [expect.stringContaining(problem)] }]);
    await expect.poll(async () => (await cli(['status'])).stdout, WAIT).toContain(problem);
    // The proxy tries to start again meanwhile.
    for (let i = 0; i < 40; i++) expect(await curl(1, `http://${SHOP}/`)).toBe('old');
    await lab.run(1, ['docker', 'rm', '-f', 'old']);
    await untilServed(`https://${SHOP}/`, 'shop');
    await expect.poll(() => list('domain ls'), WAIT).toMatchObject([{ state: 'serving', problems: [] }]);
  });

  it("passes on the client's address, and not the one that it claims", async () => {
    const headers = { host: SHOP, 'x-forwarded-for': lab.address(CLIENT), 'x-forwarded-proto': 'https' };
    for (const host of HOSTS)
      for (const options of [[], ['-H', 'X-Forwarded-For: 192.0.2.7', '-H', 'X-Forwarded-Proto: http']])
        expect(await echo(host, `https://${SHOP}/`, ...options)).toMatchObject({ headers });
  });

  it('takes an upload of 200 MB', async () => {
    const file = join(dir, 'large');
    const sum = await lab.run(CLIENT, ['sh', '-c', 'head -c 200000000 /dev/urandom | tee "$0" | sha256sum', file]);
    for (const [host, version] of [
      [1, '--http2'],
      [2, '--http1.1'],
    ] as const)
      expect((await echo(host, `https://${SHOP}/large`, version, '-T', file)).sha256).toBe(sum.split(' ')[0]);
  });

  it('keeps a WebSocket open while two stacks add their domains', async () => {
    const lines = await inBackground('websocket', '-e', WEBSOCKET_CLIENT);
    await expect.poll(lines, WAIT).toContain('shop 0');
    await ok(project('blog', [`${BLOG}:3000`]));
    await ok(project('api', [`${SHOP}:3000/api`]));
    await untilServed(`https://${BLOG}/`, 'blog');
    await untilServed(`https://${SHOP}/api`, 'api');
    await expect.poll(lines, WAIT).toContain(`shop ${lines().length + 20}`);
    expect(lines().filter((line, i) => line !== `shop ${i}`)).toEqual([]);
    expect(ca.issued()).toHaveLength(2);
  });

  it('routes by whole path segments, and leaves the path as it is', async () => {
    const apps = { '/api': 'api', '/api/': 'api', '/api/orders?page=2': 'api', '/apiary': 'shop', '/v1/api': 'shop' };
    for (const [url, app] of Object.entries(apps))
      expect(await echo(2, `https://${SHOP}${url}`)).toMatchObject({ app, url });
  });

  it("serves a private wildcard with the cluster's CA, and prefers an exact name", async () => {
    await apply(echoTask('any', ['*.apps.internal:3000']));
    await apply(echoTask('exact', ['exact.apps.internal:3000']));
    await untilServed('https://exact.apps.internal/', 'exact');
    for (const name of ['one', 'two']) await untilServed(`https://${name}.apps.internal/`, 'any');
    expect(ca.issued()).toHaveLength(2);
    await taskOrg('rm -f any exact');
  });

  it('applies directives to their own domain', async () => {
    const directives = 'header X-Served-By blog\nrespond /private/* 403';
    await ok(project('blog', [{ name: BLOG, port: 3000, directives }]));
    for (const host of HOSTS)
      await expect.poll(() => curl(host, `https://${BLOG}/`, '-i'), WAIT).toMatch(/x-served-by: blog.*"app":"blog"/s);
    expect(await curl(1, `https://${BLOG}/private/a`, '-w', '%{http_code}')).toBe('403');
    expect(await curl(1, `https://${SHOP}/private/a`, '-i')).toMatch(/^HTTP\/2 200(?!.*x-served-by)/s);
  });

  it('refuses a wrong directive and a domain that is taken, and changes nothing', async () => {
    await expect.poll(async () => (await snapshot()).containers.join('').trim().split('\n'), WAIT).toHaveLength(6);
    await expectRefused(/no_such_directive/, APPLY, echoTask('wrong', WRONG));
    await expectRefused(/no_such_directive/, project('blog', WRONG));
    await expectRefused(/shop\.example\.org.*shop/, ['run', '--name', 'second', '--domain', SHOP.toUpperCase(), IMAGE]);
    await expectRefused(/shop\.example\.org\/api.*api/, project('blog', [`${SHOP}:3000/api`]));
    await untilServed(`https://${SHOP}/`, 'shop');
    await untilServed(`https://${BLOG}/`, 'blog');
    for (const name of ['blog', 'api']) await taskOrg(`compose -p ${name} down`);
  });

  it('does not call a domain with a wrong port served, and refuses an image without Caddy', async () => {
    await apply(echoTask('port', ['port.internal:3001']));
    const view = async () => (await list<{ task: string }>('domain ls')).find(({ task }) => task === 'port');
    await expect.poll(view, WAIT).toMatchObject({
      state: 'failing',
      problems: [expect.stringContaining('takes no connection on port 3001')],
    });
    await apply(echoTask('port', ['port.internal:3000']));
    await expect.poll(view, WAIT).toMatchObject({ state: 'serving', problems: [] });
    for (const image of [IMAGE, 'absent:1'])
      await expectRefused(/could not be checked with the image/, ['domain', 'configure', '--image', image]);
    await taskOrg('rm -f port');
  });

  it.each([1, 3])('fails no request in rolling updates of %i replicas', async (replicas) => {
    const version = (APP: string) => echoTask('late', [`${LATE}:3000`], { replicas, env: { APP } });
    const versions = ['a', 'b', 'c'].map((letter) => `${replicas}${letter}`);
    await apply(version(`${replicas}a`));
    await untilServed(`https://${LATE}/`, `${replicas}a`);
    const lines = await inBackground(`load-${replicas}`, fixture('https-load.mjs'), LATE, ...addresses);
    for (const [i, app] of versions.entries()) {
      if (i > 0) await apply(version(app));
      await expect.poll(() => lines().slice(-100), WAIT).toEqual(Array(100).fill(app));
    }
    const answers = lines();
    const failed = answers.filter((line) => !versions.includes(line));
    report(`two updates of ${replicas} replicas: ${failed.length} of ${answers.length} requests failed`);
    expect(failed).toEqual([]);
    if (replicas > 1) return;

    // The new domain and its certificate reload the proxies, which must not fail the requests that wait for the replica.
    await apply({ ...version('d'), domains: [`${LATE}:3000`, 'more.internal:3000'] });
    await untilServed('https://more.internal/', 'd');
    expect(lines().filter((line) => line.includes('status 503'))).toEqual([]);
    await apply(version('d'));
  });

  it('holds GET and POST after a power cut until the successor answers', async () => {
    await taskOrg('rm -f late');
    const { node } = (await list<{ name: string; node: string }>('ps')).find(({ name }) => name === 'shop') ?? {};
    const victim = HOSTS.find((host) => nodeName(host) === node) ?? expect.unreachable(`shop is on ${node}`);
    // Leaves each proxy with open connections to the machine.
    await untilServed(`https://${SHOP}/`, 'shop');
    await Promise.all(HOSTS.map((host) => echo(host, `https://${SHOP}/`, '-d', 'order')));
    cluster.fleet.setReachable([victim], false);
    const [cutAt] = await Promise.all([lab.kill(victim), delay(REUSE_MS)]);
    const answers = await Promise.all(
      alive().flatMap((host) => [[], ['-d', 'order']].map((body) => curl(host, `https://${SHOP}/`, '-f', ...body))),
    );
    report(`requests sent after a power cut were answered ${Date.now() - cutAt} ms after it`);
    const expected = ['', 'order', '', 'order'].map((body) => expect.stringContaining(hash('sha256', body)));
    expect.soft(answers).toEqual(expected);
    await cluster.restore(victim);
    await untilServed(`https://${SHOP}/`, 'shop');
    expect(ca.issued()).toHaveLength(3);
  });

  it('runs no proxy after the last domain', async () => {
    expect(await proxies()).toContain(':443');
    await taskOrg('rm -f shop');
    await expect.poll(proxies, WAIT).toBe('');
    expect(await list('domain ls')).toEqual([]);
    await expect.poll(() => taskOrg('ps -a'), WAIT).not.toContain('task-org-proxy');
  });
});
