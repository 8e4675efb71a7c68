import { type Static, Type } from 'typebox';
import { Closed } from './closed.ts';

// The `domains` field of a task. The patterns admit no character that means anything in a Caddyfile.

const MAX_PER_TASK = 32;
const LABEL = '[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?';
/** The last label is not a number, so an IP address is no name. */
export const DOMAIN_NAME = new RegExp(`^(\\*\\.(?=.*\\.))?(${LABEL}\\.)*(?!\\d+$)${LABEL}$`);
export const DOMAIN_PATH = /^(\/(?!\.\.?(\/|$))[\w.~-]+)+$/;

export const DomainName = Type.String({ pattern: DOMAIN_NAME.source, maxLength: 253 });
const Port = Type.Integer({
  minimum: 1,
  maximum: 65535,
  description: 'Port on which the task serves HTTP; 80 by default.',
});
const OPTIONS = {
  directives: Type.Optional(Type.String({ maxLength: 8192, description: 'Caddyfile directives for this domain.' })),
  issuer: Type.Optional(
    Type.Union([Type.Literal('acme'), Type.Literal('cluster')], {
      expected: 'one of acme, cluster',
      description:
        "Who issues its certificate. By default the cluster's CA for a private name, and otherwise the ACME CA.",
    }),
  ),
};

export const TaskDomain = Closed({
  name: DomainName,
  port: Port,
  path: Type.Optional(Type.String({ pattern: DOMAIN_PATH.source, maxLength: 256 })),
  ...OPTIONS,
});
export type TaskDomain = Static<typeof TaskDomain>;

/** Since version 10. */
export const DOMAIN_SPEC_FIELDS = {
  domains: Type.Optional(Type.Array(TaskDomain, { minItems: 1, maxItems: MAX_PER_TASK })),
  /** The cluster runs it for the domains, and it needs no allow-list. No task document has this field. */
  managed: Type.Optional(Type.Literal(true)),
};

const LongForm = Closed({
  name: Type.String({ maxLength: 600, description: 'A host name, or *.NAME for every name directly below it.' }),
  port: Type.Optional(Port),
  path: Type.Optional(Type.String({ maxLength: 256, description: 'Only requests below this path, such as /api.' })),
  ...OPTIONS,
});
export type DomainDocument = Static<typeof LongForm>;

export const DOMAIN_DOCUMENT_FIELDS = {
  domains: Type.Optional(
    Type.Array(
      Type.Union([Type.String({ maxLength: 600 }), LongForm], {
        expected: 'NAME[:PORT][/PATH], or {name, port, path, directives, issuer}',
      }),
      { maxItems: MAX_PER_TASK, description: 'Names at which every machine of its site serves it over HTTPS.' },
    ),
  ),
};

export const CertificateProblem = Type.Object({
  name: Type.String({ description: 'of a domain' }),
  kind: Type.Enum(['expiring', 'failed']),
  message: Type.String(),
});
export type CertificateProblem = Static<typeof CertificateProblem>;

/** What a domain is known by. Caddy matches paths without regard to case. */
export const domainKey = ({ name, path = '' }: Pick<TaskDomain, 'name' | 'path'>): string => name + path.toLowerCase();

/** Whether `pattern` is this name, or a wildcard that matches it. */
export const coversName = (pattern: string, name: string): boolean =>
  pattern === name || pattern === name.replace(/^[^.]+/, '*');
