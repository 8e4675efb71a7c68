import { isUnset } from '#model/json.ts';
import { isRecord } from '#model/schema-check.ts';
import { HOST_BINDING_OPTION, ICC_OPTION, MASQUERADE_OPTION } from '#model/task-network.ts';
import type { Diagnostics } from '../loader/diagnostics.ts';
import { RESOURCE_KINDS } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import { SAME_MEANING } from './service.ts';

// A key that is not listed here is refused. test/features/applications/compose/specification accounts for each one.

type SupportIssue = { readonly level: 'warn' | 'error'; readonly message: string };
/** True: it works. In a map, `*` stands for any other name; a list is judged item by item. */
type Rule = true | ((value: unknown) => SupportIssue | undefined) | { readonly [key: string]: Rule };

const works = (keys: string): Record<string, Rule> => Object.fromEntries(keys.split(/\s+/).map((key) => [key, true]));
/** Keys that do nothing under Docker Compose on Linux either. */
const noEffect = works;
const unless =
  (level: SupportIssue['level']) =>
  (message: string, ...harmless: readonly unknown[]): Rule =>
  (value) =>
    harmless.includes(value) ? undefined : { level, message };
const [warn, refuse] = [unless('warn'), unless('error')];

const UNSUPPORTED = refuse('is not supported; remove it');
const NAMESPACE = refuse(
  'cannot be shared with another service; only host is supported',
  'host',
  'private',
  'shareable',
);
const JOINABLE = (value: unknown): SupportIssue | undefined =>
  /^(host|private|shareable|(service|container):.+)$/.test(String(value))
    ? undefined
    : { level: 'error', message: 'is not supported; use host, or service:NAME' };
const PULL_POLICY: Rule = (value) =>
  /^(always|never|missing|refresh|build|daily|weekly|every_(\d{1,9}[wdhms])+)$/.test(String(value))
    ? undefined
    : { level: 'error', message: 'expected always, never, missing, build, daily, weekly, or every_12h' };
const LINUX_ISOLATION = refuse('exists only on Windows; remove it', 'default');
const ONLY_IPV4 = warn('is ignored: containers have only IPv4 addresses');
const ONE_INTERFACE = 'a container has one interface, eth0, for all its networks';

const SERVICE: Rule = {
  ...works(SAME_MEANING.join(' ')),
  ...works(`attach command configs cpus cpuset depends_on devices entrypoint environment expose healthcheck image
    label_file labels links mem_limit mem_reservation network_mode oom_score_adj pids_limit platform profiles restart
    scale secrets stop_grace_period tmpfs volumes_from working_dir`),
  ...works('blkio_config cpu_period cpu_quota gpus mem_swappiness memswap_limit runtime security_opt'),
  ...noEffect('cpu_count cpu_percent credential_spec pull_refresh_after'),
  isolation: LINUX_ISOLATION,
  build: {
    ...works(`additional_contexts args cache_from cache_to context dockerfile dockerfile_inline entitlements extra_hosts labels
      network no_cache no_cache_filter platforms privileged provenance pull sbom secrets shm_size ssh tags target ulimits`),
    isolation: LINUX_ISOLATION,
  },
  deploy: {
    ...works('labels replicas'),
    mode: refuse('is not supported; use global or replicated-job', 'replicated', 'global', 'replicated-job'),
    ...noEffect('endpoint_mode rollback_config'),
    placement: { ...works('constraints max_replicas_per_node'), ...noEffect('preferences') },
    resources: { limits: true, reservations: { ...works('cpus memory devices'), ...noEffect('generic_resources') } },
    update_config: {
      ...works('parallelism delay monitor failure_action'),
      ...noEffect('order max_failure_ratio'),
    },
    restart_policy: works('condition delay max_attempts window'),
  },
  networks: {
    '*': {
      ...works('aliases gw_priority ipv4_address mac_address priority'),
      ipv6_address: ONLY_IPV4,
      interface_name: refuse(`is not supported: ${ONE_INTERFACE}`, 'eth0'),
      driver_opts: refuse(`is not supported: ${ONE_INTERFACE}; set its parameters under sysctls`),
      link_local_ips: refuse('is not supported: such addresses cannot cross machines; use ipv4_address'),
    },
  },
  ...works('develop external_links mac_address post_start pre_stop'),
  pre_start: {
    ...works('command environment image privileged user working_dir'),
    per_replica: refuse('is not supported, nor by Docker Compose: the steps run once for the service'),
  },
  ports: true,
  pull_policy: PULL_POLICY,
  volumes: {
    ...works('source target read_only consistency tmpfs'),
    type: refuse('is not supported; use volume, bind or tmpfs', 'volume', 'bind', 'tmpfs'),
    bind: works('propagation create_host_path recursive selinux'),
    volume: works('subpath nocopy labels'),
    image: true,
  },
  cgroup: NAMESPACE,
  ipc: (value) => (value === 'none' ? undefined : JOINABLE(value)),
  pid: JOINABLE,
  userns_mode: NAMESPACE,
  uts: NAMESPACE,
  provider: refuse('is not supported: its plugin would run on one machine, outside the cluster; use a container'),
  models: refuse(
    "is not supported: Docker's model runner serves only its own machine; run the model server as a service",
  ),
  use_api_socket: refuse('is not supported; mount /var/run/docker.sock instead'),
};

