import type { IncomingMessage, RequestListener } from 'node:http';
import type { FastifyContextConfig, FastifyInstance, FastifyReply, FastifyRequest } from 'fastify';
import { TaskOrgError } from '#model/errors.ts';
import { PEER_HEADER, SCHEDULED_HEADER } from '#model/wire.ts';
import { AS_DOWNLOAD } from '#services/api/streaming.ts';
import type { AuditLog } from './audit.ts';
import { clientAddress, proxyConnections } from './client-address.ts';
import { type Credentials, type Principal, unauthorized } from './credentials.ts';
import { type DownloadLinks, splitLink } from './download-links.ts';
import { includesRole, LOCAL_USER, type Purpose, type Role, PAGE_PORT, type TokenRecord } from './model.ts';
import { createAttemptLimit } from './rate-limit.ts';
import { redact, UNFILTERED_ROUTES } from './redact.ts';
import type { Scope } from './scope.ts';
import { ruleOf } from './scope-routes.ts';
import { createSignatureCheck, webhookToken } from './webhooks.ts';

declare module 'fastify' {
  /** Set by `route` of services/api/openapi.ts. */
  interface FastifyContextConfig {
    role?: Role | 'public';
    audit?: boolean;
    /** A token for this purpose may call it too. */
    purpose?: Purpose;
  }
}

/** A route that declares no role is for admins only. */
export const requiredRole = (config: FastifyContextConfig | undefined): Role | 'public' => config?.role ?? 'admin';

export const CONTENT_SECURITY_POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; " +
  "connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
const SECURITY_HEADERS = new Map([
  ['content-security-policy', CONTENT_SECURITY_POLICY],
  ['x-content-type-options', 'nosniff'],
  ['referrer-policy', 'same-origin'],
  ['cross-origin-opener-policy', 'same-origin'],
  ['cross-origin-resource-policy', 'same-origin'],
  ['cache-control', 'no-store'],
]);
/** These only move data on behalf of another command, and one export makes hundreds. */
const TRANSFERS = new Set(['/v1/nodes/:node/stream', '/v1/nodes/:node/direct', '/v1/live-folders/flush']);
const ANONYMOUS_BODY_MS = 10_000;
const RECHECK_MS = 1000;
const SOCKET_OWNER: Principal = { name: LOCAL_USER, role: 'admin', expiresAt: null };

/** Every request that came over TCP or through the proxy; null until it is authenticated. */
const networkRequests = new WeakMap<IncomingMessage, Principal | null>();

/** Whether it came through the Unix socket. */
export const isLocalRequest = (request: FastifyRequest): boolean => !networkRequests.has(request.raw);

/** Throws unauthorized on a public route. */
export function principalOf(request: FastifyRequest): Principal {
  const principal = networkRequests.get(request.raw);
  if (principal === null) throw unauthorized('a token is required');
  return principal ?? SOCKET_OWNER;
}

function checkHostAndOrigin(
  { headers: { host = '', origin } }: FastifyRequest,
  isOwn: (name: string) => boolean,
): void {
  const name = /^(\[[\da-f:.]+\]|[\w.-]+)(:\d+)?$/.exec(host.toLowerCase())?.[1];
  if (name === undefined || !isOwn(name))
    throw new TaskOrgError('forbidden', 'the Host header does not name this peer', {
      hint: 'use its IP address, or add the name to the setting api.hosts',
    });
  if (origin !== undefined && origin !== `http://${host}` && origin !== `https://${host}`)
    throw new TaskOrgError('forbidden', 'requests from pages of another origin are refused', {
      hint: 'a reverse proxy must pass on the Host header with its port',
    });
}

/**
 * A browser repeats a request, even a POST, when its connection is reset. That happens when a published page's address moves to
 * another machine, so a change that the lost machine has made could be made again.
 */
function refuseRepeated({ headers, socket }: FastifyRequest, ownName: string): void {
  const isPublished = proxyConnections.has(socket) || socket.localPort === PAGE_PORT;
  if (isPublished && headers[PEER_HEADER] && headers[PEER_HEADER] !== encodeURIComponent(ownName))
    throw new TaskOrgError('refused', 'this change was sent to a machine that no longer serves the page', {
      hint: 'check whether it took effect, and repeat it if not',
    });
}

interface GuardDependencies {
  readonly ownName: () => string;
  readonly credentials: Credentials;
  readonly links: DownloadLinks;
  readonly audit: AuditLog;
  readonly isOwnHost: (name: string) => boolean;
  readonly scopeOf: (stacks: readonly string[]) => Scope;
}

