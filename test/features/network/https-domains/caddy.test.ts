import { type ChildProcess, spawn, spawnSync } from 'node:child_process';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { existsSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import * as http from 'node:http';
import * as https from 'node:https';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { setTimeout as delay } from 'node:timers/promises';
import dnsPacket from 'dns-packet';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { caCertificate, serverCertificate } from '#features/cluster/api-access/certificates.ts';
import { ADMIN_ADDRESS, caddyfile, firstRoutes, type Site } from '#features/network/https-domains/core/caddyfile.ts';
import { caddyError, loadConfiguration } from '#features/network/https-domains/service/caddy-admin.ts';
import { fallbackPair } from '#features/network/https-domains/service/fallback-certificate.ts';
import { portConflict } from '#features/network/https-domains/service/taken-ports.ts';
import { clusterId } from '#model/ids.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The generated configuration in a real Caddy, on loopback ports. Each upstream name is one address of 127.0.0.0/8.

describe.skipIf(lacks('caddy'))('the proxy', () => {
  const cluster = { clusterId: clusterId('c1'), dataKeys: [new Uint8Array(32)] };
  const zone = new Map([1, 2, 3, 4].map((n) => [`app${n}.test`, `127.0.0.${n}`]));
  const asked: string[] = [];
  const dns = createSocket('udp4').on('message', (bytes, { address, port }) => {
    const { id, questions = [] } = dnsPacket.decode(bytes);
    const answers = questions.flatMap(({ name, type }) => {
      asked.push(name);
      const data = zone.get(name);
      return data && type === 'A' ? { name, type, data } : [];
    });
    dns.send(
      dnsPacket.encode({ id, type: 'response', flags: dnsPacket.AUTHORITATIVE_ANSWER, questions, answers }),
      port,
      address,
    );
  });
  const apps: http.Server[] = [];
  let dir: string;
  let caddy: ChildProcess;
  let ca: string;
  let ports: { http: number; https: number; app: number };
  let load: (sites: readonly Site[], trustedProxies?: string[]) => Promise<void>;
  let sites: Site[];

  async function listen(n: number): Promise<void> {
    const app = http.createServer(async (request, response) => {
      const { url, headers, socket } = request;
      response.setHeader('x-seen', JSON.stringify({ ...headers, port: socket.remotePort }));
      response.end(`app${n} ${url} ${await text(request)}`.trim());
    });
    apps.push(app);
    await once(app.listen(ports.app, `127.0.0.${n}`), 'listening');
  }

  async function ask(url: string, body?: string, headers = {}, options: https.RequestOptions = {}) {
    const { protocol, hostname, pathname, search } = new URL(url);
    const isSecure = protocol === 'https:';
    const request = (isSecure ? https : http).request({
      ...{ host: '127.0.0.1', port: isSecure ? ports.https : ports.http, servername: hostname, ca, agent: false },
      ...{
        method: body === undefined ? 'GET' : 'POST',
        path: pathname + search,
        headers: { host: hostname, ...headers },
      },
      ...options,
    });
    const [response] = (await once(request.end(body), 'response')) as [http.IncomingMessage];
    const seen = JSON.parse(String(response.headers['x-seen'] ?? '{}'));
    return { status: response.statusCode, body: await text(response), headers: response.headers, seen };
  }

  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), 'caddy-'));
    ports = { http: await freePort(), https: await freePort(), app: await freePort() };
    const socket = join(dir, 'admin.sock');
    await once(dns.bind(0, '127.0.0.1'), 'listening');
    for (const n of [1, 2, 3]) await listen(n);
    writeFileSync(join(dir, 'start.json'), JSON.stringify({ admin: { listen: `unix/${socket}` } }));
    const env = { PATH: process.env.PATH, XDG_CONFIG_HOME: dir, XDG_DATA_HOME: dir };
    caddy = spawn('caddy', ['run', '--config', join(dir, 'start.json')], { env, stdio: 'ignore' });
    ca = await caCertificate(cluster);
    const { cert, key } = await serverCertificate(cluster, ['a.example', '*.a.example', 'b.example']);
    const own = `unix/${socket}\nhttp_port ${ports.http}\nhttps_port ${ports.https}\ndefault_bind 127.0.0.1`;
    const resolver = { host: '127.0.0.1', port: dns.address().port };
    const pairs = [{ certificate: cert, key }, await fallbackPair(dir, cluster.clusterId)];
    load = (sites, trustedProxies) => {
      const input = { clusterId: 'c1', sites, resolver, thumbprint: 'THUMB', trustedProxies };
      return loadConfiguration(dir, caddyfile(input).replace(ADMIN_ADDRESS, own), firstRoutes(input), pairs);
    };
    const site = (name: string, n: number, fields = {}) => ({
      name,
      port: ports.app,
      upstream: `app${n}.test`,
      ...fields,
    });
    await until('Caddy listens', 30_000, () => existsSync(socket));
    sites = [
      site('a.example', 1, { directives: 'header X-Site a\nhandle_errors {\nrespond closed 503\n}' }),
      site('a.example', 2, { path: '/api' }),
      site('a.example', 3, { path: '/api/v2', directives: 'uri strip_prefix /api/v2' }),
      { name: 'a.example', port: 80, path: '/stopped' },
      site('*.a.example', 2),
      site('www.a.example', 3),
      site('b.example', 4, { path: '/late' }),
      site('moved.a.example', 1, { directives: 'redir https://elsewhere.example' }),
      site('locked.a.example', 1, { directives: 'basic_auth {\n}\nrewrite * /index.php' }),
      { name: 'closed.a.example', port: 80 },
      site('new.example', 1),
      site('rehearsed.a.example', 1, { isLocal: true }),
    ];
    await load(sites);
  });

  afterAll(async () => {
    caddy.kill('SIGKILL');
    await once(caddy, 'exit');
    for (const server of [dns, ...apps]) server.close();
    rmSync(dir, { recursive: true });
  });

  it('serves an isolated task only to its own machine', async () => {
    const other = { localAddress: '127.0.0.9' };
    expect((await ask('https://rehearsed.a.example/')).body).toBe('app1 /');
    await expect(
      ask('https://rehearsed.a.example/', undefined, { 'x-forwarded-for': '127.0.0.1' }, other),
    ).rejects.toThrow('hang up');
    expect((await ask('https://www.a.example/', undefined, {}, other)).status).toBe(200);
  });

  it.each([
    ['https://a.example/', 200, 'app1 /'],
    ['https://a.example/apiary', 200, 'app1 /apiary'],
    ['https://a.example/api', 200, 'app2 /api'],
    ['https://a.example/api/v1?q=1', 200, 'app2 /api/v1?q=1'],
    ['https://a.example/api/v2/users', 200, 'app3 /users'],
    ['https://a.example/stopped', 503, 'closed'],
    ['https://any.a.example/', 200, 'app2 /'],
    ['https://www.a.example/', 200, 'app3 /'],
    ['https://b.example/other', 404, ''],
    ['http://unknown.example/', 404, ''],
    ['http://unknown.example/.well-known/task-org', 200, 'c1'],
    ['http://a.example/.well-known/acme-challenge/t0K_e-n', 200, 't0K_e-n.THUMB'],
    ['http://a.example/.well-known/acme-challenge/%3Cb%3E', 308, ''],
  ])('answers %s with %d', async (url, status, body) => {
    expect(await ask(url)).toMatchObject({ status, body });
  });

  it('redirects to HTTPS, and applies the directives of a name to its paths', async () => {
    expect((await ask('http://x.a.example/a?b=c')).headers.location).toBe('https://x.a.example/a?b=c');
    expect((await ask('https://a.example/api')).headers['x-site']).toBe('a');
  });

  it("passes on the client's address, and not its claim", async () => {
    const { seen } = await ask('https://a.example/', undefined, { 'x-forwarded-for': '192.0.2.1' });
    expect(seen).toMatchObject({ host: 'a.example', 'x-forwarded-for': '127.0.0.1', 'x-forwarded-proto': 'https' });
  });

  const CHALLENGE = '/.well-known/acme-challenge/t0K_e-n';

  it.each([
    ['a.example', 200],
    ['moved.a.example', 302],
    ['locked.a.example', 401],
    ['closed.a.example', 503],
  ])('answers a challenge over HTTPS for %s, which otherwise answers %d', async (name, status) => {
    expect(await ask(`https://${name}${CHALLENGE}`)).toMatchObject({ status: 200, body: 't0K_e-n.THUMB' });
    expect(await ask(`https://${name}/.well-known/other`)).toMatchObject({ status });
  });

  it.each([
    ['a name without a certificate', 'new.example', 'new.example'],
    ['a name that it has not loaded yet', 'newer.example', 'newer.example'],
    ['a client that sends no server name', 'new.example', ''],
  ])('answers a challenge over HTTPS for %s, with a certificate that nobody trusts', async (_, name, servername) => {
    const url = `https://${name}${CHALLENGE}`;
    // A CA validates from several places at once.
    const answers = Array.from({ length: 10 }, () =>
      ask(url, undefined, {}, { servername, rejectUnauthorized: false }),
    );
    for (const { body } of await Promise.all(answers)) expect(body).toBe('t0K_e-n.THUMB');
    await expect(ask(url, undefined, {}, { servername: 'task-org.invalid' })).rejects.toMatchObject({
      code: expect.stringMatching(/UNABLE_TO|SIGNATURE/),
    });
  });

  it('passes on headers with an underscore, except those that pose as X-Forwarded-*', async () => {
    const kept = { api_key: 'k', __requestverificationtoken: 't', 'x.trace': '1' };
    const forged = { X_Forwarded_For: '192.0.2.1', 'x-forwarded_for': '192.0.2.1', 'x_forwarded-host': '192.0.2.1' };
    const { seen } = await ask('https://a.example/', undefined, { ...kept, ...forged });
    expect(seen).toMatchObject(kept);
    expect(JSON.stringify(seen)).not.toContain('192.0.2.1');
  });

  it('drops look-alikes of Remote-User', async () => {
    const forged = { Remote_User: 'admin', 'remote.user': 'admin', REMOTE_GROUPS: 'admin' };
    const { seen } = await ask('https://a.example/', undefined, { ...forged, api_key: 'k' });
    expect(seen).toMatchObject({ api_key: 'k' });
    expect(JSON.stringify(seen)).not.toContain('admin');
  });

  it('drops every look-alike for a name whose directives set a request header', async () => {
    const directives = 'request_header X-Auth-User guest';
    await load(sites.map((site) => (site.name === 'a.example' ? { ...site, directives } : site)));
    onTestFinished(() => load(sites));
    const forged = { 'X-Auth-User': 'admin', 'X-Auth_User': 'admin', 'x.auth.user': 'admin' };
    const { seen } = await ask('https://a.example/', undefined, forged);
    expect(seen).toMatchObject({ 'x-auth-user': 'guest' });
    expect(JSON.stringify(seen)).not.toContain('admin');
  });

  it("takes the client's address from trusted proxies only, and not what the client told them", async () => {
    await load(sites, ['127.0.0.8/30', '2001:db8::1']);
    onTestFinished(() => load(sites));
    for (const [localAddress, claim, client] of [
      ['127.0.0.9', '198.51.100.7', '198.51.100.7'],
      ['127.0.0.9', '192.0.2.1, 2001:db8::7, 127.0.0.10', '2001:db8::7'],
      ['127.0.0.9', 'nonsense', '127.0.0.9'],
      ['127.0.0.12', '192.0.2.1', '127.0.0.12'],
    ])
      for (const body of [undefined, 'x']) {
        const claims = { 'x-forwarded-for': claim, 'x-forwarded-host': 'forged.example', 'x-forwarded-proto': 'http' };
        expect((await ask('https://a.example/', body, claims, { localAddress })).seen).toMatchObject({
          'x-forwarded-for': client,
          'x-forwarded-host': 'a.example',
          'x-forwarded-proto': 'https',
        });
      }
  });

  it('is no conflict of ports while it reloads, and leaves UDP to other programs', async () => {
    const udp = createSocket('udp4');
    onTestFinished(() => void udp.close());
    await once(udp.bind(ports.https, '127.0.0.1'), 'listening');
    for (const trusted of [['192.0.2.1'], undefined]) {
      const [conflict] = await Promise.all([portConflict(1, [ports.http, ports.https]), load(sites, trusted)]);
      expect([conflict, await portConflict(1, [ports.http, ports.https])]).toEqual([undefined, undefined]);
    }
  });

  it('notices another Caddy that the kernel lets share its port', async () => {
    expect(await portConflict(0, [ports.http, await freePort()])).toContain(`listens on port ${ports.http},`);
    const env = { PATH: process.env.PATH, XDG_CONFIG_HOME: dir, XDG_DATA_HOME: dir };
    const other = spawn('caddy', ['respond', '--listen', `127.0.0.1:${ports.https}`], { env, stdio: 'ignore' });
    onTestFinished(async () => void (other.kill('SIGKILL') && (await once(other, 'exit'))));
    await expect
      .poll(() => portConflict(1, [ports.http, ports.https]), { timeout: 30_000 })
      .toContain(`listens on port ${ports.https},`);
  });

  it("reads the error of caddy validate as text, and as later versions' JSON", () => {
    const input = 'a.example {\nnonsense\n}';
    const args = ['validate', '--adapter', 'caddyfile', '--config', '-'];
    const { stderr } = spawnSync('caddy', args, { input, encoding: 'utf8' });
    const msg = caddyError(stderr.trim().split('\n').at(-1) ?? '');
    expect(msg).toMatch(/^adapting config using caddyfile: \S+:2: unrecognized directive: nonsense$/);
    expect(caddyError(`${JSON.stringify({ level: 'error', ts: 1.5, msg })}\n`)).toBe(msg);
  });

  it('reuses a connection for POST only while it is busy, and for GET after a pause too', async () => {
    const portOf = async (body?: string) => (await ask('https://a.example/', body)).seen.port;
    await expect.poll(async () => new Set([await portOf('x'), await portOf('x')]).size).toBe(1);
    const [get, post] = [await portOf(), await portOf('x')];
    await delay(300);
    expect(await portOf()).toBe(get);
    expect(await portOf('x')).not.toBe(post);
  });

  it('holds an upload while there is no replica and while that refuses, and then delivers all of it', async () => {
    const tries = (count: number) => {
      asked.length = 0;
      return until('Caddy tries again', 50_000, () => asked.length >= count);
    };
    zone.delete('app4.test');
    const body = 'x'.repeat(1_000_000);
    const answer = ask('https://b.example/late', body);
    await tries(4);
    zone.set('app4.test', '127.0.0.4');
    await tries(6);
    await listen(4);
    expect((await answer).body === `app4 /late ${body}`).toBe(true);
  });

  it('keeps its configuration when Caddy refuses another', async () => {
    await expect(load([{ name: 'a.example', port: 80, directives: 'nonsense' }])).rejects.toMatchObject({
      code: 'refused',
      message: expect.stringContaining('nonsense'),
    });
    expect((await ask('https://a.example/')).body).toBe('app1 /');
  });
});