const NO_DRIVER = refuse('is not supported, as in Docker Compose; use file, environment or external');
const VALUE = {
  ...works('name external file environment content'),
  ...noEffect('labels driver_opts'),
  driver: NO_DRIVER,
  template_driver: NO_DRIVER,
};
const NO_GATEWAY = 'is not supported; to close the network, remove it and use internal: true';
const NO_NETWORK_DRIVER =
  'is not supported: every network spans the cluster; remove it, or use network_mode: host or none';
const NO_LAN_ISOLATION = 'is not supported: services with an address of the LAN reach each other; remove it';
const NO_SOURCE_ADDRESS =
  'is not supported: that address belongs to one machine; use an ipv4_address in a macvlan network';
const STORAGE =
  'is not supported: the cluster stores volumes itself; for a share, use driver_opts of the local driver, or mount it on the machines and bind its path';
const RESOURCES: Record<(typeof RESOURCE_KINDS)[number], Rule> = {
  networks: {
    ...works('name external attachable internal ipam labels'),
    enable_ipv4: refuse('cannot be false: containers have only IPv4 addresses', true),
    enable_ipv6: ONLY_IPV4,
    driver: refuse(NO_NETWORK_DRIVER, 'bridge', 'overlay', 'macvlan', 'ipvlan'),
    driver_opts: {
      ...works(`parent ${HOST_BINDING_OPTION} ${ICC_OPTION} ${MASQUERADE_OPTION}`),
      'com.docker.network.bridge.gateway_mode_ipv4': refuse(NO_GATEWAY, 'nat', 'nat-unprotected'),
      'com.docker.network.bridge.inhibit_ipv4': refuse(NO_GATEWAY, 'false'),
      macvlan_mode: refuse(NO_LAN_ISOLATION, 'bridge', 'passthru'),
      ipvlan_flag: refuse(NO_LAN_ISOLATION, 'bridge'),
      'com.docker.network.bridge.name': warn(
        'is ignored, so firewall rules for that interface do not apply: all networks share one bridge',
      ),
      'com.docker.network.driver.mtu': warn('is ignored: the MTU follows from the paths between the machines'),
      'com.docker.network.host_ipv4': refuse(NO_SOURCE_ADDRESS),
      // The engine too accepts options that its driver does not know.
      '*': warn("is ignored: the cluster's networks have no such option"),
    },
  },
  volumes: {
    ...works('name external labels'),
    driver: refuse(STORAGE, 'local'),
    driver_opts: true,
  },
  secrets: VALUE,
  configs: VALUE,
};

const NO_JOBS =
  'is not supported, nor by Docker Compose 5.5; make each job a service with a profile and use compose run, or see task-org job for schedules';

export function checkSupport({ model, services, diagnostics }: Project): void {
  if (!isUnset(model.jobs)) diagnostics.error(diagnostics.locate(model, 'jobs'), NO_JOBS);
  for (const service of services.values()) checkKeys(service, SERVICE, diagnostics);
  for (const kind of RESOURCE_KINDS) checkKeys(Object.values(model[kind] ?? {}), RESOURCES[kind], diagnostics);
}

function checkKeys(value: unknown, rules: Rule, diagnostics: Diagnostics): void {
  if (typeof rules !== 'object') return;
  for (const parent of [value].flat().filter(isRecord))
    for (const [key, item] of Object.entries(parent)) {
      if (key.startsWith('x-') || (isUnset(item) && key !== 'create_host_path' && key !== 'enable_ipv4')) continue;
      const rule = (Object.hasOwn(rules, key) ? rules[key] : rules['*']) ?? UNSUPPORTED;
      const issue = typeof rule === 'function' ? rule(item) : undefined;
      if (issue) diagnostics[issue.level](diagnostics.locate(parent, key), issue.message);
      else checkKeys(item, rule, diagnostics);
    }
}
