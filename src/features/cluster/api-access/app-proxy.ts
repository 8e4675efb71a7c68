import {
  type IncomingHttpHeaders,
  type IncomingMessage,
  request as plainRequest,
  type ServerResponse,
} from 'node:http';
import { request as tlsRequest } from 'node:https';
import type { Socket } from 'node:net';
import { pipeline } from 'node:stream';
import type { Endpoint } from '#model/endpoint.ts';

// Passes a browser's requests to an application that is served at an origin of its own. app-sites.ts has admitted them.

export const COOKIE_PREFIX = 'task-org-app-';
const CONNECT_TIMEOUT_MS = 10_000;
/** RFC 9110 section 7.6.1. `expect` is answered here. */
const HOP_BY_HOP = /^(connection|proxy-connection|keep-alive|te|upgrade|expect)$/;
/** Only this proxy says who the client is. CGI reads `_` as `-`. */
const CLAIMS = /^(forwarded|x[-_]forwarded[-_].*|x[-_]real[-_]ip)$/;
/** They would apply to every port of the host name, and so to the page. `transfer-encoding` is chosen anew. */
const NOT_RETURNED = /^(strict-transport-security|alt-svc|clear-site-data|transfer-encoding)$/;

export interface App {
  /** Tells it from other applications. */
  readonly id: string;
  /** Undefined once it is gone. */
  target(): Endpoint | undefined;
  readonly isTls: boolean;
  /** It expects a reverse proxy that ends TLS. Any other is shown the scheme that it speaks itself. */
  readonly isProxied: boolean;
}

export interface Visit {
  readonly app: App;
  /** As the browser has it. */
  readonly origin: URL;
}

const without = (headers: IncomingHttpHeaders, names: RegExp): IncomingHttpHeaders =>
  Object.fromEntries(Object.entries(headers).filter(([name]) => !HOP_BY_HOP.test(name) && !names.test(name)));

/** Changes the scheme of a URL at this host. */
function withScheme(url: string, host: string, scheme: string): string {
  return URL.parse(url)?.host === host ? url.replace(/^https?:/i, scheme) : url;
}

function requestHeaders({ headers, socket }: IncomingMessage, { app, origin }: Visit): IncomingHttpHeaders {
  const scheme = app.isTls || (app.isProxied && origin.protocol === 'https:') ? 'https' : 'http';
  const { cookie = '', ...passed } = without(headers, CLAIMS);
  const cookies = cookie.split(/;\s*/).filter((one) => one !== '' && !one.startsWith(COOKIE_PREFIX));
  for (const name of ['origin', 'referer'] as const)
    if (passed[name] !== undefined) passed[name] = withScheme(passed[name], origin.host, `${scheme}:`);
  const forwarded = {
    'x-forwarded-for': socket.remoteAddress ?? '',
    'x-forwarded-host': origin.host,
    'x-forwarded-proto': scheme,
  };
  return { ...passed, ...(cookies.length > 0 && { cookie: cookies.join('; ') }), ...(app.isProxied && forwarded) };
}

function responseHeaders({ headers }: IncomingMessage, { origin }: Visit): IncomingHttpHeaders {
  const passed = without(headers, NOT_RETURNED);
  if (passed.location) passed.location = withScheme(passed.location, origin.host, origin.protocol);
  if (passed['set-cookie']) passed['set-cookie'] = passed['set-cookie'].filter((one) => !one.startsWith(COOKIE_PREFIX));
  // Its pages may name themselves with http: and ws:.
  if (origin.protocol === 'https:')
    passed['content-security-policy'] = [passed['content-security-policy'] ?? [], 'upgrade-insecure-requests']
      .flat()
      .join(', ');
  return passed;
}

function send(incoming: IncomingMessage, visit: Visit, target: Endpoint, more: IncomingHttpHeaders = {}) {
  const { method, url: path } = incoming;
  const headers = { ...requestHeaders(incoming, visit), ...more };
  // The target is an address inside the cluster, which no certificate names.
  const options = { ...target, method, path, headers, agent: false, rejectUnauthorized: false };
  const outgoing = (visit.app.isTls ? tlsRequest : plainRequest)(options);
  const timer = setTimeout(() => outgoing.socket?.connecting && outgoing.destroy(), CONNECT_TIMEOUT_MS).unref();
  return outgoing.once('close', () => clearTimeout(timer));
}

export function proxyRequest(
  incoming: IncomingMessage,
  response: ServerResponse,
  visit: Visit,
  target: Endpoint,
): void {
  const outgoing = send(incoming, visit, target);
  outgoing.once('response', (answer) => {
    try {
      response.writeHead(answer.statusCode ?? 502, responseHeaders(answer, visit)).flushHeaders();
      pipeline(answer, response, () => {});
    } catch {
      response.destroy();
    }
  });
  outgoing.on('error', () => {});
  outgoing.once('close', () => {
    if (!response.headersSent)
      response
        .writeHead(502, { 'content-type': 'text/plain', connection: 'close' })
        .end('It does not answer on this port.\n');
  });
  response.once('close', () => outgoing.destroy());
  incoming.on('error', () => outgoing.destroy());
  incoming.pipe(outgoing);
}

/** Bytes pass unread only after the application has switched protocols. */
export function proxyUpgrade(incoming: IncomingMessage, client: Socket, visit: Visit, target: Endpoint): void {
  const outgoing = send(incoming, visit, target, { connection: 'upgrade', upgrade: incoming.headers.upgrade });
  outgoing.once('upgrade', (answer, upstream, head) => {
    const headers = { ...responseHeaders(answer, visit), connection: 'upgrade', upgrade: answer.headers.upgrade };
    const lines = Object.entries(headers).flatMap(([name, value = []]) =>
      [value].flat().map((one) => `${name}: ${one}\r\n`),
    );
    client.write(`HTTP/1.1 101 Switching Protocols\r\n${lines.join('')}\r\n`, 'latin1');
    client.write(head);
    upstream.on('error', () => {}).once('close', () => client.destroySoon());
    client.on('error', () => {}).once('close', () => upstream.destroySoon());
    upstream.pipe(client);
    client.pipe(upstream);
  });
  outgoing.once('response', ({ statusCode }) => refuseUpgrade(client, statusCode ?? 502));
  outgoing.on('error', () => refuseUpgrade(client, 502));
  client.once('close', () => outgoing.destroy());
  outgoing.end();
}

export function refuseUpgrade(client: Socket, status: number): void {
  client.end(`HTTP/1.1 ${status} \r\nconnection: close\r\ncontent-length: 0\r\n\r\n`, () => client.destroy());
}
