import { type Endpoint, formatEndpoint } from '#model/endpoint.ts';
import type { TaskDomain } from '#model/task-domains.ts';
import { PAGE_SOCKET } from '#features/cluster/api-access/model.ts';
import { CONTROL_DIRECTORY, HEALTH_PATH } from '../model.ts';

// The proxy's configuration. It names no replica, so neither an update nor a failover reloads it. See ../README.md.

export const ADMIN_ADDRESS = `unix/${CONTROL_DIRECTORY}/admin.sock`;

/** Caddy uses the certificate with this name when no other certificate fits a handshake. */
export const FALLBACK_NAME = 'task-org.invalid';

export interface Site extends Pick<TaskDomain, 'name' | 'port' | 'path' | 'directives'> {
  /** The DNS name of its replicas. Absent: it answers 503. */
  readonly upstream?: string;
  readonly isPage?: true;
  /** It answers only clients on the machine's loopback. */
  readonly isLocal?: true;
}

export interface ProxyInput {
  readonly clusterId: string;
  readonly sites: readonly Site[];
  /** The cluster's DNS server on this machine. */
  readonly resolver: Endpoint;
  readonly thumbprint?: string | undefined;
  readonly trustedProxies?: readonly string[] | undefined;
}

const reverseProxy = (matcher: string, { upstream, port }: Site, input: ProxyInput, keepalive: string): string =>
  `reverse_proxy ${matcher} {
    dynamic a ${upstream}. ${port} {
      refresh 200ms
      resolvers ${formatEndpoint(input.resolver)}
    }
    ${input.trustedProxies ? 'header_up X-Forwarded-For {client_ip}' : ''}
    lb_try_duration 30s
    lb_try_interval 200ms
    stream_close_delay 24h
    transport http {
      dial_timeout 1s
      keepalive ${keepalive}
    }
  }`;

/** A request waits for an agent that is restarting. The agent closes idle connections, so none is kept. */
const PAGE_PROXY = `reverse_proxy unix/${CONTROL_DIRECTORY}/${PAGE_SOCKET} {
    header_up X-Forwarded-For {client_ip}
    lb_try_duration 5s
    transport http {
      keepalive off
    }
  }`;

/**
 * Only GET is sent again after a connection broke. Other requests reuse only a connection that has just answered, so that a dead machine
 * gets none later. Without any reuse their throughput is halved.
 */
function handlers(site: Site, input: ProxyInput): string {
  if (site.isPage) return PAGE_PROXY;
  const proxies = [reverseProxy('@task-org-get', site, input, '2m'), reverseProxy('*', site, input, '100ms')];
  return [site.directives ?? '', ...(site.upstream === undefined ? ['error 503'] : proxies)].join('\n');
}

/** The directives of the name without a path stand in the site block, where those that concern a whole site are allowed. */
function siteBlock(name: string, sites: readonly Site[], input: ProxyInput): string {
  const root = sites.find(({ path }) => path === undefined);
  const prefixes = sites
    .filter((site) => site !== root)
    .sort((a, b) => (b.path?.length ?? 0) - (a.path?.length ?? 0))
    .map(
      (site, i) =>
        `@task-org-${i} path ${site.path} ${site.path}/*\nhandle @task-org-${i} {\n${handlers(site, input)}\n}`,
    );
  const rest = root ? handlers(root, input) : 'error 404';
  return [`https://${name} {`, '@task-org-get method GET', ...prefixes, rest, '}'].join('\n');
}

/** Directives that give the task a header, which it may trust. */
const SETS_REQUEST_HEADER = /\b(forward_auth|request_header|header_up)\b/;

/**
 * Returns JSON routes that go before all others, on both ports. A Caddyfile has no such place: it sorts a site's directives
 * by their kind, so a user's `redir` or `basic_auth` would come first.
 */
export function firstRoutes({ sites, thumbprint, trustedProxies }: ProxyInput): object[] {
  const challenge = {
    match: [{ path_regexp: { name: 'challenge', pattern: '^/\\.well-known/acme-challenge/([A-Za-z0-9_-]+)$' } }],
    handle: [{ handler: 'static_response', body: `{http.regexp.challenge.1}.${thumbprint}` }],
  };
  // CGI, PHP and WSGI read `_` in a header's name as `-`, and PHP also `.`.
  const aliases = ['X_Forwarded*', 'X.Forwarded*', 'X-Forwarded_*', 'X-Forwarded.*', 'Remote_*', 'Remote.*'];
  const guarded = new Set(
    sites.flatMap(({ name, directives = '' }) => (SETS_REQUEST_HEADER.test(directives) ? name : [])),
  );
  const everyAlias = {
    match: [{ host: [...guarded] }],
    handle: [{ handler: 'headers', request: { delete: ['*_*', '*.*'] } }],
  };
  // A trusted proxy passes on what its own client claimed, and Caddy would keep that.
  const request = trustedProxies
    ? {
        delete: [...aliases, 'X-Forwarded-Host', 'X-Forwarded-Proto'],
        set: { 'X-Forwarded-For': ['{http.vars.client_ip}'] },
      }
    : { delete: aliases };
  const notLocal = {
    match: sites
      .filter(({ isLocal }) => isLocal)
      .map(({ name, path }) => ({
        host: [name],
        ...(path && { path: [path, `${path}/*`] }),
        not: [{ remote_ip: { ranges: ['127.0.0.1', '::1'] } }],
      })),
    handle: [{ handler: 'static_response', abort: true }],
  };
  return [
    ...(thumbprint === undefined ? [] : [challenge]),
    ...(notLocal.match.length === 0 ? [] : [notLocal]),
    ...(guarded.size === 0 ? [] : [everyAlias]),
    { handle: [{ handler: 'headers', request }] },
  ];
}

export function caddyfile(input: ProxyInput): string {
  const { clusterId, sites, trustedProxies } = input;
  const byName = Map.groupBy(sites, ({ name }) => name);
  return `{
  admin ${ADMIN_ADDRESS}
  persist_config off
  auto_https off
  fallback_sni ${FALLBACK_NAME}
  servers {
    protocols h1 h2
    ${trustedProxies ? `trusted_proxies static ${trustedProxies.join(' ')}\ntrusted_proxies_strict` : ''}
  }
}
http:// {
  @served host ${[...byName.keys()].join(' ') || 'none.invalid'}
  route {
    respond ${HEALTH_PATH} ${JSON.stringify(clusterId)} 200
    redir @served https://{host}{uri} 308
    respond 404
  }
}
https:// {
  respond 404
}
${Array.from(byName, ([name, own]) => siteBlock(name, own, input)).join('\n')}
`;
}
