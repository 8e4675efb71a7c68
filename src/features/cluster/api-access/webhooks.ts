import { subtle } from 'node:crypto';
import type { IncomingMessage } from 'node:http';
import type { FastifyReply, FastifyRequest } from 'fastify';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { largeBodies } from '#services/api/json-body.ts';
import type { Routes } from '#services/api/openapi.ts';
import { clientAddress } from './client-address.ts';
import { type Credentials, TOKEN_FORMAT } from './credentials.ts';
import { ACCESS_LIMITS, type TokenRecord } from './model.ts';
import { createAttemptLimit } from './rate-limit.ts';

// A git server's webhook has an API token as its secret. GitLab sends the secret; GitHub, Gitea and Forgejo sign the body with it.

const HMAC = { name: 'HMAC', hash: 'SHA-256' };
/** A form is decoded on the event loop. Gitea lists only the last few commits of a push, so its forms are far smaller. */
const MAX_GITEA_FORM_BYTES = 1024 ** 2;

const refusal = (message: string): TaskOrgError =>
  new TaskOrgError('unauthorized', message, {
    hint: "the webhook's secret must be an API token of the role webhook: task-org api-token create NAME --role webhook",
  });

async function readBody(body: IncomingMessage, onChunk?: (chunk: Buffer) => void): Promise<void> {
  let sizeBytes = 0;
  // The connection stays open, so that the sender learns of the limit.
  for await (const chunk of body.iterator({ destroyOnReturn: false })) {
    sizeBytes += chunk.length;
    if (sizeBytes > ACCESS_LIMITS.webhookBytes) break;
    onChunk?.(chunk);
  }
  if (sizeBytes <= ACCESS_LIMITS.webhookBytes) return;
  body.resume();
  throw new TaskOrgError('too_large', `the request exceeds the limit of ${formatBytes(ACCESS_LIMITS.webhookBytes)}`);
}

/** The routes that `add` adds accept a webhook's credentials, and discard a body of any type. A signed request can be replayed. */
export function webhookRoutes(parent: Routes, add: (app: Routes) => void): void {
  void parent.register(async (app: Routes) => {
    app.removeAllContentTypeParsers();
    app.addContentTypeParser('*', (request: FastifyRequest) => readBody(request.raw));
    app.addHook('onRoute', (route) => {
      route.config = { ...route.config, purpose: 'webhook' };
    });
    add(app);
  });
}

/** The token in GitLab's header, or in the password of the webhook's URL. Another password may be meant for a reverse proxy. */
export function webhookToken({ headers }: FastifyRequest): string | undefined {
  const login = Buffer.from(/^Basic +(\S+)$/i.exec(headers.authorization ?? '')?.[1] ?? '', 'base64').toString();
  return [String(headers['x-gitlab-token']), login.slice(login.indexOf(':') + 1)].find((one) => TOKEN_FORMAT.test(one));
}

/** GitHub signs a form as it is sent. Gitea and Forgejo sign the JSON in its field `payload`. */
function signedPart({ headers }: FastifyRequest, body: Buffer<ArrayBuffer>): Buffer<ArrayBuffer> {
  const isGiteaForm = 'x-gitea-signature' in headers && headers['content-type']?.includes('x-www-form-urlencoded');
  if (!isGiteaForm || body.length > MAX_GITEA_FORM_BYTES) return body;
  return Buffer.from(new URLSearchParams(body.toString()).get('payload') ?? '');
}

/** Returns a function that reads a request's body, and finds the token that signed it. That throws unauthorized, rate_limited, too_large or busy. */
export function createSignatureCheck(
  credentials: Credentials,
): (request: FastifyRequest, reply: FastifyReply) => Promise<TokenRecord> {
  const countAttempt = createAttemptLimit(() => performance.now());
  const { onRequest: reserveMemory } = largeBodies(ACCESS_LIMITS.webhookBytes);
  return async (request, reply) => {
    const hex = /^sha256=([\da-f]{64})$/.exec(String(request.headers['x-hub-signature-256']))?.[1];
    if (hex === undefined) throw refusal('a token or a signature is required');
    const forgetAttempt = countAttempt(clientAddress(request));
    await reserveMemory(request, reply);
    const chunks: Buffer[] = [];
    await readBody(request.raw, (chunk) => chunks.push(chunk));
    const signed = signedPart(request, Buffer.concat(chunks));
    await credentials.catchUp();
    // A signature does not name its token, so each one is tried. A git server needs no higher role.
    const signers = credentials
      .list()
      .filter(({ kind, role }) => kind === 'token' && (role === 'webhook' || role === 'viewer'));
    for (const record of signers) {
      // HMAC replaces a key of more than 64 bytes by its hash (RFC 2104, section 2), and that hash is what the cluster stores of a token.
      const key = await subtle.importKey('raw', Buffer.from(record.hash, 'hex'), HMAC, false, ['verify']);
      if (!(await subtle.verify(HMAC, key, Buffer.from(hex, 'hex'), signed))) continue;
      forgetAttempt();
      return record;
    }
    throw refusal('the signature is wrong, or its token has expired or was revoked');
  };
}
