import { mkdir, rm, stat, writeFile } from 'node:fs/promises';
import { networkInterfaces } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { withOwnBinds } from '#core/reconcile/own-binds.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { digestOf } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { coalesce } from '#driver/coalesce.ts';
import type { Endpoint } from '#model/endpoint.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { isolationId } from '#model/task-isolation.ts';
import type { FeatureContext } from '#features/context.ts';
import { isWithheld, type Service } from '#features/network/service-network/core.ts';
import { privateKeyOf } from '../certificates/keys.ts';
import { ADMIN_ADDRESS, caddyfile, firstRoutes, type Site } from '../core/caddyfile.ts';
import { accountThumbprint, certificateFor } from '../core/certificates.ts';
import { ReloadGate } from '../core/reload-gate.ts';
import { routesOn } from '../core/served-routes.ts';
import { upstreamName } from '../core/upstreams.ts';
import { CONTROL_DIRECTORY, CONTROL_SOURCE, isActive, PROXY_TASK, type Route, settingsOf } from '../model.ts';
import { loadConfiguration } from './caddy-admin.ts';
import type { CheckDirectives } from './directive-check.ts';
import { FALLBACK_FILE, fallbackPair } from './fallback-certificate.ts';
import type { ProxyReport } from './reports.ts';
import { portConflict } from './taken-ports.ts';

/** For a new Caddy's socket, and after that for what changes without a notice. */
const POLL_MS = { starting: 100, running: 2000 } as const;
/** A load may take longer than the asking peer waits. */
const REPORT_WAIT_MS = 1000;
const SYNC_GAP_MS = 200;
const MAX_PROBLEM = 1000;

export type DnsServer = () => Promise<{ readonly domain: string; readonly server: Endpoint }>;

/** Keeps this machine's Caddy in step with the records. Caddy keeps its configuration while the agent is away. */
export class LocalProxy {
  readonly #sync = coalesce(() => this.#step());
  readonly #ctx: FeatureContext;
  readonly #dns: DnsServer;
  readonly #check: CheckDirectives;
  readonly #services: () => readonly Service[];
  readonly #gate = new ReloadGate();
  readonly #directory: string;
  /** Of the running Caddy, by the digest of a domain's definition. */
  readonly #objections = new Map<string, string | null>();
  #loaded: { readonly digest: string; readonly routes: readonly Route[]; readonly report: ProxyReport } | undefined;
  #process: string | undefined;
  #problem: string | undefined;
  /** Says why the last start was refused. */
  #conflict: string | undefined;
  /** The running Caddy is known to have no listener yet. */
  #isNew = false;
  #timer: NodeJS.Timeout | undefined;
  #soon: NodeJS.Timeout | undefined;
  #isStopped = false;

  constructor(ctx: FeatureContext, dns: DnsServer, check: CheckDirectives, services: () => readonly Service[]) {
    this.#services = services;
    this.#ctx = ctx;
    this.#dns = dns;
    this.#check = check;
    this.#directory = join(ctx.dataDir, CONTROL_SOURCE);
  }

