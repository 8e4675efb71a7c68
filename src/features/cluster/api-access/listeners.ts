import { X509Certificate } from 'node:crypto';
import { readFile, writeFile } from 'node:fs/promises';
import { createServer, type IncomingMessage, type RequestListener, type Server } from 'node:http';
import { Server as TlsServer } from 'node:https';
import { type AddressInfo, isIP, type Socket } from 'node:net';
import { hostname, networkInterfaces } from 'node:os';
import { join } from 'node:path';
import { createSecureContext } from 'node:tls';
import { isServiceInterface } from '#adapters/libp2p/listen-addresses.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { listen } from '#services/listeners.ts';
import type { FeatureContext } from '#features/context.ts';
import { type AppSites, isSiteRequest, type PageAccess } from './app-sites.ts';
import { proxyConnections } from './client-address.ts';
import { ACCESS_LIMITS, PAGE_PORT, type PageHosts, pageUrls } from './model.ts';
import { createPageListeners } from './page-listeners.ts';

const HTTP_PORT = 7480;
const TLS_PORT = 7443;
const REFRESH_MS = 30_000;
const RENEW_MS = 30 * 86_400_000;
/** No request timeout: uploads and terminals last as long as they need. */
const SERVER_OPTIONS = {
  requestTimeout: 0,
  headersTimeout: 10_000,
  connectionsCheckingInterval: 5000,
  keepAlive: true,
};

type Context = Pick<FeatureContext, 'settings' | 'dataDir' | 'clusterId' | 'dataKeys' | 'log' | 'onHostChanged'>;

type KeyPair = { readonly cert: string; readonly key: string };

/** `proxyDirectory` is shared with this machine's proxy, which serves `domain` with `domainCertificate`. */
export type PublishedPage = () => PageHosts & {
  readonly proxyDirectory?: string;
  domainCertificate?(): KeyPair | undefined;
};

function parseAddress(text: string): { host: string; port: number } {
  const [, host = text, port = TLS_PORT] = /^\[(.+)\](?::(\d+))?$/.exec(text) ?? /^([^:]+):(\d+)$/.exec(text) ?? [];
  if (isIP(host) === 0 || Number(port) > 65_535)
    throw new TaskOrgError('invalid_input', `api.listen: expected an address such as 0.0.0.0:7443, found '${text}'`);
  return { host, port: Number(port) };
}

const lanAddresses = (): string[] =>
  Object.entries(networkInterfaces())
    .flatMap(([name, list = []]) => (isServiceInterface(name) || /^(docker|br-|veth)/.test(name) ? [] : list))
    .filter(({ internal, address }) => !internal && !address.startsWith('fe80:'))
    .map(({ address }) => address);

/** HTTP on loopback, and HTTPS on `api.listen`. A listener that fails is reported and retried: tasks do not depend on it. */
export class Listeners {
  readonly #ctx: Context;
  readonly #names: readonly string[];
  readonly #plain = createServer({ ...SERVER_OPTIONS, shouldUpgradeCallback: isSiteRequest });
  readonly #secure: readonly { host: string; port: number; server: TlsServer }[];
  readonly #published: PublishedPage;
  #page: ReturnType<typeof createPageListeners> | undefined;
  #certificate: X509Certificate | undefined;
  #pair: KeyPair | undefined;
  #issuedFor = '';
  #timer: NodeJS.Timeout | undefined;
  #refreshing = Promise.resolve();
  problems: readonly string[] = [];