/** Adds access control to every route of `app`. Returns the only handler that a TCP server may use. */
export function installGuard(
  app: FastifyInstance,
  { credentials, links, audit, isOwnHost, scopeOf, ownName }: GuardDependencies,
): RequestListener {
  const countViewerChange = createAttemptLimit(() => performance.now());
  const countFailure = createAttemptLimit(() => performance.now());
  const findSigner = createSignatureCheck(credentials);
  const linkCodes = new WeakMap<IncomingMessage, string>();

  async function authenticate(request: FastifyRequest, reply: FastifyReply): Promise<TokenRecord> {
    const code = linkCodes.get(request.raw);
    if (code !== undefined) {
      const issuer = request.method === 'GET' && links.find(request.url, code);
      if (issuer) return issuer;
      countFailure(clientAddress(request));
      throw new TaskOrgError('unauthorized', 'the download link is wrong or has expired; start the download again');
    }
    const isWebhook = request.routeOptions.config.purpose === 'webhook';
    const bearer = /^Bearer +(\S+)$/i.exec(request.headers.authorization ?? '')?.[1];
    const token = bearer ?? (isWebhook ? webhookToken(request) : undefined);
    if (token === undefined && isWebhook) return await findSigner(request, reply);
    if (token === undefined) throw unauthorized('a token is required');
    if (!credentials.find(token)) countFailure(clientAddress(request));
    return await credentials.verify(token);
  }

  app.addHook('onRoute', (route) => {
    const role = requiredRole(route.config);
    const documented = { 'x-role': role, security: role === 'public' ? [] : [{ token: [] }] };
    route.schema = { ...route.schema, ...documented };
  });

  app.addHook('onRequest', async (request, reply) => {
    const { config } = request.routeOptions;
    const isAudited = !request.is404 && (config.audit ?? !['GET', 'HEAD'].includes(request.method));
    if (isLocalRequest(request)) {
      const isNoise = SCHEDULED_HEADER in request.headers || TRANSFERS.has(request.routeOptions.url ?? '');
      if (isAudited && !isNoise) audit.track(request, reply, SOCKET_OWNER, true);
      return;
    }
    checkHostAndOrigin(request, isOwnHost);
    const needed = request.is404 ? 'viewer' : requiredRole(config);
    if (needed === 'public') return;
    const principal = await authenticate(request, reply);
    if (!includesRole(principal.role, needed) && principal.role !== config.purpose)
      throw new TaskOrgError('forbidden', `this needs the role ${needed}, and ${principal.name} is ${principal.role}`, {
        hint: `ask an admin for another ${principal.userStamp ? 'role' : 'token'}`,
      });
    refuseRepeated(request, ownName());
    if (reply.raw.closed) throw new TaskOrgError('aborted', 'the client left');
    networkRequests.set(request.raw, principal);
    if (!includesRole(principal.role, 'operator') && !UNFILTERED_ROUTES.has(request.routeOptions.url ?? ''))
      request.redact = redact;
    // A viewer could otherwise flush the audit log in seconds.
    if (isAudited && !includesRole(principal.role, 'submitter')) countViewerChange(principal.name);
    if (isAudited) audit.track(request, reply, principal);
    if (principal.stacks && !request.is404) ruleOf(request);
    // Streams end with their token. A DELETE is no stream, and may be revoking that very token.
    if (request.method === 'DELETE') return;
    const timer = setInterval(() => credentials.active(principal.id) ?? reply.raw.destroy(), RECHECK_MS).unref();
    reply.raw.once('close', () => clearInterval(timer));
  });

  app.addHook('preHandler', async (request) => {
    const stacks = networkRequests.get(request.raw)?.stacks;
    if (stacks === undefined || request.is404) return;
    // Outdated records could show another's name as free.
    if (request.method !== 'GET') await credentials.catchUp();
    ruleOf(request).check?.(scopeOf(stacks), request as never);
  });

  app.addHook('preSerialization', (request, reply, payload, done) => {
    if (reply.statusCode === 401) void reply.header('www-authenticate', 'Bearer');
    if (reply.statusCode === 429) void reply.header('retry-after', '60');
    if (reply.statusCode >= 400) return done(null, payload);
    const stacks = networkRequests.get(request.raw)?.stacks;
    const shown = (stacks && ruleOf(request).filter?.(scopeOf(stacks), payload as never)) ?? payload;
    done(null, request.redact?.(shown) ?? shown);
  });

  return (request, response) => {
    networkRequests.set(request, null);
    response.setHeaders(SECURITY_HEADERS);
    const link = splitLink(request.url ?? '');
    if (link) {
      // Neither the route nor a log sees the code.
      request.url = link.url;
      linkCodes.set(request, link.code);
      for (const name of ['content-disposition', 'content-security-policy'] as const)
        response.setHeader(name, AS_DOWNLOAD[name]);
    }
    const timer = setTimeout(() => {
      if (!request.complete && !networkRequests.get(request)) request.destroy();
    }, ANONYMOUS_BODY_MS).unref();
    request.once('end', () => clearTimeout(timer));
    app.routing(request, response);
  };
}
