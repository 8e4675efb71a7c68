import type { IncomingMessage, ServerResponse } from 'node:http';
import fastJson from 'fast-json-stringify';
import type { FastifyBaseLogger, FastifyInstance, FastifyTypeProvider, RawServerDefault } from 'fastify';
import { type Static, type TSchema, Type } from 'typebox';
import { Compile } from 'typebox/compile';
import { Closed } from '#model/closed.ts';
import { TaskDocument } from '#model/task-document-schema.ts';
import type { Permit } from './context.ts';
import { ErrorView } from './schemas.ts';

// How routes describe themselves: one schema each for the check, the OpenAPI document and the client's types.

declare module 'fastify' {
  interface FastifyRequest {
    /** Set by features/cluster/api-access for a token that is limited to stacks. */
    permit?: Permit;
    /** Set by the same for a role below operator, and applied to its answer. A route that streams must apply it to each item. */
    redact?: <T>(answer: T) => T;
  }
}

/** A body that its route checks itself (task documents, streams): described here, not validated. */
const CHECKED_BY_ROUTE = 'x-checked-by-route';

/** The groups of the OpenAPI document, each with the first path segments below /v1 that belong to it. */
export const TAGS = {
  Tasks: ['tasks', 'publish', 'submissions', 'terminals', 'stats'],
  Stacks: ['stacks', 'mounts', 'moves', 'git', 'copies'],
  Data: [
    'backups',
    'volumes',
    'named-volumes',
    'live-folders',
    'images',
    'export',
    'import',
    'offsite',
    'trash',
    'disk-usage',
  ],
  Secrets: ['secrets', 'configs'],
  Jobs: ['jobs', 'job-inputs', 'job-schedules', 'scheduler', 'code'],
  Chains: ['chains', 'chain-plans'],
  Strategies: ['strategies', 'architectures', 'architecture-instances'],
  Network: ['network', 'networks', 'resolve', 'domains', 'address'],
  Cluster: [
    'version',
    'cluster',
    'config',
    'settings',
    'nodes',
    'operations',
    'tokens',
    'pending-nodes',
    'pairing',
    'leave',
  ],
  Access: [
    'api-tokens',
    'session',
    'sign-in-links',
    'sign-in-codes',
    'download-links',
    'users',
    'devices',
    'endpoints',
    'ca',
    'audit',
    'allow',
  ],
  Monitoring: ['events', 'watch', 'telemetry', 'webhooks'],
};
export const tagsOf = (url: string): string[] =>
  Object.entries(TAGS).flatMap(([tag, segments]) => (segments.includes(url.split('/')[2] ?? '') ? tag : []));

const ERRORS = { '4xx': ErrorView, '5xx': ErrorView };
export const TaskParam = Type.Object({
  task: Type.String({ description: 'name, id, or a unique start or end of the id (6 characters or more)' }),
});
export const NodeParam = Type.Object({
  node: Type.String({ description: 'name, id, or a unique start or end of the id (6 characters or more)' }),
});
/** A query string or a body; unknown names are refused. */
export const fields = Closed;
export const flag = (description: string) => Type.Optional(Type.Boolean({ description }));

interface TypesFromSchemas extends FastifyTypeProvider {
  readonly validator: this['schema'] extends TSchema ? Static<this['schema']> : unknown;
}

/** Where routes are added. A handler's `params`, `query` and `body` have the types of its route's schemas. */
export type Routes = FastifyInstance<
  RawServerDefault,
  IncomingMessage,
  ServerResponse,
  FastifyBaseLogger,
  TypesFromSchemas
>;

interface RouteDetails {
  readonly params?: TSchema;
  readonly querystring?: TSchema;
  readonly body?: TSchema;
  readonly description?: string;
  /** Default: every method but GET and HEAD is audited. */
  readonly audit?: boolean;
  /** Of the answer; 200 by default. */
  readonly status?: number;
  /** Schemas of failures by status, in place of the usual ones. */
  readonly errors?: object;
}

/** A route's options. `role`: the least that may call it over the network. `answer`: null if the handler writes it by itself. */
export function route<const Role extends string, Details extends RouteDetails>(
  role: Role,
  summary: string,
  answer: object | null,
  details: Details = {} as Details,
) {
  const { audit, status = 200, errors = ERRORS, ...request } = details;
  return {
    config: { role, ...(audit !== undefined && { audit }) },
    schema: { summary, ...request, ...(answer && { response: { [status]: answer, ...errors } }) },
  };
}

/** Options for a route that takes a request without a body as one with an empty object. */
export const OPTIONAL_BODY = {
  preValidation: (request: { body: unknown }, _reply: unknown, done: () => void): void => {
    request.body ||= {};
    done();
  },
};

/** The options of a route that the OpenAPI document leaves out. */
export const hiddenRoute = <const Role extends string>(role: Role) => ({ config: { role }, schema: { hide: true } });

/** A body or answer that is a stream of bytes. */
export const bytesOf = (contentType: string, description: string) => ({
  description,
  content: { [contentType]: { schema: { type: 'string', format: 'binary', [CHECKED_BY_ROUTE]: true } } },
});

