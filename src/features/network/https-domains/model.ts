import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { taskId } from '#model/ids.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { DOMAIN_NAME, domainKey, type TaskDomain } from '#model/task-domains.ts';
import { SecretName } from '#model/task-secrets.ts';
import type { PageHosts } from '#features/cluster/api-access/model.ts';
import { ADDRESS_TASK } from './core/names.ts';

export { ADDRESS_TASK };

export const DOMAINS_VERSION = 10;
/** This records version added `holdAddress`. */
export const CLUSTER_ADDRESS_VERSION = 11;
export const MAX_DOMAINS = 500;
export const PROXY_TASK = 'task-org-proxy';
/** The tests run this version. Patch releases of Caddy change behaviour: 2.11.4 drops request headers with `_` in their name. */
export const DEFAULT_IMAGE = 'caddy:2.11.2';
/** Release 0.4.0 used this image by default. */
export const UNPINNED_IMAGE = 'caddy:2.11';
export const DEFAULT_LEGO_IMAGE = 'goacme/lego:v4.35.2';
export const DEFAULT_ACME_URL = 'https://acme-v02.api.letsencrypt.org/directory';
export const PROXY_PORTS: readonly number[] = [80, 443];
/** Where the proxy finds its start configuration and opens its admin socket. */
export const CONTROL_DIRECTORY = '/run/task-org';
/** In the peer's data directory. */
export const DATA_DIRECTORY = 'caddy';
/** What is mounted at `CONTROL_DIRECTORY`. */
export const CONTROL_SOURCE = `${DATA_DIRECTORY}/control`;
export const METHOD_CHECK = 'domains.check';
export const METHOD_PUBLISH = 'domains.publish';
/** Every proxy answers it on port 80, for any name, with the cluster's id. */
export const HEALTH_PATH = '/.well-known/task-org';

/** Cluster-wide. An absent field has its default. */
export const DomainSettings = Closed({
  image: Type.Optional(Type.String({ pattern: '^\\S{1,512}$', description: 'the image of Caddy' })),
  acmeUrl: Type.Optional(Type.String({ pattern: '^https://\\S{1,512}$', description: "the ACME CA's directory" })),
  acmeRoot: Type.Optional(
    Type.String({ maxLength: 16_384, description: "PEM with which the CA's own address is trusted" }),
  ),
  email: Type.Optional(
    Type.String({ pattern: '^[^\\s@,]{1,64}@[^\\s@,]{1,190}$', description: 'the contact for the CA' }),
  ),
  address: Type.Optional(Type.String({ maxLength: 64, description: 'a floating IPv4 address of the LAN' })),
  holdAddress: Type.Optional(Type.Literal(true, { description: 'hold the address also while there is no domain' })),
  trustedProxies: Type.Optional(
    Type.Array(Str(64), {
      minItems: 1,
      maxItems: 256,
      description: "addresses or CIDR ranges of the proxies in front, whose X-Forwarded-For gives the client's address",
    }),
  ),
  hook: Type.Optional(Type.String({ maxLength: 64, description: 'the task that updates DNS' })),
  challenge: Type.Optional(
    Type.Enum(['http', 'dns'], { description: 'how the CA validates names other than wildcards' }),
  ),
  dnsProvider: Type.Optional(
    Type.String({ pattern: '^[a-z0-9][a-z0-9-]{0,63}$', description: "lego's code of the DNS provider" }),
  ),
  dnsSecret: Type.Optional(SecretName),
  dnsResolver: Type.Optional(Type.String({ maxLength: 64, description: 'a resolver that sees public DNS' })),
  legoImage: Type.Optional(Type.String({ pattern: '^\\S{1,512}$', description: 'the image of lego 4' })),
  eabKeyId: Type.Optional(Type.String({ pattern: '^\\S{1,512}$', description: 'for external account binding' })),
  eabSecret: Type.Optional(SecretName),
});
export type DomainSettings = Static<typeof DomainSettings>;