  /** Throws invalid_input for wrong settings. */
  constructor(ctx: Context, published: PublishedPage = () => ({})) {
    const { api } = ctx.settings;
    if ((api.certFile === '') !== (api.keyFile === ''))
      throw new TaskOrgError('invalid_input', 'api.certFile and api.keyFile: give both, or neither');
    this.#ctx = ctx;
    this.#published = published;
    this.#names = ['localhost', hostname(), `${hostname()}.local`, ...api.hosts].map((name) => name.toLowerCase());
    this.#secure = api.listen.map((text) => ({
      ...parseAddress(text),
      server: new TlsServer({ ...SERVER_OPTIONS, handshakeTimeout: 10_000 }),
    }));
  }

  async start(handler: RequestListener, sites?: AppSites): Promise<void> {
    const { settings, log } = this.#ctx;
    if (!settings.api.enabled) return;
    const route: RequestListener = (request, response) =>
      sites && isSiteRequest(request) ? sites.onRequest(request, response) : handler(request, response);
    for (const server of this.#servers())
      server.on('request', route).on('error', (error) => log.debug({ error: String(error) }, 'API listener error'));
    if (sites) this.#plain.on('upgrade', (request, client, head) => sites.onUpgrade(request, client as Socket, head));
    await this.#refresh();
    log.info({ urls: this.urls() }, 'network API started');
    this.#timer = setInterval(() => this.refresh(), REFRESH_MS).unref();
  }

  /** Issues a new certificate if one is due, and retries what has failed. */
  refresh(): void {
    if (this.#timer !== undefined) this.#refreshing = this.#refreshing.then(() => this.#refresh());
  }

  async stop(): Promise<void> {
    clearInterval(this.#timer);
    this.#timer = undefined;
    await this.#refreshing;
    for (const server of this.#servers()) server.close().closeAllConnections();
    await Promise.all([this.#page?.serveAddress(), this.#page?.serveProxy()]);
  }

  publishedUrls(): string[] {
    return pageUrls(this.#published());
  }

  /** DNS rebinding needs a name, so every IP address passes. */
  isOwnHost(name: string): boolean {
    if (name === this.#published().domain) return true;
    return (
      isIP(name.replace(/^\[|\]$/g, '')) !== 0 || this.#names.includes(name) || !!this.#certificate?.checkHost(name)
    );
  }

  /** With the page's own certificate where this peer has it, since the browser has accepted that one. */
  async accessOf({ headers: { host = '', origin }, socket }: IncomingMessage): Promise<PageAccess> {
    const { hostname: name } = new URL(`http://${host}`);
    const { address, domainCertificate } = this.#published();
    const { serverCertificate, sharedCertificate } = await import('./certificates.ts');
    if ('encrypted' in socket) {
      const isPublished = address !== undefined && socket.localPort === PAGE_PORT;
      const pair = isPublished ? await sharedCertificate(this.#ctx, address) : this.#pair;
      if (pair && socket.localAddress) return { host, tls: { ...pair, address: socket.localAddress } };
    }
    const isProxied = proxyConnections.has(socket);
    if (!isProxied && origin !== `https://${host}` && /^(127\.[\d.]+|\[::1\]|localhost)$/.test(name)) return { host };
    const pair = isProxied ? domainCertificate?.() : undefined;
    return { host, tls: pair ?? (await serverCertificate(this.#ctx, [name.replace(/^\[|\]$/g, '')])) };
  }

  /** The loopback URL comes first. */
  urls(): string[] {
    const { hosts } = this.#ctx.settings.api;
    const urls = this.#servers().flatMap((server) => {
      if (!server.listening) return [];
      const { address, port } = server.address() as AddressInfo;
      if (server === this.#plain) return [`http://${address}:${port}`];
      const isWildcard = address === '::' || address === '0.0.0.0';
      const ips = isWildcard ? lanAddresses().filter((ip) => isIP(ip) <= isIP(address)) : [address];
      return [...hosts, ...ips].map((host) => `https://${isIP(host) === 6 ? `[${host}]` : host}:${port}`);
    });
    return [...new Set(urls)];
  }

  #servers(): Server[] {
    return [this.#plain, ...this.#secure.map(({ server }) => server)];
  }

  async #refresh(): Promise<void> {
    const problems: string[] = [];
    const report = (setting: string) => (error: unknown) =>
      problems.push(`network API: ${toTaskOrgError(error).message.slice(0, 160)}; check ${setting}`);
    if (!this.#plain.listening) await this.#listenOnLoopback().catch(report('api.port'));
    if (this.#secure.length > 0) await this.#loadCertificate().catch(report('api.certFile and api.keyFile'));
    for (const { server, host, port } of this.#secure)
      if (this.#certificate && !server.listening)
        await listen(server, { host, port }, ACCESS_LIMITS.connections).catch(report('api.listen'));
    const { address, domain, proxyDirectory } = this.#published();
    if (address || domain)
      this.#page ??= createPageListeners(this.#ctx, SERVER_OPTIONS, (...args) => this.#plain.emit('request', ...args));
    await this.#page?.serveAddress(address).catch(report(`port ${PAGE_PORT}, which the published page needs`));
    await this.#page?.serveProxy(domain && proxyDirectory).catch(report('the data directory'));
    if (problems.join() === this.problems.join()) return;
    this.problems = problems;
    if (problems.length > 0) this.#ctx.log.error({ problems }, 'network API is impaired');
    this.#ctx.onHostChanged();
  }

  /** An automatic port is remembered, so that open pages and contexts survive a restart. */
  async #listenOnLoopback(): Promise<void> {
    const { settings, dataDir } = this.#ctx;
    const bind = (port: number) => listen(this.#plain, { host: '127.0.0.1', port }, ACCESS_LIMITS.connections);
    if (settings.api.port !== 0) return void (await bind(settings.api.port));
    const file = join(dataDir, 'api.port');
    const last = Number(await readFile(file, 'utf8').catch(() => ''));
    const isLocalPeer = settings.listen.every((address) => address.startsWith('/ip4/127.'));
    const port = await bind(last || (isLocalPeer ? 0 : HTTP_PORT)).catch(() => bind(0));
    if (port !== last) await writeFile(file, `${port}\n`, { mode: 0o600 }).catch(() => {});
  }

  async #loadCertificate(): Promise<void> {
    const { certFile, keyFile } = this.#ctx.settings.api;
    if (certFile !== '')
      return this.#use({ cert: await readFile(certFile, 'utf8'), key: await readFile(keyFile, 'utf8') });
    const hosts = [
      ...new Set([...this.#names, '127.0.0.1', ...lanAddresses(), ...this.#secure.map(({ host }) => host)]),
    ];
    const wanted = `${Math.floor(Date.now() / RENEW_MS)} ${this.#ctx.dataKeys.length} ${hosts}`;
    if (wanted === this.#issuedFor) return;
    const { serverCertificate } = await import('./certificates.ts');
    this.#use(
      await serverCertificate(
        this.#ctx,
        hosts.filter((host) => !/^[0.:]+$/.test(host)),
      ),
    );
    this.#issuedFor = wanted;
  }

  #use(pair: KeyPair): void {
    // Throws on a mismatch, which leaves the previous pair in use.
    createSecureContext(pair);
    this.#pair = pair;
    this.#certificate = new X509Certificate(pair.cert);
    for (const { server } of this.#secure) server.setSecureContext(pair);
  }
}
