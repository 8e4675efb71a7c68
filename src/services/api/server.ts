import { chmod, rm } from 'node:fs/promises';
import swagger from '@fastify/swagger';
import Fastify from 'fastify';
import { withNames } from '#core/state/peer-name.ts';
import { isRetiredRelease } from '#model/cluster-version.ts';
import { type ErrorCode, NotAllowed, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import { VERSION_HEADER } from '#model/wire.ts';
import type { ApiContext } from './context.ts';
import { registerJsonParser } from './json-body.ts';
import { compileSerializer, compileValidator, hiddenRoute, type Routes, TAGS, tagsOf } from './openapi.ts';
import { clusterRoutes } from './routes-cluster.ts';
import { replicaRoutes } from './routes-replicas.ts';
import { settingRoutes } from './routes-settings.ts';
import { logRoutes } from './routes-logs.ts';
import { moveRoutes } from './routes-moves.ts';
import { taskRoutes } from './routes-tasks.ts';
import type { FeatureService } from '../feature-service.ts';

// The client API: HTTP and JSON on a Unix socket (mode 0600) in the data directory. features/cluster/api-access serves
// the same routes over TCP, behind authentication.

const STATUS: Partial<Record<ErrorCode, number>> = {
  invalid_input: 400,
  unauthorized: 401,
  forbidden: 403,
  rate_limited: 429,
  not_found: 404,
  name_in_use: 409,
  already_exists: 409,
  refused: 409,
  busy: 503,
  no_master: 503,
  no_quorum: 503,
  not_master: 503,
  timeout: 504,
  unreachable: 502,
  image_missing: 409,
  too_large: 413,
  aborted: 499,
};

export interface ApiServer {
  readonly socketPath: string;
  close(): Promise<void>;
}

const unused = (): never => {
  throw new TaskOrgError('internal', 'a route has no schema compiler');
};

/** The routes, not listening anywhere yet. */
export async function createApi(ctx: ApiContext, features: readonly FeatureService[]): Promise<Routes> {
  const app: Routes = Fastify({
    logger: false,
    bodyLimit: LIMITS.rpcFrameBytes,
    forceCloseConnections: true,
    routerOptions: { maxParamLength: 128 },
    // Otherwise Fastify loads its default compilers, which are replaced below.
    schemaController: { compilersFactory: { buildValidator: unused, buildSerializer: unused } },
  });
  await app.register(swagger, {
    openapi: {
      openapi: '3.1.0',
      info: { title: 'task-org peer API', version: ctx.version, license: { name: 'Apache-2.0' } },
      components: { securitySchemes: { token: { type: 'http', scheme: 'bearer' } } },
      servers: [{ url: 'http://localhost' }],
      tags: Object.keys(TAGS).map((name) => ({ name })),
    },
    transform: ({ schema, url }) => ({ schema: { ...schema, tags: tagsOf(url) }, url }),
  });
  registerJsonParser(app);
  app.setValidatorCompiler(compileValidator);
  app.setSerializerCompiler(compileSerializer);
  app.setErrorHandler((cause, request, reply) => {
    const error = fromCause(cause, request.routeOptions.bodyLimit);
    // Fastify closes the connection after a body that it refuses. A client that still sends would never read why.
    if (error.code === 'too_large' || error.code === 'invalid_input') reply.removeHeader('connection');
    void reply.status(STATUS[error.code] ?? 500).send({
      error: {
        code: error.code,
        kind: error.kind,
        message: withNames(ctx.driver.peer.state(), error.message),
        ...(error.hint ? { hint: error.hint } : {}),
        ...(error instanceof NotAllowed && { missingGrants: error.missingGrants }),
        details: error.details,
      },
    });
  });
  app.addHook('onRequest', async ({ headers }, reply) => {
    // On the raw response, so that streamed answers have it too.
    reply.raw.setHeader(VERSION_HEADER, ctx.version);
    const version = /^task-org\/(\d+\.\d+\.\d+)/.exec(headers['user-agent'] ?? '')?.[1];
    if (version !== undefined && isRetiredRelease(version))
      throw new TaskOrgError('wrong_version', `this task-org (${version}) is too old for the peer (${ctx.version})`, {
        hint: `install ${ctx.version} on this machine`,
      });
  });
  app.setNotFoundHandler((request, reply) => {
    void reply.status(404).send({
      error: {
        code: 'not_found',
        message: `no route ${request.method} ${request.url}`,
        hint: 'GET /v1/openapi.json lists the routes',
        details: [],
      },
    });
  });
  for (const feature of features) feature.rootRoutes?.(app, ctx);
  await app.register(
    async (v1: Routes) => {
      clusterRoutes(v1, ctx);
      taskRoutes(v1, ctx);
      moveRoutes(v1, ctx);
      replicaRoutes(v1, ctx);
      logRoutes(v1, ctx);
      settingRoutes(v1, ctx);
      for (const feature of features) feature.routes?.(v1, ctx);
      v1.get('/openapi.json', hiddenRoute('public'), () => app.swagger());
    },
    { prefix: '/v1' },
  );
  const forMetrics = { ...hiddenRoute('viewer'), config: { role: 'viewer', purpose: 'metrics' } } as const;
  app.get('/metrics', forMetrics, async (request, reply) => {
    void reply.type('text/plain; version=0.0.4');
    const text = await ctx.metrics();
    // promtool rejects gauges with a counter's suffix. The Unix socket keeps them for programs that read them there.
    return request.socket.remoteAddress === undefined ? text : text.replaceAll(/^.*nodejs_active_\w+_total.*\n/gm, '');
  });
  return app;
}

export async function startApi(
  ctx: ApiContext,
  features: readonly FeatureService[],
  socketPath: string,
): Promise<ApiServer> {
  const app = await createApi(ctx, features);
  await app.ready();
  for (const feature of features) await feature.onApiReady?.();
  await rm(socketPath, { force: true });
  await app.listen({ path: socketPath });
  await chmod(socketPath, 0o600);
  return {
    socketPath,
    close: async () => {
      await app.close();
      await rm(socketPath, { force: true });
    },
  };
}

function fromCause(cause: unknown, bodyLimit: number): TaskOrgError {
  if (cause !== null && typeof cause === 'object' && 'validation' in cause) {
    const c = cause as {
      message?: string;
      validation: readonly { instancePath?: string; message?: string }[];
      validationContext?: string;
    };
    return new TaskOrgError('invalid_input', `the ${c.validationContext ?? 'request'} is not as expected`, {
      details: c.validation.map((v) => ({
        path: (v.instancePath ?? '').replaceAll('/', '.').replace(/^\./, ''),
        message: v.message ?? 'wrong',
      })),
    });
  }
  if (cause !== null && typeof cause === 'object' && 'statusCode' in cause) {
    const c = cause as { statusCode: number; message: string };
    if (c.statusCode === 413) return new TaskOrgError('too_large', `the body exceeds ${bodyLimit} bytes`);
    if (c.statusCode >= 400 && c.statusCode < 500) return new TaskOrgError('invalid_input', c.message);
  }
  return toTaskOrgError(cause);
}
