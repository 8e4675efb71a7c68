import { type Static, Type } from 'typebox';
import type { FieldIssue } from './errors.ts';
import { joinPath } from './schema-check.ts';

// The `domains` field of a task. The patterns admit no character that means anything in a Caddyfile.

const closed = { additionalProperties: false } as const;
const MAX_PER_TASK = 32;
const LABEL = '[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?';
/** The last label is not a number, so an IP address is no name. */
const NAME = new RegExp(`^(\\*\\.(?=.*\\.))?(${LABEL}\\.)*(?!\\d+$)${LABEL}$`);
const PATH = /^(\/(?!\.\.?(\/|$))[\w.~-]+)+$/;
const SHORT_FORM = 'NAME[:PORT][/PATH], such as shop.example.org:3000';

export const DomainName = Type.String({ pattern: NAME.source, maxLength: 253 });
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

export const TaskDomain = Type.Object(
  {
    name: DomainName,
    port: Port,
    path: Type.Optional(Type.String({ pattern: PATH.source, maxLength: 256 })),
    ...OPTIONS,
  },
  closed,
);
export type TaskDomain = Static<typeof TaskDomain>;

/** Since version 10. */
export const DOMAIN_SPEC_FIELDS = {
  domains: Type.Optional(Type.Array(TaskDomain, { minItems: 1, maxItems: MAX_PER_TASK })),
  /** The cluster runs it for the domains, and it needs no allow-list. No task document has this field. */
  managed: Type.Optional(Type.Literal(true)),
};

const LongForm = Type.Object(
  {
    name: Type.String({ maxLength: 600, description: 'A host name, or *.NAME for every name directly below it.' }),
    port: Type.Optional(Port),
    path: Type.Optional(Type.String({ maxLength: 256, description: 'Only requests below this path, such as /api.' })),
    ...OPTIONS,
  },
  closed,
);
type LongForm = Static<typeof LongForm>;

export const DOMAIN_DOCUMENT_FIELDS = {
  domains: Type.Optional(
    Type.Array(
      Type.Union([Type.String({ maxLength: 600 }), LongForm], {
        expected: 'NAME[:PORT][/PATH], or {name, port, path, directives, issuer}',
      }),
      { maxItems: MAX_PER_TASK, description: 'Names at which every machine serves it over HTTPS.' },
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

/** The long form's `name` may be a short form too. A string says what is wrong. */
function readDomain({ name: text, directives, issuer, ...given }: LongForm): TaskDomain | string {
  const [, host = '', port, path = ''] = /^([^\s:/%?#@\\]+?)\.?(?::(\d{1,5}))?(\/.*)?$/.exec(text) ?? [];
  // Gives lower case and Punycode.
  const name = URL.parse(`http://${host}`)?.hostname ?? '';
  if (!NAME.test(name) || name.length > 253) return `expected ${SHORT_FORM}, found '${text}'`;
  const domain = { name, port: given.port ?? Number(port ?? 80) };
  if (domain.port < 1 || domain.port > 65535) return `expected a port from 1 to 65535, found '${port}'`;
  const prefix = (given.path ?? path).replace(/\/\*?$/, '');
  if (prefix !== '' && !PATH.test(prefix))
    return `expected a path of letters, digits, _ . ~ and -, such as /api, found '${prefix}'`;
  if (directives !== undefined && !hasBalancedBraces(directives))
    return 'the braces of its directives do not match; give only what goes inside a site block';
  return {
    ...domain,
    ...(prefix && { path: prefix }),
    ...(directives?.trim() && { directives }),
    ...(issuer && { issuer }),
  };
}

/** Keeps directives inside their domain's block. Quoted text, here-documents and comments do not count. */
function hasBalancedBraces(directives: string): boolean {
  let depth = 0;
  for (const [token] of directives.matchAll(/"(?:\\[\s\S]|[^"\\])*"|`[^`]*`|<<([\w-]+)\r?\n[\s\S]*?\1|#.*|\S+/g)) {
    if (/^["`]?[{}]["`]?$/.test(token)) depth += token.includes('{') ? 1 : -1;
    if (depth < 0) return false;
  }
  return depth === 0;
}

export function readDomains(
  doc: Static<Type.TObject<typeof DOMAIN_DOCUMENT_FIELDS>>,
  issues: FieldIssue[],
): { domains?: TaskDomain[] } {
  const domains: TaskDomain[] = [];
  for (const [i, entry] of (doc.domains ?? []).entries()) {
    if (entry === null) continue;
    const domain = readDomain(typeof entry === 'string' ? { name: entry } : entry);
    if (typeof domain === 'string') issues.push({ path: joinPath('domains', i), message: domain });
    else if (domains.some((other) => domainKey(other) === domainKey(domain)))
      issues.push({ path: joinPath('domains', i), message: `${domainKey(domain)} is given twice` });
    else domains.push(domain);
  }
  return domains.length > 0 ? { domains } : {};
}
