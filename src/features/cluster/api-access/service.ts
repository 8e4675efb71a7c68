import type { RequestListener } from 'node:http';
import type { FastifyRequest } from 'fastify';
import { keyRotations } from '#core/state/key-rotations.ts';
import { encodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { App } from './app-proxy.ts';
import { AppSites } from './app-sites.ts';
import { AuditLog } from './audit.ts';
import { Credentials } from './credentials.ts';
import { DownloadLinks } from './download-links.ts';
import { METHOD_ENDPOINTS } from './endpoints.ts';
import { installGuard, principalOf } from './guard.ts';
import { Listeners, type PublishedPage } from './listeners.ts';
import { METHOD_REDEEM, qrCodeRoute } from './qr-codes.ts';
import { downloadLinkRoute, infoRoutes, sessionRoutes, tokenRoutes } from './routes.ts';
import type { Scope, StackLookups } from './scope.ts';
import { SecondFactors } from './second-factor.ts';
import { secondFactorRoutes } from './second-factor-routes.ts';
import { swaggerUiRoutes } from './swagger-ui.ts';
import { deviceRoutes, userRoutes } from './user-routes.ts';
import { nodeName } from '#services/api/views.ts';

export { isLocalRequest, principalOf } from './guard.ts';
export type { StackLookups } from './scope.ts';
export { missingAccess, presentAccess } from './scope-access.ts';
export { webhookRoutes } from './webhooks.ts';

export const loadClusterCa = () => import('./certificates.ts');

/** A URL at which the caller's browser opens the application, for as long as it is signed in. It may listen on one of `ports`. */
export type LinkToApp = (request: FastifyRequest, app: App, ports: Iterable<number>) => Promise<string>;

export function createApiAccessService(
  ctx: FeatureContext,
  lookups: StackLookups,
  page: PublishedPage,
): FeatureService & { readonly linkToApp: LinkToApp } {
  const credentials = new Credentials(ctx);
  const links = new DownloadLinks(ctx, credentials);
  const audit = new AuditLog(ctx);
  const listeners = new Listeners(ctx, page);
  const sites = new AppSites(
    (id) => credentials.active(id) !== undefined,
    () => ctx.clock.mono(),
  );
  const scopeOf = (stacks: readonly string[]): Scope => ({ stacks, state: ctx.driver.peer.state(), lookups });
  const ownName = (): string => nodeName(ctx.driver.peer, ctx.driver.peer.self);
  let handler: RequestListener;
  return {
    linkToApp: async (request, app, ports) => {
      const { id } = principalOf(request);
      if (id === undefined)
        throw new TaskOrgError('refused', 'a link needs a session or a token, and the socket has none');
      return await sites.link(id, app, await listeners.accessOf(request.raw), ports);
    },
    rootRoutes: (app) => {
      handler = installGuard(app, {
        credentials,
        links,
        audit,
        isOwnHost: (name) => listeners.isOwnHost(name),
        scopeOf,
        ownName,
      });
      app.addHook('preClose', async () => void (await Promise.all([sites.stop(), listeners.stop()])));
      swaggerUiRoutes(app);
    },
    routes: (app, api) => {
      tokenRoutes(app, api, credentials);
      const codes = new SecondFactors(api);
      sessionRoutes(app, ctx, credentials, listeners, audit, codes);
      secondFactorRoutes(app, api, credentials, codes);
      qrCodeRoute(app, api, credentials, listeners);
      downloadLinkRoute(app, credentials, links);
      userRoutes(app, api, credentials);
      deviceRoutes(app, credentials);
      infoRoutes(app, ctx, listeners);
    },
    onApiReady: async () => {
      let published = listeners.publishedUrls().join();
      await listeners.start(handler, sites);
      ctx.notices.subscribe((notice) => {
        if (notice.type !== 'records-changed') return;
        const before = published;
        published = listeners.publishedUrls().join();
        if (
          published !== before ||
          notice.keys === 'all' ||
          notice.keys.some((key) => key.startsWith(`${keyRotations.prefix}/`))
        )
          listeners.refresh();
      });
    },
    onRequest: (method, payload) => {
      if (method === METHOD_REDEEM)
        return Promise.resolve().then(() => encodeCbor(credentials.redeemLink(Buffer.from(payload).toString())));
      return method === METHOD_ENDPOINTS ? Promise.resolve(encodeCbor(listeners.urls())) : undefined;
    },
    problems: () => listeners.problems,
    stop: () => audit.stop(),
  };
}
