import { once } from 'node:events';
import { createServer, type IncomingMessage, type Server, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { type Endpoint, isLoopback } from '../../../model/endpoint.ts';
import type { FeatureContext } from '../../context.ts';
import { chains } from '../core/records.ts';

const MAX_CONNECTIONS = 256;
const REQUEST_MS = 60_000;

type Serve = (chain: string, request: IncomingMessage, response: ServerResponse) => void;

/** The plain HTTP entries: each chain's `port`, and loopback ports for proxies. */
export class Listeners {
  readonly #ctx: FeatureContext;
  readonly #serve: Serve;
  /** By `CHAIN PORT`. */
  readonly #published = new Map<string, Server>();
  readonly #failures = new Map<string, string>();
  /** By chain. */
  readonly #local = new Map<string, { readonly server: Server; readonly endpoint: Promise<Endpoint> }>();

  constructor(ctx: FeatureContext, serve: Serve) {
    this.#ctx = ctx;
    this.#serve = serve;
  }

  get problems(): string[] {
    return [...this.#failures.values()];
  }

  /** Opens and closes ports to match the records. A port that is taken is tried again by the next call. */
  reconcile(): void {
    const all = chains.all(this.#ctx.driver.peer.state());
    const specs = [...all.values()].map(({ spec }) => spec).filter(({ port }) => port !== undefined);
    const wanted = new Map(specs.map((spec) => [`${spec.name} ${spec.port}`, spec]));
    for (const [key, server] of this.#published) if (!wanted.has(key) && this.#published.delete(key)) server.close();
    for (const [name, { server }] of this.#local) if (!all.has(name) && this.#local.delete(name)) server.close();
    for (const key of this.#failures.keys()) if (!wanted.has(key)) this.#report(key, undefined);
    // The same rule as for ingress ports: a peer that listens only on loopback publishes nothing to the network.
    const hosts = this.#ctx.settings.listen.map((address) => address.split('/')[2] ?? '');
    const host = hosts.every(isLoopback) ? (hosts[0] ?? '127.0.0.1') : '0.0.0.0';
    for (const [key, { name, port }] of wanted) {
      if (this.#published.has(key)) continue;
      const server = this.#createServer(name).listen(port, host, () => this.#report(key, undefined));
      this.#published.set(key, server);
      server.on('error', ({ code }: NodeJS.ErrnoException) => {
        if (server.listening) return;
        this.#published.delete(key);
        this.#report(key, `chain ${name} cannot listen on port ${port} (${code}); free it or choose another`);
      });
    }
  }

  /** Lasts until the chain is removed or the agent ends. */
  local(chain: string): Promise<Endpoint> {
    const known = this.#local.get(chain);
    if (known) return known.endpoint;
    const host = '127.0.0.1';
    const server = this.#createServer(chain).listen(0, host);
    const endpoint = once(server, 'listening').then(() => ({ host, port: (server.address() as AddressInfo).port }));
    server.on('error', () => server.listening || this.#local.delete(chain));
    this.#local.set(chain, { server, endpoint });
    return endpoint;
  }

  close(): void {
    for (const server of [...this.#published.values(), ...[...this.#local.values()].map((one) => one.server)])
      server.close().closeAllConnections();
  }

  #createServer(chain: string): Server {
    const server = createServer({ requestTimeout: REQUEST_MS }, (request, response) =>
      this.#serve(chain, request, response),
    );
    server.maxConnections = MAX_CONNECTIONS;
    return server;
  }

  #report(key: string, problem: string | undefined): void {
    if (this.#failures.get(key) === problem) return;
    if (problem === undefined) this.#failures.delete(key);
    else this.#failures.set(key, problem);
    this.#ctx.onHostChanged();
  }
}
