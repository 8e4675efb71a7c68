import type { FastifyInstance } from 'fastify';
import { type Static, type TSchema, Type } from 'typebox';
import { TaskOrgError } from '../../model/errors.ts';
import { CLOSED } from '../../model/record-schemas.ts';
import { errors, query } from '../../services/api/openapi.ts';
import type { FeatureContext } from '../context.ts';
import { auditEntries, oldestFirst } from './core.ts';
import type { Credentials, Principal } from './credentials.ts';
import { listEndpoints } from './endpoints.ts';
import { principalOf } from './guard.ts';
import type { Listeners } from './listeners.ts';
import {
  ApiTokenView,
  AuditEntry,
  EndpointView,
  Identity,
  IssuedToken,
  includesRole,
  Name,
  Role,
  SignInLink,
} from './model.ts';
import { createAttemptLimit } from './rate-limit.ts';

const returns = (schema: TSchema) => ({ 200: schema, ...errors });
const lists = (item: TSchema) => returns(Type.Object({ items: Type.Array(item) }));
const changed = returns(Type.Object({ changed: Type.Boolean() }));
const viewer = { role: 'viewer', audit: false } as const;

const NewToken = Type.Object(
  { name: Name, role: Role, expiresMs: Type.Optional(Type.Integer({ minimum: 1000, maximum: 3650 * 86_400_000 })) },
  CLOSED,
);
const SignIn = Type.Object({ code: Type.Optional(Type.String()), token: Type.Optional(Type.String()) }, CLOSED);

/** Otherwise sessions could multiply without limit. */
function expectNoSession(principal: Principal): Principal {
  if (principal.kind === 'session')
    throw new TaskOrgError('refused', 'a session cannot open another session', { hint: 'use an API token' });
  return principal;
}

export function tokenRoutes(app: FastifyInstance, { clock }: FeatureContext, credentials: Credentials): void {
  app.get('/api-tokens', { schema: { summary: 'API tokens and sessions', response: lists(ApiTokenView) } }, () => ({
    items: credentials.list(),
  }));
  app.post<{ Body: Static<typeof NewToken> }>(
    '/api-tokens',
    { schema: { summary: 'Create an API token', body: NewToken, response: returns(IssuedToken) } },
    (request) => {
      const { name, role, expiresMs } = request.body;
      const expiresAt = expiresMs === undefined ? null : clock.wall() + expiresMs;
      return credentials.issue({ name, role, expiresAt }, principalOf(request).name);
    },
  );
  app.delete<{ Params: { name: string } }>(
    '/api-tokens/:name',
    {
      schema: {
        summary: 'Revoke a token by name or id, or a session by id',
        params: Type.Object({ name: Name }),
        response: changed,
      },
    },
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

export function sessionRoutes(app: FastifyInstance, credentials: Credentials, listeners: Listeners): void {
  const countAttempt = createAttemptLimit(() => performance.now());
  app.post<{ Body: { role?: Role } }>(
    '/sign-in-links',
    {
      config: viewer,
      schema: {
        summary: 'Create a single-use sign-in link for this peer, with your role or a lower one',
        body: Type.Object({ role: Type.Optional(Role) }, CLOSED),
        response: returns(SignInLink),
      },
    },
    (request) => {
      const issuer = expectNoSession(principalOf(request));
      const { role = issuer.role } = request.body;
      if (!includesRole(issuer.role, role)) throw new TaskOrgError('forbidden', `role: ${role} is above your own`);
      const origins = listeners.urls();
      if (issuer.id !== undefined) origins.unshift(`${request.protocol}://${request.host}`);
      if (origins.length === 0)
        throw new TaskOrgError('refused', listeners.problems[0] ?? 'the network API is off here; set api.enabled');
      const link = credentials.createLink(issuer, role);
      const urls = [...new Set(origins)].map((origin) => `${origin}/#code=${link.code}`);
      return { ...link, url: urls[0], urls };
    },
  );
  app.post<{ Body: Static<typeof SignIn> }>(
    '/session',
    {
      config: { role: 'public' },
      bodyLimit: 1024,
      onRequest: async (request) => countAttempt(request.ip),
      schema: { summary: "Sign in with a link's code or an API token", body: SignIn, response: returns(IssuedToken) },
    },
    async ({ body: { code, token } }) => {
      if ((code === undefined) === (token === undefined))
        throw new TaskOrgError('invalid_input', 'expected either code or token');
      const principal =
        code === undefined ? await credentials.verify(token?.trim() ?? '') : credentials.redeemLink(code);
      return credentials.openSession(expectNoSession(principal));
    },
  );
  app.get(
    '/session',
    { config: viewer, schema: { summary: 'Your name and role', response: returns(Identity) } },
    principalOf,
  );
  app.delete('/session', { config: viewer, schema: { summary: 'Sign out', response: changed } }, async (request) => {
    const session = credentials.active(principalOf(request).id ?? '');
    if (session?.kind !== 'session') return { changed: false };
    await credentials.revoke(session);
    return { changed: true };
  });
}

export function infoRoutes(app: FastifyInstance, ctx: FeatureContext, listeners: Listeners): void {
  app.get(
    '/endpoints',
    { config: viewer, schema: { summary: 'API addresses of this and connected peers', response: lists(EndpointView) } },
    async () => ({ items: await listEndpoints(ctx, listeners.urls()) }),
  );
  app.get(
    '/ca',
    {
      config: viewer,
      schema: { summary: "The cluster's CA certificate", response: returns(Type.Object({ pem: Type.String() })) },
    },
    async () => ({ pem: await (await import('./certificates.ts')).caCertificate(ctx) }),
  );
  app.get<{ Querystring: { since?: number } }>(
    '/audit',
    {
      config: { role: 'operator' },
      schema: {
        summary: 'Who changed what over the network',
        querystring: query({ since: Type.Optional(Type.Number({ description: 'epoch ms' })) }),
        response: lists(AuditEntry),
      },
    },
    ({ query: { since = 0 } }) => ({
      items: [...auditEntries.all(ctx.driver.peer.state()).values()].filter(({ at }) => at >= since).sort(oldestFirst),
    }),
  );
}