export const SETTINGS_ID = 'cluster';
export const domainSettings = defineRecord({
  prefix: 'domain-settings',
  schema: DomainSettings,
  exportedSince: DOMAINS_VERSION,
});
export const settingsOf = (state: ClusterState): DomainSettings => domainSettings.get(state, SETTINGS_ID) ?? {};

/** An upgraded cluster keeps its running image as the default, because a change interrupts clients and may need a registry. */
export function defaultImageOf(state: ClusterState): string {
  const isUnpinned = (name: string): boolean => taskNamed(state, name)?.spec.image === UNPINNED_IMAGE;
  return [PROXY_TASK, ADDRESS_TASK].some(isUnpinned) ? UNPINNED_IMAGE : DEFAULT_IMAGE;
}

export const imageOf = (state: ClusterState): string => settingsOf(state).image ?? defaultImageOf(state);

/** By task name: the digest of the spec that the cluster last gave a managed task. A rollback leaves it, so nothing is tried twice. */
export const managedSpecs = defineRecord({ prefix: 'domain-task', schema: Str(128) });

export interface Route extends TaskDomain {
  /** `NAME` or `NAME/PATH`. */
  readonly key: string;
  readonly task: TaskRecord;
  /** The web page, which each proxy gets from its own machine's agent. `task` is the proxy. */
  readonly isPage?: true;
}

export const PublishedPage = Closed({
  domain: Type.Optional(Type.String({ pattern: `^(?=[^*]+\\.)${DOMAIN_NAME.source.slice(1)}`, maxLength: 253 })),
  atAddress: Type.Boolean({ description: "serve it at the cluster's address" }),
});
/** Not exported, like the users who sign in there. */
export const publishedPage = defineRecord({ prefix: 'published-page', schema: PublishedPage });
export const pageDomain = (state: ClusterState): string | undefined => publishedPage.get(state, SETTINGS_ID)?.domain;
export const pageHosts = (state: ClusterState): PageHosts => ({
  domain: pageDomain(state),
  address: publishedPage.get(state, SETTINGS_ID)?.atAddress ? wantedAddress(state) : undefined,
});

function pageRoutes(state: ClusterState): Route[] {
  const name = pageDomain(state);
  const task = name && taskNamed(state, PROXY_TASK);
  return task ? [{ name, key: name, port: 443, task, isPage: true }] : [];
}

/** The ids of the tasks that have domains. */
export const domainTasks = defineRecord({ prefix: 'domain-owner', schema: Type.Literal(true) });

export const hasDomains = (state: ClusterState): boolean =>
  domainTasks.all(state).size > 0 || pageDomain(state) !== undefined;

/** Returns the floating address that a machine should hold now. */
export const wantedAddress = (state: ClusterState): string | undefined =>
  hasDomains(state) || settingsOf(state).holdAddress ? settingsOf(state).address : undefined;

/** All domains, by key. Should a rollback have returned a task to a domain that another has taken, the older task has it. */
export const routesOf = (state: ClusterState): Route[] =>
  [...domainTasks.all(state).keys()]
    .sort()
    .flatMap((id) => state.tasks.get(taskId(id)) ?? [])
    .sort((a, b) => a.acceptedIndex - b.acceptedIndex)
    .flatMap((task): Route[] =>
      (task.spec.domains ?? []).map((domain) => ({ ...domain, key: domainKey(domain), task })),
    )
    .filter(({ name }) => name !== pageDomain(state))
    .concat(pageRoutes(state))
    .sort((a, b) => (a.key === b.key ? 0 : a.key < b.key ? -1 : 1))
    .filter((route, i, all) => all[i - 1]?.key !== route.key);

export const namesOf = (state: ClusterState): string[] => [...new Set(routesOf(state).map(({ name }) => name))].sort();

/** Whether its task is meant to run. */
export const isActive = ({ task }: Route): boolean =>
  task.desired === 'running' && !task.spec.volumesOnly && task.slots.some(({ state }) => !('exitCode' in state));