const JSON_SCHEMA_WORDS = new Set([
  'type',
  'properties',
  'required',
  'items',
  'anyOf',
  'const',
  'pattern',
  'minimum',
  'maximum',
  'minLength',
  'maxLength',
  'minItems',
  'maxItems',
  'description',
  'examples',
  'additionalProperties',
  'patternProperties',
]);

/** The task document's schema without the words only our own checker knows. */
function plain(schema: unknown, isWord = true): unknown {
  if (Array.isArray(schema)) return schema.map((s) => plain(s));
  if (schema === null || typeof schema !== 'object') return schema;
  return Object.fromEntries(
    Object.entries(schema)
      .filter(([key]) => !isWord || JSON_SCHEMA_WORDS.has(key))
      .map(([key, value]) => [
        key,
        key === 'properties' || key === 'patternProperties' ? plain(value, false) : plain(value),
      ]),
  );
}

/** Bodies that a worker has checked against their route's schema. */
export const checkedBodies = new WeakSet<object>();

const documentBodies = new Set<unknown>();
export const isDocumentBody = (schema: unknown): boolean => documentBodies.has(schema);

/** A body that people write. Its route must pass it through `coerceValue`, and check it. */
export function documentBody(schema: TSchema): Record<string, unknown> {
  const body = { ...(plain(schema) as Record<string, unknown>), [CHECKED_BY_ROUTE]: true };
  documentBodies.add(body);
  return body;
}
export const TaskDocumentBody = documentBody(TaskDocument);

/** Query strings are text: `true` and `false` become truth values and decimal numbers numbers, where the schema wants them. */
function fromText(schema: Record<string, unknown>, data: unknown): unknown {
  const properties = (schema.properties ?? {}) as Record<string, { readonly type?: unknown }>;
  if (data === null || typeof data !== 'object') return data;
  return Object.fromEntries(
    Object.entries(data).map(([key, value]: [string, unknown]) => {
      const type = Object.hasOwn(properties, key) ? properties[key]?.type : undefined;
      if (type === 'boolean' && (value === 'true' || value === 'false')) return [key, value === 'true'];
      if ((type === 'integer' || type === 'number') && typeof value === 'string' && /^-?\d+(\.\d+)?$/.test(value))
        return [key, Number(value)];
      return [key, value];
    }),
  );
}

/** Fastify's serializer (an answer has the fields of its schema, and no others), made when first used as the validators are. */
export function compileSerializer({ schema }: { readonly schema: unknown }): (answer: unknown) => string {
  let serialize: ((answer: unknown) => string) | undefined;
  return (answer) => {
    serialize ??= fastJson(withoutChoices(schema) as Parameters<typeof fastJson>[0]);
    return serialize(answer);
  };
}

/**
 * For each choice that a schema leaves (`anyOf`) the serializer makes validators, all at its first answer: on a busy machine they held the
 * agent up for most of a second. What is no object or list needs none, nor does one that may be null.
 */
export function withoutChoices(schema: unknown): unknown {
  if (Array.isArray(schema)) return schema.map(withoutChoices);
  if (schema === null || typeof schema !== 'object') return schema;
  const { anyOf } = schema as { readonly anyOf?: readonly { readonly type?: unknown }[] };
  if (anyOf === undefined)
    return Object.fromEntries(Object.entries(schema).map(([key, value]) => [key, withoutChoices(value)]));
  const shaped = anyOf.filter(({ type }) => type === 'object' || type === 'array');
  if (shaped.length === 0) return {};
  const isNullable = shaped.length === 1 && anyOf.length === 2 && anyOf.some(({ type }) => type === 'null');
  return isNullable ? { ...(withoutChoices(shaped[0]) as object), nullable: true } : schema;
}

/** What the schema at that JSON pointer expects, if it says so in words. */
function describePattern(root: TSchema, pointer: string): string | undefined {
  let node: unknown = root;
  for (const key of pointer.split('/').slice(1)) node = (node as Record<string, unknown> | undefined)?.[key];
  const expected = (node as { readonly expected?: string } | undefined)?.expected;
  return expected && `expected ${expected}`;
}

/**
 * Fastify's validator: query strings and path parameters are converted from text first, bodies must be as they are. Made when first
 * used: those of all routes together would be a tenth of the agent's start.
 */
export function compileValidator({ schema, httpPart }: { readonly schema: unknown; readonly httpPart?: string }) {
  const s = schema as TSchema & Record<string, unknown>;
  if (s[CHECKED_BY_ROUTE] === true) return () => true;
  let compiled: ReturnType<typeof Compile> | undefined;
  return (data: unknown) => {
    compiled ??= Compile(s);
    const check = compiled;
    const value: unknown = httpPart === 'body' ? data : fromText(s, data);
    if (checkedBodies.has(value as object) || check.Check(value)) return { value };
    const found = [...check.Errors(value)].slice(0, 16);
    return {
      error: found.map((e) => ({
        keyword: e.keyword,
        instancePath: e.instancePath,
        schemaPath: e.schemaPath,
        params: e.params as Record<string, unknown>,
        message: (e.keyword === 'pattern' && describePattern(s, e.schemaPath)) || e.message,
      })),
    };
  };
}
