import type { FastifyRequest } from 'fastify';
import { type Static, Type } from 'typebox';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { type ApiContext, expectVersion } from '#services/api/context.ts';
import { fields, route, type Routes } from '#services/api/openapi.ts';
import { itemsOf } from '#services/api/schemas.ts';
import type { FeatureContext } from '#features/context.ts';
import type { AuditLog } from './audit.ts';
import { clientAddress, deviceOf, originOf } from './client-address.ts';
import { auditEntries, oldestFirst, users } from './core.ts';
import type { Credentials, Principal } from './credentials.ts';
import type { DownloadLinks } from './download-links.ts';
import { listEndpoints } from './endpoints.ts';
import { principalOf } from './guard.ts';
import type { Listeners } from './listeners.ts';
import {
  ApiTokenView,
  AuditEntry,
  Changed,
  Code,
  EndpointView,
  Identity,
  IssuedToken,
  includesRole,
  Name,
  Password,
  PURPOSES_SINCE,
  Role,
  SignInLink,
  Stacks,
  TokenRole,
  userName,
} from './model.ts';
import { redeem } from './qr-codes.ts';
import { createAttemptLimit } from './rate-limit.ts';
import { isCodeMissing, type SecondFactors } from './second-factor.ts';

const NewToken = fields({
  name: Name,
  role: TokenRole,
  stacks: Type.Optional(Stacks),
  expiresMs: Type.Optional(Type.Integer({ minimum: 1000, maximum: 3650 * 86_400_000 })),
});
const SignIn = fields({
  code: Type.Optional(Type.String()),
  token: Type.Optional(Type.String()),
  user: Type.Optional(Type.String()),
  password: Type.Optional(Password),
  otp: Type.Optional(Code),
  stay: Type.Optional(Type.Boolean({ description: 'with a password: for 30 days instead of 12 hours' })),
});
const OwnIdentity = Type.Object({ ...Identity.properties, isUser: Type.Optional(Type.Boolean()) });
const NewSession = Type.Object({ ...IssuedToken.properties, ...OwnIdentity.properties });
const withIsUser = <T extends Principal>(one: T) => ({ ...one, ...(one.userStamp && { isUser: true }) });

/** Otherwise sessions could multiply without limit. */
function expectNoSession(principal: Principal): Principal {
  if (principal.kind === 'session')
    throw new TaskOrgError('refused', 'a session cannot open another session', { hint: 'use an API token' });
  return principal;
}

/** The audit log is no place for these, since strangers could flush it. The limit on attempts bounds their number here. */
function logFailedSignIn({ driver, log }: FeatureContext, request: FastifyRequest, error: Error): void {
  if (!hasCode(error, 'unauthorized', 'forbidden') || isCodeMissing(error)) return;
  // A request for another host or origin is refused before its body is read, and is not counted.
  if (request.body === undefined) return;
  // An unknown name is left out, because it may be a password that was typed into the wrong field.
  const user = users.get(driver.peer.state(), userName((request.body as Static<typeof SignIn>).user ?? ''))?.name;
  log.warn({ address: clientAddress(request), user, reason: error.message }, 'a sign-in failed');
}

export function tokenRoutes(app: Routes, api: ApiContext, credentials: Credentials): void {
  app.get('/api-tokens', route('admin', 'API tokens and sessions', itemsOf(ApiTokenView)), () => ({
    items: credentials.list(),
  }));
  app.post('/api-tokens', route('admin', 'Create an API token', IssuedToken, { body: NewToken }), (request) => {
    const { name, role, expiresMs, stacks } = request.body;
    if (stacks && role !== 'viewer' && role !== 'operator')
      throw new TaskOrgError('invalid_input', 'role: a token that is limited to stacks is a viewer or an operator');
    if (!includesRole(role, 'viewer')) expectVersion(api, PURPOSES_SINCE, `a token of the role ${role}`);
    const expiresAt = expiresMs === undefined ? null : api.clock.wall() + expiresMs;
    return credentials.issue({ name, role, expiresAt, ...(stacks && { stacks }) }, principalOf(request).name);
  });
  app.delete(
    '/api-tokens/:name',
    route('admin', 'Revoke a token by name or id, or a session by id', Changed, {
      params: Type.Object({ name: Name }),
    }),
    async ({ params: { name } }) => {
      await credentials.catchUp();
      const token =
        credentials.active(name) ?? credentials.list().find((one) => one.kind === 'token' && one.name === name);
      if (!token) throw new TaskOrgError('not_found', `there is no token ${name}`, { hint: 'task-org api-token ls' });
      await credentials.revoke(token);
      return { changed: true };
    },
  );
}

