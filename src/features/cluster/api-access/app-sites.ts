import { hash, randomBytes } from 'node:crypto';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { Server as TlsServer } from 'node:https';
import type { Socket } from 'node:net';
import { serialQueue } from '#driver/serial-queue.ts';
import { TaskOrgError } from '#model/errors.ts';
import { listen } from '#services/listeners.ts';
import { type App, COOKIE_PREFIX, proxyRequest, proxyUpgrade, refuseUpgrade, type Visit } from './app-proxy.ts';

// Serves an application of the cluster to one signed-in browser, at an origin that is not the page's. The page keeps its session
// in the storage of its own origin, so the application's scripts cannot read it.
//
// A page on loopback may have come through a tunnel that forwards only its port, so its sites are names below `localhost` on that
// port. Any other site is a TLS port of its own. A link sets the site's cookie. Browsers send a cookie to all ports of a host, so it
// counts only from the address that has used the link.

const MAX_SITES = 32;
const MAX_CONNECTIONS = 256;
const LINK_MS = 300_000;
const RECHECK_MS = 1000;
const COOKIE_SECONDS = 86_400;
const ENTRY = '/.task-org/enter?code=';
const SITE_HOST = /^app-[0-9a-f]{16}\.localhost(:\d+)?$/;
const SERVER_OPTIONS = { requestTimeout: 0, headersTimeout: 10_000, handshakeTimeout: 10_000, keepAlive: true };

/** How a browser has reached the page. */
export interface PageAccess {
  /** The Host header. */
  readonly host: string;
  /** For a listener that the browser reaches too. Absent if the page came over loopback. Without `address`, it has all. */
  readonly tls?: { readonly cert: string; readonly key: string; readonly address?: string };
}

interface Site extends Visit {
  readonly session: string;
  readonly server: TlsServer | undefined;
  readonly sockets: Set<Socket>;
  link?: { readonly digest: string; readonly expiresAt: number } | undefined;
  pass?: { readonly digest: string; readonly address: string | undefined };
}

const secret = (): string => randomBytes(32).toString('base64url');
const digestOf = (text: string): string => hash('sha256', text);
const cookieName = ({ origin }: Site): string => `${COOKIE_PREFIX}${origin.port}`;

export const isSiteRequest = ({ headers }: IncomingMessage): boolean => SITE_HOST.test(headers.host ?? '');

export class AppSites {
  /** By session, application and the page's host. The least recently linked comes first. */
  readonly #sites = new Map<string, Site>();
  readonly #isActive: (session: string) => boolean;
  readonly #now: () => number;
  readonly #inTurn = serialQueue();
  #timer: NodeJS.Timeout | undefined;

  constructor(isActive: (session: string) => boolean, now: () => number) {
    this.#isActive = isActive;
    this.#now = now;
  }

  /** A URL that works once. The site lasts as long as the session and the application. It listens on one of `ports`, if it needs one. */
  link(session: string, app: App, page: PageAccess, ports: Iterable<number>): Promise<string> {
    return this.#inTurn(async () => {
      const key = JSON.stringify([session, app.id, page.host]);
      const site = this.#sites.get(key) ?? (await this.#open(session, app, page, ports));
      if (page.tls) site.server?.setSecureContext(page.tls);
      this.#sites.delete(key);
      this.#sites.set(key, site);
      const [oldest] = this.#sites.values();
      if (this.#sites.size > MAX_SITES) this.#close((one) => one === oldest);
      this.#timer ??= setInterval(() => this.#close((one) => !this.#isOpen(one)), RECHECK_MS).unref();
      const code = secret();
      site.link = { digest: digestOf(code), expiresAt: this.#now() + LINK_MS };
      return `${site.origin.origin}${ENTRY}${code}`;
    });
  }

  stop(): Promise<void> {
    return this.#inTurn(async () => this.#close(() => true));
  }

