import type { FastifyInstance } from 'fastify';
import { TaskOrgError } from '../../model/errors.ts';
import { MAX_DEPTH, parseJsonWithSource } from '../../model/schema-coerce.ts';
import { isDocumentBody } from './openapi.ts';

/** Fastify's JSON parser with a nesting limit. In task documents numbers keep their spelling, for the fields that are text. */
export function registerJsonParser(app: FastifyInstance): void {
  const parse = app.getDefaultJsonParser('error', 'error');
  app.addContentTypeParser<string>('application/json', { parseAs: 'string' }, (request, body, done) => {
    const text = body.replace(/^\ufeff+/, '');
    void parse(request, text, (error: Error | null, value?: unknown) => {
      if (error) done(error);
      else if (isDeeperThan(value, MAX_DEPTH))
        done(new TaskOrgError('invalid_input', `the body is nested too deeply: the limit is ${MAX_DEPTH} levels`));
      else done(null, isDocumentBody(request.routeOptions.schema?.body) ? parseJsonWithSource(text) : value);
    });
  });
}

const isDeeperThan = (value: unknown, levels: number): boolean =>
  typeof value === 'object' &&
  value !== null &&
  (levels === 0 || Object.values(value).some((item) => isDeeperThan(item, levels - 1)));