export function sessionRoutes(
  app: Routes,
  ctx: FeatureContext,
  credentials: Credentials,
  listeners: Listeners,
  audit: AuditLog,
  codes: SecondFactors,
): void {
  const countAttempt = createAttemptLimit(() => performance.now());
  app.post(
    '/sign-in-links',
    route('viewer', 'Create a single-use sign-in link for this peer, with your role or a lower one', SignInLink, {
      body: fields({ role: Type.Optional(Role) }),
      audit: false,
    }),
    (request) => {
      const issuer = expectNoSession(principalOf(request));
      const { role } = request.body;
      if (role && !includesRole(issuer.role, role))
        throw new TaskOrgError('forbidden', `role: ${role} is above your own`);
      const origins = listeners.urls();
      if (issuer.id !== undefined) origins.unshift(originOf(request));
      if (origins.length === 0)
        throw new TaskOrgError('refused', listeners.problems[0] ?? 'the network API is off here; set api.enabled');
      const link = credentials.createLink(issuer, role ?? issuer.role);
      const urls = [...new Set(origins)].map((origin) => `${origin}/#code=${link.code}`);
      return { ...link, url: urls[0], urls };
    },
  );
  app.post(
    '/session',
    {
      ...route('public', "Sign in with a password, a link's code or an API token", NewSession, { body: SignIn }),
      bodyLimit: 1024,
      onRequest: async (request) => void countAttempt(clientAddress(request)),
      onError: async (request, _reply, error) => logFailedSignIn(ctx, request, error),
    },
    async (request, reply) => {
      const { code, token, user, password, otp, stay = false } = request.body;
      if ([code, token, user].filter((one) => one !== undefined).length !== 1)
        throw new TaskOrgError('invalid_input', 'expected either code or token, or user and password');
      const device = deviceOf(request);
      let principal: Principal;
      if (user !== undefined) {
        const { name, role, stamp } = await credentials.verifyPassword(user, password, device.address);
        await codes.verify({ name, stamp }, otp);
        principal = { name, role, userStamp: stamp, expiresAt: null, stay };
      } else if (code !== undefined) principal = await redeem(ctx, credentials, code);
      else principal = expectNoSession(await credentials.verify(token?.trim() ?? ''));
      if (!includesRole(principal.role, 'viewer'))
        throw new TaskOrgError('forbidden', `a token of the role ${principal.role} cannot sign in`);
      if (principal.userStamp) audit.track(request, reply, principal);
      return withIsUser(await credentials.openSession(principal, device));
    },
  );
  app.get('/session', route('viewer', 'Your name and role', OwnIdentity), (request) =>
    withIsUser(principalOf(request)),
  );
  app.get(
    '/session/methods',
    route('public', 'Whether anybody can sign in with a password', Type.Object({ password: Type.Boolean() })),
    () => ({ password: users.all(ctx.driver.peer.state()).size > 0 }),
  );
  app.delete('/session', route('viewer', 'Sign out', Changed, { audit: false }), async (request) => {
    const session = credentials.active(principalOf(request).id ?? '');
    if (session?.kind !== 'session') return { changed: false };
    await credentials.revoke(session);
    return { changed: true };
  });
}

export function downloadLinkRoute(app: Routes, credentials: Credentials, links: DownloadLinks): void {
  const url = Type.String({ pattern: '^/v1/[^#\\s]+$', maxLength: 16_000, description: 'a path with its query' });
  const answer = Type.Object({ url: Type.String(), expiresAt: Type.Number() });
  const summary = 'Create a short-lived link that gets one URL as you, without a header';
  // A link is audited when it is followed, as its route is.
  app.post(
    '/download-links',
    route('submitter', summary, answer, { body: fields({ url }), audit: false }),
    (request) => {
      const token = credentials.active(principalOf(request).id ?? '');
      if (!token) throw new TaskOrgError('refused', 'a link belongs to a token; send this request with one');
      return links.create(token, request.body.url);
    },
  );
}

export function infoRoutes(app: Routes, ctx: FeatureContext, listeners: Listeners): void {
  app.get(
    '/endpoints',
    route('viewer', 'API addresses of this and connected peers', itemsOf(EndpointView)),
    async () => ({ items: await listEndpoints(ctx, listeners.urls()) }),
  );
  app.get('/ca', route('viewer', "The cluster's CA certificate", Type.Object({ pem: Type.String() })), async () => ({
    pem: await (await import('./certificates.ts')).caCertificate(ctx),
  }));
  app.get(
    '/audit',
    route('operator', 'Who changed what', itemsOf(AuditEntry), {
      querystring: fields({ since: Type.Optional(Type.Number({ description: 'epoch ms' })) }),
    }),
    ({ query: { since = 0 } }) => ({
      items: [...auditEntries.all(ctx.driver.peer.state()).values()].filter(({ at }) => at >= since).sort(oldestFirst),
    }),
  );
}
