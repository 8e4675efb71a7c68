import type { FastifyInstance, FastifyReply, FastifyRequest } from 'fastify';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { checkJsonShape } from '#model/json-shape.ts';
import { LIMITS } from '#model/limits.ts';
import { decodeValidText } from '#model/plain-text.ts';
import { parseJsonWithSource } from '#model/schema-coerce.ts';
import { checkedBodies, isDocumentBody } from './openapi.ts';

declare module 'fastify' {
  interface FastifyContextConfig {
    /** Parses and checks a body above the usual limit, off the event loop. Without it, such a body may hold only long texts. */
    parseLarge?: (text: string) => Promise<object>;
  }
}

/** Each value of a document takes at least two bytes of a command, which has 64 KiB. */
const DOCUMENT_VALUES = 32 * 1024;
/** Each request with a large limit counts as at least this, which bounds their number. */
const MIN_BODY_BYTES = 128 * 1024;

/** Fastify's JSON parser with limits on the shape. In task documents numbers keep their spelling, for the fields that are text. */
export function registerJsonParser(app: FastifyInstance): void {
  const parse = app.getDefaultJsonParser('error', 'error');
  app.addContentTypeParser<Buffer>('application/json', { parseAs: 'buffer' }, (request, body, done) => {
    let text: string;
    try {
      text = decodeValidText(body, 'body');
    } catch (error) {
      return done(error as Error);
    }
    const { schema, config } = request.routeOptions;
    const [isLarge, isDocument] = [text.length > LIMITS.rpcFrameBytes, isDocumentBody(schema?.body)];
    if (isLarge && config.parseLarge)
      return void config.parseLarge(text).then((value) => {
        checkedBodies.add(value);
        done(null, value);
      }, done);
    try {
      checkJsonShape(text, isLarge || isDocument ? DOCUMENT_VALUES : Number.POSITIVE_INFINITY);
    } catch (error) {
      return done(error as Error);
    }
    void parse(request, text, (error: Error | null, value?: unknown) => {
      if (error) done(error);
      else done(null, isDocument ? parseJsonWithSource(text) : value);
    });
  });
}

/** Options of a route whose bodies may be large. The limit also applies to all of its requests in progress, before any is read. */
export function largeBodies(bodyLimit: number) {
  let inProgressBytes = 0;
  const onRequest = async (request: FastifyRequest, reply: FastifyReply): Promise<void> => {
    const bytes = Math.max(MIN_BODY_BYTES, Number(request.headers['content-length'] ?? bodyLimit >> 2));
    if (bytes > bodyLimit)
      throw new TaskOrgError('too_large', `the request exceeds the limit of ${formatBytes(bodyLimit)}`);
    if (inProgressBytes + bytes > bodyLimit)
      throw new TaskOrgError('busy', 'busy: too many uploads are in progress', {
        retryable: true,
        hint: 'try again later',
      });
    inProgressBytes += bytes;
    reply.raw.once('close', () => {
      inProgressBytes -= bytes;
    });
  };
  return { bodyLimit, onRequest };
}