  /** Caddy starts without a listener, so it never serves an outdated configuration. */
  async prepare(replica: DesiredReplica): Promise<DesiredReplica> {
    if (process.getuid?.() !== 0)
      throw new TaskOrgError('runtime_failed', 'the proxy needs the service network, and so a peer that runs as root');
    this.#conflict = await portConflict(0);
    if (this.#conflict) throw new TaskOrgError('runtime_failed', this.#conflict);
    await mkdir(this.#directory, { recursive: true, mode: 0o700 });
    for (const file of ['admin.sock', FALLBACK_FILE]) await rm(join(this.#directory, file), { force: true });
    this.#isNew = true;
    const start = { admin: { listen: ADMIN_ADDRESS, config: { persist: false } } };
    await writeFile(join(this.#directory, 'start.json'), JSON.stringify(start));
    void this.#sync();
    const binds = [{ source: this.#directory, target: CONTROL_DIRECTORY, readOnly: false }];
    return withOwnBinds(replica, binds);
  }

  /** The records may change many times a second. */
  syncSoon(): void {
    this.#soon ??= setTimeout(() => {
      this.#soon = undefined;
      void this.#sync();
    }, SYNC_GAP_MS).unref();
  }

  problems(): string[] {
    return this.#problem === undefined ? [] : [this.#problem];
  }

  async report(): Promise<ProxyReport> {
    await Promise.race([this.#sync(), delay(REPORT_WAIT_MS, undefined, { ref: false })]);
    const isRunning = this.#replica()?.state === 'running';
    const loaded = (isRunning && this.#loaded?.report) || { served: [], refused: {} };
    const error = this.#replica()?.error;
    const problem =
      this.#conflict ??
      this.#problem ??
      (error && `the proxy does not run (task-org domain configure --image chooses its image): ${error}`);
    const { address } = settingsOf(this.#ctx.driver.peer.state());
    const hasAddress =
      isRunning && Object.values(networkInterfaces()).some((all) => all?.some((one) => one.address === address));
    return { ...loaded, ...(hasAddress && { hasAddress }), ...(problem && { problem: problem.slice(0, MAX_PROBLEM) }) };
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#soon);
    clearTimeout(this.#timer);
  }

  #replica() {
    const { peer } = this.#ctx.driver;
    const id = taskNamed(peer.state(), PROXY_TASK)?.id;
    return peer
      .facts()
      .get(peer.self)
      ?.copies.findLast(({ taskId }) => taskId === id);
  }

  /** Restarts a Caddy that shares a port, or is about to. `prepare` then refuses until the port is free. */
  async #yieldsPorts(): Promise<boolean> {
    const replica = this.#replica();
    const reason = await portConflict(this.#isNew ? 0 : 1);
    if (reason && replica?.state === 'running')
      this.#ctx.driver.post({
        type: 'runtime',
        event: { type: 'restart', replicaId: formatReplicaId({ specVersion: 1, ...replica }), reason },
      });
    return reason !== undefined;
  }

  async #step(): Promise<void> {
    const proxy = taskNamed(this.#ctx.driver.peer.state(), PROXY_TASK);
    const before = this.#problem;
    try {
      const socket =
        proxy && (await stat(join(this.#directory, 'admin.sock'), { bigint: true }).catch(() => undefined));
      // Every reload changes the socket's ctime.
      if (socket?.mtimeNs.toString() !== this.#process) {
        this.#process = socket?.mtimeNs.toString();
        this.#loaded = undefined;
        this.#objections.clear();
      }
      if (proxy && socket && !(await this.#yieldsPorts())) await this.#load(proxy.spec.image);
      this.#problem = undefined;
    } catch (error) {
      // A Caddy that has ended leaves its socket, and its task says why.
      const hasEnded = (error as NodeJS.ErrnoException).code === 'ECONNREFUSED';
      const problem = `the proxy cannot load its configuration: ${toTaskOrgError(error).message}`;
      this.#problem = hasEnded ? undefined : problem.slice(0, MAX_PROBLEM);
    }
    if (this.#problem !== before) this.#ctx.onHostChanged();
    clearTimeout(this.#timer);
    const isStarting = this.#process === undefined && !this.#conflict && this.#replica() !== undefined;
    if (proxy && !this.#isStopped)
      this.#timer = setTimeout(this.#sync, POLL_MS[isStarting ? 'starting' : 'running']).unref();
  }

  async #load(image: string): Promise<void> {
    const { clock, clusterId, dataKeys, driver } = this.#ctx;
    const { domain, server: resolver } = await this.#dns();
    const state = driver.peer.state();
    const { routes, foreign } = routesOn({ state, facts: driver.peer.facts() }, driver.peer.self);
    const objection = (route: Route) => this.#objections.get(definitionOf(route));
    // The directives may be all that protects a domain, so it is closed instead of being served without them.
    const isClosed = (route: Route): boolean =>
      routes.some((one) => one.name === route.name && (one === route || !one.path) && objection(one));
    const closed = new Set(this.#objections.size > 0 ? routes.filter(isClosed) : []);
    const sites = routes.map((route): Site => {
      const { name, port, path } = route;
      if (closed.has(route)) return { name, port, ...(path && { path }) };
      const hasUpstream = isActive(route) && !foreign.has(route);
      const isLocal = route.task !== undefined && isWithheld(state, isolationId(route.task.spec));
      return {
        ...route,
        ...(isLocal && { isLocal }),
        ...(hasUpstream && { upstream: `${upstreamName(route.task.id)}.${domain}` }),
      };
    });
    const thumbprint = accountThumbprint(state);
    const input = { clusterId, sites, resolver, thumbprint, trustedProxies: settingsOf(state).trustedProxies };
    const text = caddyfile(input);
    const certificates = new Map(routes.map((route) => [route, certificateFor(state, route.name, clock.wall())]));
    const inUse = [...new Set(certificates.values())].filter((one) => one !== undefined);
    const digest = digestOf([text, firstRoutes(input), inUse.map(({ chain }) => chain)]);
    this.#gate.observe(this.#services(), clock.mono());
    if (digest === this.#loaded?.digest) return this.#gate.reset();
    if (this.#loaded && this.#gate.shouldWait(this.#loaded.routes, routes, clock.mono())) return;
    const pairs = inUse.map((one) => ({ certificate: one.chain, key: privateKeyOf(dataKeys, one) }));
    if (thumbprint) pairs.push(await fallbackPair(this.#directory, clusterId));
    this.#isNew = false;
    try {
      await loadConfiguration(this.#directory, text, firstRoutes(input), pairs);
    } catch (error) {
      // Directives are checked when they are submitted, but perhaps with another image.
      const unchecked = routes.filter((route) => route.directives && objection(route) === undefined);
      if (toTaskOrgError(error).code !== 'refused' || unchecked.length === 0) throw error;
      for (const route of unchecked) this.#objections.set(definitionOf(route), await this.#check(image, route));
      return await this.#load(image);
    }
    this.#gate.reset();
    const report = {
      served: routes
        .filter((route) => certificates.get(route) && !closed.has(route) && !foreign.has(route))
        .map(({ key }) => key),
      refused: Object.fromEntries([...closed].map((route) => [route.key, objection(route) ?? `see ${route.name}`])),
      ...(thumbprint && { thumbprint }),
    };
    this.#loaded = { digest, routes, report };
  }
}

const definitionOf = ({ key, directives }: Route): string => digestOf([key, directives]);