  onRequest(request: IncomingMessage, response: ServerResponse): void {
    const site = this.#find(request);
    const target = site && this.#admit(site, request);
    const cookie = site && this.#redeem(site, request);
    const own = { 'cache-control': 'no-store', 'content-type': 'text/plain' };
    // A link that was used already still leads its own browser on.
    if (cookie || (target && request.url?.startsWith(ENTRY)))
      response.writeHead(303, { ...own, location: '/', ...(cookie && { 'set-cookie': cookie }) }).end();
    else if (site && target) proxyRequest(request, response, site, target);
    else response.writeHead(403, { ...own, connection: 'close' }).end('Open this from the page of task-org.\n');
  }

  onUpgrade(request: IncomingMessage, client: Socket, head: Buffer): void {
    client.on('error', () => {}).unshift(head);
    const site = this.#find(request);
    // Pages on other ports of the host have the cookie too, and no browser keeps them from reading a WebSocket.
    const target = site && request.headers.origin === site.origin.origin && this.#admit(site, request);
    if (site && target) proxyUpgrade(request, client, site, target);
    else refuseUpgrade(client, 403);
  }

  #isOpen({ session, app }: Site): boolean {
    return this.#isActive(session) && app.target() !== undefined;
  }

  #find({ headers }: IncomingMessage): Site | undefined {
    return this.#sites.values().find((site) => site.origin.host === headers.host && this.#isOpen(site));
  }

  /** Returns the new cookie, if the request is the site's link. */
  #redeem(site: Site, { url = '', socket }: IncomingMessage): string | undefined {
    const { link, server } = site;
    if (!link || !url.startsWith(ENTRY) || link.expiresAt <= this.#now()) return undefined;
    if (link.digest !== digestOf(url.slice(ENTRY.length))) return undefined;
    const value = secret();
    site.link = undefined;
    site.pass = { digest: digestOf(value), address: socket.remoteAddress };
    return `${cookieName(site)}=${value}; Path=/; Max-Age=${COOKIE_SECONDS}; HttpOnly; SameSite=Lax${server ? '; Secure' : ''}`;
  }

  /** Returns where the request goes, if it has the site's cookie. */
  #admit(site: Site, { headers, socket }: IncomingMessage) {
    const { pass, sockets, app } = site;
    const name = `${cookieName(site)}=`;
    const isPass = (cookie: string) => cookie.startsWith(name) && digestOf(cookie.slice(name.length)) === pass?.digest;
    if (pass?.address !== socket.remoteAddress || !headers.cookie?.split(/;\s*/).some(isPass)) return undefined;
    if (!sockets.has(socket)) sockets.add(socket.once('close', () => sockets.delete(socket)));
    return app.target();
  }

  async #open(session: string, app: App, { host, tls }: PageAccess, ports: Iterable<number>): Promise<Site> {
    const origin = new URL(`${tls ? 'https' : 'http'}://${host}`);
    const site = { session, app, origin, sockets: new Set<Socket>() };
    if (tls === undefined) {
      origin.hostname = `app-${randomBytes(8).toString('hex')}.localhost`;
      return { ...site, server: undefined };
    }
    const server = new TlsServer(SERVER_OPTIONS, (request, response) => this.onRequest(request, response));
    server.on('upgrade', (request, client, head) => this.onUpgrade(request, client as Socket, head));
    for (const port of ports) {
      const address = { port, ...(tls.address && { host: tls.address }) };
      const bound = await listen(server, address, MAX_CONNECTIONS).catch(() => undefined);
      if (bound === undefined) continue;
      origin.port = String(bound);
      return { ...site, server };
    }
    throw new TaskOrgError('busy', 'this machine has no free port for it');
  }

  #close(isDue: (site: Site) => boolean): void {
    for (const [key, site] of this.#sites) {
      if (!isDue(site)) continue;
      this.#sites.delete(key);
      site.server?.close().closeAllConnections();
      for (const socket of site.sockets) socket.destroy();
    }
    if (this.#sites.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }
}
