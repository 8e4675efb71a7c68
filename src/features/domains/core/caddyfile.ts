import { type Endpoint, formatEndpoint } from '../../../model/endpoint.ts';
import type { TaskDomain } from '../../../model/task-domains.ts';
import { CONTROL_DIRECTORY, HEALTH_PATH } from '../model.ts';

// The proxy's configuration. It names no replica, so neither an update nor a failover reloads it. See ../README.md.

export const ADMIN_ADDRESS = `unix/${CONTROL_DIRECTORY}/admin.sock`;

export interface Site extends Pick<TaskDomain, 'name' | 'port' | 'path' | 'directives'> {
  /** The DNS name of its replicas. Absent: it answers 503. */
  readonly upstream?: string;
}

export interface ProxyInput {
  readonly clusterId: string;
  readonly sites: readonly Site[];
  /** The cluster's DNS server on this machine. */
  readonly resolver: Endpoint;
  readonly thumbprint: string | undefined;
}

const reverseProxy = (matcher: string, { upstream, port }: Site, resolver: Endpoint, keepalive: string): string =>
  `reverse_proxy ${matcher} {
    dynamic a ${upstream}. ${port} {
      refresh 200ms
      resolvers ${formatEndpoint(resolver)}
    }
    lb_try_duration 30s
    lb_try_interval 200ms
    stream_close_delay 24h
    transport http {
      dial_timeout 1s
      keepalive ${keepalive}
    }
  }`;

/**
 * Only GET is sent again after a connection broke. Other requests reuse only a connection that has just answered, so that a dead machine
 * gets none later. Without any reuse their throughput is halved.
 */
function handlers(site: Site, resolver: Endpoint): string {
  const proxies = [reverseProxy('@task-org-get', site, resolver, '2m'), reverseProxy('*', site, resolver, '100ms')];
  return [site.directives ?? '', ...(site.upstream === undefined ? ['error 503'] : proxies)].join('\n');
}

/** The directives of the name without a path stand in the site block, where those that concern a whole site are allowed. */
function siteBlock(name: string, sites: readonly Site[], resolver: Endpoint): string {
  const root = sites.find(({ path }) => path === undefined);
  const prefixes = sites
    .filter((site) => site !== root)
    .sort((a, b) => (b.path?.length ?? 0) - (a.path?.length ?? 0))
    .map(
      (site, i) =>
        `@task-org-${i} path ${site.path} ${site.path}/*\nhandle @task-org-${i} {\n${handlers(site, resolver)}\n}`,
    );
  const rest = root ? handlers(root, resolver) : 'error 404';
  return [`https://${name} {`, '@task-org-get method GET', ...prefixes, rest, '}'].join('\n');
}

export function caddyfile({ clusterId, sites, resolver, thumbprint }: ProxyInput): string {
  const byName = Map.groupBy(sites, ({ name }) => name);
  return `{
  admin ${ADMIN_ADDRESS}
  persist_config off
  auto_https off
  servers {
    protocols h1 h2
  }
}
http:// {
  @challenge path_regexp challenge ^/\\.well-known/acme-challenge/([A-Za-z0-9_-]+)$
  @served host ${[...byName.keys()].join(' ') || 'none.invalid'}
  route {
    respond ${HEALTH_PATH} ${JSON.stringify(clusterId)} 200
    ${thumbprint === undefined ? '' : `respond @challenge {re.challenge.1}.${thumbprint}`}
    redir @served https://{host}{uri} 308
    respond 404
  }
}
https:// {
  respond 404
}
${Array.from(byName, ([name, own]) => siteBlock(name, own, resolver)).join('\n')}
`;
}
