import { join } from 'node:path';
import { sameValue } from '#core/state/stable.ts';
import { encodeCbor } from '#model/cbor.ts';
import type { TaskDomain } from '#model/task-domains.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { ImageService } from '#features/applications/images/service.ts';
import type { Service } from '#features/network/service-network/core.ts';
import { privateKeyOf } from './certificates/keys.ts';
import type { DnsProvider } from './certificates/provider.ts';
import { certificateRoutes } from './certificates/routes.ts';
import { startIssuer } from './certificates/service.ts';
import { certificateFor } from './core/certificates.ts';
import { hookEnvironment } from './core/hook.ts';
import {
  CONTROL_SOURCE,
  hasDomains,
  imageOf,
  METHOD_CHECK,
  METHOD_PUBLISH,
  PROXY_TASK,
  pageHosts,
  routesOf,
} from './model.ts';
import type { DomainView } from './schemas.ts';
import { addressRoutes } from './service/address.ts';
import { certificateViews } from './service/certificate-views.ts';
import { closedPorts } from './service/closed-ports.ts';
import type { CheckDirectives } from './service/directive-check.ts';
import type { AddRemarks } from './service/dns-remarks.ts';
import type { DnsServer, LocalProxy } from './service/local-proxy.ts';
import { type AskProxies, askProxies, METHOD_REPORT, type ProxyReport } from './service/reports.ts';
import { domainRoutes } from './service/routes.ts';
import { viewDomains } from './service/views.ts';

interface Dependencies {
  readonly images: Pick<ImageService, 'fetch'>;
  readonly directory: () => Service[];
  readonly dns: DnsServer;
}

/** For the API's listeners. */
export function publishedPageOf(ctx: FeatureContext) {
  const { driver, dataDir, clock } = ctx;
  const proxyDirectory = join(dataDir, CONTROL_SOURCE);
  function domainCertificate() {
    const { domain } = pageHosts(driver.peer.state());
    const found = domain === undefined ? undefined : certificateFor(driver.peer.state(), domain, clock.wall());
    return found && { cert: found.chain, key: privateKeyOf(ctx.dataKeys, found) };
  }
  // A witness has neither a proxy nor the cluster's address, and no key for their certificates.
  return () =>
    ctx.dataKeys.length === 0 ? {} : { ...pageHosts(driver.peer.state()), proxyDirectory, domainCertificate };
}

/** Serves tasks over HTTPS, through a Caddy on every machine. See README.md. */
export function createDomainService(ctx: FeatureContext, { images, directory, dns }: Dependencies): FeatureService {
  const { peer } = ctx.driver;
  const stopped = new AbortController();
  let checker: Promise<CheckDirectives> | undefined;
  let opening: Promise<LocalProxy> | undefined;
  let remarks: Promise<AddRemarks> | undefined;
  let proxy: LocalProxy | undefined;
  let provider: Promise<DnsProvider> | undefined;

  const dnsProvider = (): Promise<DnsProvider> =>
    (provider ??= import('./certificates/provider.ts').then((module) => module.createDnsProvider(ctx, images)));
  const check: CheckDirectives = async (image, domain) => {
    checker ??= import('./service/directive-check.ts').then((module) => module.createDirectiveCheck(ctx, images));
    return await (await checker)(image, domain);
  };
  const localProxy = (): Promise<LocalProxy> =>
    (opening ??= import('./service/local-proxy.ts').then(
      (module) => (proxy = new module.LocalProxy(ctx, dns, check, directory)),
    ));
  async function ownReport(): Promise<ProxyReport> {
    const [report, closed] = await Promise.all([(await localProxy()).report(), closedPorts(peer, directory())]);
    return { ...report, closed };
  }
  const reports: AskProxies = () => askProxies(ctx, ownReport);

  async function list(): Promise<DomainView[]> {
    const views = viewDomains({ reports: await reports(), peer, services: directory(), now: ctx.clock.wall() });
    if (views.length === 0) return views;
    remarks ??= import('./service/dns-remarks.ts').then((module) => module.createDnsRemarks(peer, ctx.clock));
    return await (await remarks)(views);
  }

  async function verify(image: string, domains: readonly TaskDomain[]): Promise<void> {
    if (domains.length > 0) await (await import('./service/verify.ts')).verifyDomains(ctx, check, image, domains);
  }

  /** Without a domain, the image may not have been loaded or restored yet. */
  const verifyImage = (image: string): Promise<void> =>
    verify(
      image,
      routesOf(peer.state()).flatMap(({ key: _key, task: _task, isPage: _isPage, ...domain }, i) =>
        domain.directives || i === 0 ? domain : [],
      ),
    );

  function follow(): void {
    if (proxy !== undefined || hasDomains(peer.state())) void localProxy().then((one) => one.syncSoon());
  }

  return {
    routes: (app, api) => {
      certificateRoutes(app, api);
      addressRoutes(app, api, ctx);
      domainRoutes(app, api, list, verifyImage);
    },
    views: certificateViews(peer.state, () => ctx.clock.wall()),
    verifySpec: ({ domains = [] }, before) =>
      verify(
        imageOf(peer.state()),
        domains.filter((domain) => domain.directives && !before?.domains?.some((old) => sameValue(old, domain))),
      ),
    preStart: async (replica) => {
      const { spec, taskId } = replica;
      if (spec.managed && spec.name === PROXY_TASK) return (await localProxy()).prepare(replica);
      const input = hookEnvironment(peer.state(), taskId);
      return input ? { ...replica, spec: { ...spec, env: { ...spec.env, ...input } } } : replica;
    },
    onRequest: (method, payload, _signal, from) => {
      if (method === METHOD_PUBLISH) return dnsProvider().then((one) => one.answer(payload, from));
      if (method === METHOD_REPORT) return ownReport().then(encodeCbor);
      return method === METHOD_CHECK
        ? import('./service/verify.ts').then(({ answerCheck }) => answerCheck(check, payload))
        : undefined;
    },
    problems: () => proxy?.problems() ?? [],
    start: (api) => {
      startIssuer(api, reports, async (challenge) => (await dnsProvider()).publish(challenge), stopped.signal);
      ctx.notices.subscribe(({ type }) => type === 'records-changed' && follow());
      follow();
    },
    stop: () => {
      stopped.abort();
      proxy?.stop();
    },
  };
}
