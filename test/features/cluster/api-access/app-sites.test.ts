import { once } from 'node:events';
import { createServer, type IncomingMessage, request as plainRequest } from 'node:http';
import { type RequestOptions, request as tlsRequest } from 'node:https';
import type { AddressInfo, Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { describe, expect, it, onTestFinished } from 'vitest';
import { AppSites } from '#features/cluster/api-access/app-sites.ts';
import { serverCertificate } from '#features/cluster/api-access/certificates.ts';
import { clusterId } from '#model/ids.ts';

const pair = await serverCertificate({ clusterId: clusterId('test'), dataKeys: [new Uint8Array(32)] }, ['127.0.0.1']);

async function start(isTls: boolean, isProxied = false) {
  const seen: IncomingMessage[] = [];
  const server = createServer((request, response) => {
    seen.push(request);
    response.setHeader('set-cookie', ['own=1', 'task-org-app-1=x']);
    response.setHeader('location', `http://${request.headers.host}/next`);
    response.setHeader('strict-transport-security', 'max-age=1');
    request.pipe(response);
  }).on('upgrade', (request, socket) => {
    seen.push(request);
    socket.on('error', () => {}).write('HTTP/1.1 101 Go\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n');
    socket.pipe(socket);
  });
  const world = { isSignedIn: true, now: 0 };
  const sites = new AppSites(
    () => world.isSignedIn,
    () => world.now,
  );
  const page = createServer((...args) => sites.onRequest(...args));
  page.on('upgrade', (request, socket, head) => sites.onUpgrade(request, socket as Socket, head));
  const [port = 0, pagePort] = await Promise.all(
    [server, page].map(async (one) => {
      onTestFinished(() => one.close().closeAllConnections());
      await once(one.listen(0, '127.0.0.1'), 'listening');
      return (one.address() as AddressInfo).port;
    }),
  );
  onTestFinished(() => sites.stop());
  const app = { id: 'app', target: () => ({ host: '127.0.0.1', port }), isTls: false, isProxied };
  const access = { host: `127.0.0.1:${pagePort}`, ...(isTls && { tls: { ...pair, address: '127.0.0.1' } }) };
  const link = async (session = 'one') => new URL(await sites.link(session, app, access, [0]));

  const send = (url: URL, headers = {}, more: RequestOptions = {}) =>
    (isTls ? tlsRequest : plainRequest)({
      host: '127.0.0.1',
      port: url.port,
      path: url.pathname + url.search,
      headers: { host: url.host, ...headers },
      agent: false,
      rejectUnauthorized: false,
      ...more,
    });
  const ask = async (url: URL, headers = {}, more: RequestOptions = {}, body = ''): Promise<IncomingMessage> =>
    (await once(send(url, headers, more).end(body), 'response'))[0];
  async function enter(session?: string) {
    const url = await link(session);
    const cookie = (await ask(url)).headers['set-cookie']?.[0]?.split(';')[0] ?? expect.unreachable('no cookie');
    return { url, root: new URL('/', url), cookie };
  }
  return { seen, world, link, send, ask, enter, pageHost: access.host };
}

describe.each([false, true])('a site, with TLS: %s', (isTls) => {
  it('admits only the browser that has used its link first', async () => {
    const { seen, ask, enter, pageHost } = await start(isTls);
    const { url, root, cookie } = await enter();
    const other = await enter('two');
    expect(new Set([pageHost, root.host, other.root.host]).size).toBe(3);
    const refused = [
      await ask(url),
      await ask(root),
      await ask(root, { cookie: `${cookie}x` }),
      await ask(root, { cookie: other.cookie }),
      await ask(root, { cookie }, { localAddress: '127.0.0.2' }),
    ];
    expect(refused.map(({ statusCode }) => statusCode)).toEqual(Array(5).fill(403));
    expect((await ask(url, { cookie })).headers.location).toBe('/');
    expect(seen).toEqual([]);
    expect((await ask(root, { cookie })).statusCode).toBe(200);
  });

  it('refuses a link after 5 minutes', async () => {
    const { world, link, ask } = await start(isTls);
    const url = await link();
    world.now += 300_000;
    expect((await ask(url)).statusCode).toBe(403);
  });

  it("passes on uploads, redirects and the application's cookies, and neither its own nor a client's claims", async () => {
    const { seen, ask, enter } = await start(isTls);
    const { root, cookie } = await enter();
    const body = 'x'.repeat(3_000_000);
    const headers = { cookie: `a=1; ${cookie}; b=2`, origin: root.origin, 'x-forwarded-for': '10.0.0.1' };
    const answer = await ask(root, headers, { method: 'POST' }, body);
    expect(await text(answer)).toHaveLength(body.length);
    expect(seen[0]?.headers).toMatchObject({ host: root.host, cookie: 'a=1; b=2', origin: `http://${root.host}` });
    expect(seen[0]?.headers).not.toHaveProperty('x-forwarded-for');
    expect(answer.headers).toMatchObject({ 'set-cookie': ['own=1'], location: `${root.origin}/next` });
    expect(answer.headers).not.toHaveProperty('strict-transport-security');
  });

  it('names the client and the scheme to an application that expects a proxy', async () => {
    const { seen, ask, enter } = await start(isTls, true);
    const { root, cookie } = await enter();
    await ask(root, { cookie, origin: root.origin, 'x-forwarded-for': '10.0.0.1' });
    expect(seen[0]?.headers).toMatchObject({
      origin: root.origin,
      'x-forwarded-for': '127.0.0.1',
      'x-forwarded-proto': isTls ? 'https' : 'http',
    });
  });

  it('opens a WebSocket only for its own pages, and closes it with the session', async () => {
    const { world, send, ask, enter } = await start(isTls);
    const { root, cookie } = await enter();
    const headers = { connection: 'upgrade', upgrade: 'websocket', origin: root.origin, cookie };
    for (const wrong of [{ cookie: '' }, { origin: 'http://127.0.0.1:1' }])
      expect((await ask(root, { ...headers, ...wrong })).statusCode).toBe(403);
    const [, socket] = await once(send(root, headers).end(), 'upgrade');
    socket.write('hello');
    expect(String((await once(socket, 'data'))[0])).toBe('hello');
    world.isSignedIn = false;
    await once(socket, 'close');
  });
});
