import type { FieldIssue } from './errors.ts';
import { joinPath } from './schema-check.ts';
import type { TaskDocument } from './task-document-schema.ts';
import { DOMAIN_NAME, DOMAIN_PATH, type DomainDocument, domainKey, type TaskDomain } from './task-domains.ts';

const SHORT_FORM = 'NAME[:PORT][/PATH], such as shop.example.org:3000';

/** The long form's `name` may be a short form too. A string says what is wrong. */
function readDomain({ name: text, directives, issuer, ...given }: DomainDocument): TaskDomain | string {
  const [, host = '', port, path = ''] = /^([^\s:/%?#@\\]+?)\.?(?::(\d{1,5}))?(\/.*)?$/.exec(text) ?? [];
  // Gives lower case and Punycode.
  const name = URL.parse(`http://${host}`)?.hostname ?? '';
  if (!DOMAIN_NAME.test(name) || name.length > 253) return `expected ${SHORT_FORM}, found '${text}'`;
  const domain = { name, port: given.port ?? Number(port ?? 80) };
  if (domain.port < 1 || domain.port > 65535) return `expected a port from 1 to 65535, found '${port}'`;
  const prefix = (given.path ?? path).replace(/\/\*?$/, '');
  if (prefix !== '' && !DOMAIN_PATH.test(prefix))
    return `expected a path of letters, digits, _ . ~ and -, such as /api, found '${prefix}'`;
  if (/^[ \t]*bind\s/m.test(directives ?? '')) return 'all domains share their listeners; leave out the directive bind';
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

export function readDomains(doc: Pick<TaskDocument, 'domains'>, issues: FieldIssue[]): { domains?: TaskDomain[] } {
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
