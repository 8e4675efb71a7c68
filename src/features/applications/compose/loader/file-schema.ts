import { posix } from 'node:path';
import { MOUNT_KINDS } from '#model/mount-kinds.ts';
import { nestDottedKeys } from '#model/schema-coerce.ts';
import {
  anything,
  duration,
  fileMode,
  flag,
  isMap,
  list,
  mapOf,
  mapOrList,
  nullable,
  number,
  oneOf,
  oneOrList,
  path,
  quantity,
  type Reader,
  size,
  struct,
  text,
  withShortForm,
} from './readers.ts';
import { command, expandDevice, expandMount, expandPorts, extraHosts, splitAssignment } from './short-forms.ts';

// Every key of the Compose specification (https://compose-spec.io). The types of the loaded project are derived from it.

const texts = list(text);
const labels = mapOrList((value, at) => text(value ?? '', at), splitAssignment);

/** A name without a value takes it from the project's variables. */
const environment: Reader<Record<string, string | null>> = (value, at) => {
  const entries = mapOrList(nullable(text), splitAssignment)(value, at);
  for (const name of Object.keys(entries)) entries[name] ??= at.diagnostics.variable(at.variables, name) ?? null;
  return entries;
};

const longPort = struct(
  {
    name: text,
    mode: oneOf('ingress', 'host'),
    host_ip: text,
    target: number,
    published: text,
    protocol: text,
    app_protocol: text,
  },
  'target',
);
const portRange: Reader<ReturnType<typeof longPort>[]> = (value, at) =>
  (isMap(value) ? [value] : expandPorts(text(value, at))).map((port) => {
    at.diagnostics.spend(1000);
    return longPort({ mode: 'ingress', protocol: 'tcp', ...port }, at);
  });

const longMount = struct(
  {
    type: oneOf('bind', 'volume', 'tmpfs', 'cluster', 'npipe', 'image'),
    source: text,
    target: (value, at) => posix.normalize(text(value, at)).replace(/(?<=.)\/$/, ''),
    read_only: flag,
    consistency: text,
    bind: struct({
      propagation: text,
      create_host_path: flag,
      recursive: oneOf('enabled', 'disabled', 'writable', 'readonly'),
      selinux: oneOf('z', 'Z'),
    }),
    volume: struct({ labels, nocopy: flag, subpath: text }),
    tmpfs: struct({ size, mode: number }),
    image: anything,
  },
  'type',
  'target',
);
export type Mount = ReturnType<typeof longMount>;
const mount: Reader<Mount> = (value, at) => {
  const read = withShortForm(longMount, expandMount)(value, at);
  if (read.type === 'bind') read.source = path(read.source, at);
  if (read.bind?.create_host_path) delete read.bind.create_host_path;
  return read;
};

const fileReferences = list(
  withShortForm(struct({ source: text, target: text, uid: text, gid: text, mode: fileMode }, 'source'), (source) => ({
    source,
  })),
);
const ulimits = mapOf((value, at) =>
  isMap(value) ? struct({ soft: number, hard: number })(value, at) : number(value, at),
);
const buildContext: Reader<string> = (value, at) =>
  /^([\w-]+:\/\/|git@|github\.com\/|service:)/.test(text(value, at)) ? text(value, at) : path(value, at);

const build = struct({
  context: buildContext,
  additional_contexts: mapOrList(buildContext, splitAssignment),
  args: environment,
  labels,
  extra_hosts: extraHosts,
  secrets: fileReferences,
  shm_size: size,
  ssh: (value, at) => Object.entries(labels(value, at)).map(([id, key]) => (key ? `${id}=${key}` : id)),
  ulimits,
  dockerfile: text,
  dockerfile_inline: text,
  isolation: text,
  network: text,
  provenance: text,
  sbom: text,
  target: text,
  cache_from: texts,
  cache_to: texts,
  entitlements: texts,
  platforms: texts,
  tags: texts,
  no_cache_filter: oneOrList(text),
  no_cache: flag,
  privileged: flag,
  pull: flag,
});

const longDeviceRequest = struct({
  capabilities: texts,
  count: (value, at) => (value === 'all' ? -1 : number(value, at)),
  device_ids: texts,
  driver: text,
  options: labels,
});
const deviceRequests = list((value, at) => {
  const request = longDeviceRequest(value, at);
  if (request.device_ids === undefined) request.count ??= -1;
  return request;
});

const rates = list(struct({ path: text, rate: quantity }, 'path', 'rate'));
const blkioConfig = struct({
  weight: number,
  weight_device: list(struct({ path: text, weight: number }, 'path', 'weight')),
  device_read_bps: rates,
  device_write_bps: rates,
  device_read_iops: rates,
  device_write_iops: rates,
});

const updateConfig = struct({
  parallelism: number,
  delay: duration,
  failure_action: text,
  monitor: duration,
  max_failure_ratio: number,
  order: oneOf('start-first', 'stop-first'),
});

const deploy = struct({
  mode: oneOf('replicated', 'global', 'replicated-job', 'global-job'),
  endpoint_mode: text,
  replicas: number,
  labels,
  update_config: updateConfig,
  rollback_config: updateConfig,
  resources: struct({
    limits: struct({ cpus: number, memory: size, pids: number }),
    reservations: struct({ cpus: number, memory: size, generic_resources: anything, devices: deviceRequests }),
  }),
  restart_policy: struct({ condition: text, delay: duration, max_attempts: number, window: duration }),
  placement: struct({ constraints: texts, preferences: anything, max_replicas_per_node: number }),
});

const healthcheck = struct({
  test: (value, at) => (Array.isArray(value) ? texts(value, at) : ['CMD-SHELL', text(value, at)]),
  disable: flag,
  retries: number,
  interval: duration,
  timeout: duration,
  start_period: duration,
  start_interval: duration,
});

const dependency = struct({
  condition: oneOf('service_started', 'service_healthy', 'service_completed_successfully'),
  restart: flag,
  required: flag,
});

const attachment = struct({
  aliases: texts,
  driver_opts: labels,
  link_local_ips: texts,
  interface_name: text,
  ipv4_address: text,
  ipv6_address: text,
  mac_address: text,
  priority: number,
  gw_priority: number,
});

const HOOK = { command, user: text, privileged: flag, working_dir: text, environment };
const hooks = list(struct(HOOK, 'command'));

/** Task document fields that Compose has no key for. The task document's own schema checks their values. */
const nestedSettings = struct({
  address: anything,
  backup: anything,
  domains: anything,
  gpus: anything,
  group: anything,
  healthCheck: anything,
  loopbackOnEveryMachine: flag,
  mounts: (value, at) => mapOf(oneOf(...MOUNT_KINDS))(value ?? {}, at),
  onNodeLoss: anything,
  onPartition: anything,
  onUnhealthy: anything,
  priority: anything,
  publishOn: anything,
  replication: anything,
  restart: anything,
  socketView: anything,
  update: anything,
});
const settings: typeof nestedSettings = (value, at) =>
  nestedSettings(isMap(value) ? nestDottedKeys(value, (key) => !key.startsWith('x-')) : value, at);

const service = struct({
  'x-task-org': settings,
  annotations: labels,
  blkio_config: blkioConfig,
  build: withShortForm(build, (context) => ({ context })),
  command,
  configs: fileReferences,
  depends_on: mapOrList(dependency, (name) => [name, { condition: 'service_started', required: true }]),
  deploy,
  devices: list(withShortForm(struct({ source: text, target: text, permissions: text }, 'source'), expandDevice)),
  entrypoint: command,
  env_file: oneOrList(
    withShortForm(struct({ path, format: oneOf('raw'), required: flag }, 'path'), (file) => ({ path: file })),
  ),
  environment,
  extends: withShortForm(struct({ service: text, file: path }, 'service'), (name) => ({ service: name })),
  extra_hosts: extraHosts,
  gpus: (value, at) => deviceRequests(value === 'all' ? [{}] : value, at),
  healthcheck,
  label_file: oneOrList(path),
  labels,
  logging: struct({ driver: text, options: labels }),
  networks: mapOrList(nullable(attachment), (name) => [name, null]),
  pid: (value, at) => text(value ?? '', at),
  ports: (value, at) => list(portRange)(value, at).flat(),
  post_start: hooks,
  pre_start: list(struct({ ...HOOK, image: text, per_replica: flag })),
  pre_stop: hooks,
  secrets: fileReferences,
  stop_grace_period: duration,
  storage_opt: labels,
  sysctls: labels,
  ulimits,
  volumes: list(mount),

  cgroup: text,
  cgroup_parent: text,
  container_name: text,
  cpuset: text,
  domainname: text,
  hostname: text,
  image: text,
  ipc: text,
  isolation: text,
  mac_address: text,
  network_mode: text,
  platform: text,
  pull_policy: text,
  pull_refresh_after: text,
  restart: text,
  runtime: text,
  stop_signal: text,
  user: text,
  userns_mode: text,
  uts: text,
  working_dir: text,

  cap_add: texts,
  cap_drop: texts,
  device_cgroup_rules: texts,
  dns_opt: texts,
  expose: texts,
  external_links: texts,
  group_add: texts,
  links: texts,
  profiles: texts,
  security_opt: texts,
  volumes_from: texts,
  dns: (value, at) => oneOrList(text)(value, at).filter(Boolean),
  dns_search: oneOrList(text),
  tmpfs: oneOrList(text),

  attach: flag,
  init: flag,
  oom_kill_disable: flag,
  privileged: flag,
  read_only: flag,
  stdin_open: flag,
  tty: flag,
  use_api_socket: flag,

  cpu_count: number,
  cpu_percent: number,
  cpu_period: number,
  cpu_quota: number,
  cpu_rt_period: number,
  cpu_rt_runtime: number,
  cpu_shares: number,
  cpus: number,
  oom_score_adj: number,
  pids_limit: number,
  scale: number,
  mem_limit: size,
  mem_reservation: size,
  mem_swappiness: quantity,
  memswap_limit: size,
  shm_size: size,

  credential_spec: anything,
  develop: anything,
  models: anything,
  provider: anything,
});
export type Service = ReturnType<typeof service>;

const RESOURCE = { name: text, external: flag, labels, driver: text, driver_opts: labels };
const plainResource = struct(RESOURCE);

/** Also reads the older `external: {name}`. */
const resources =
  <T>(read: Reader<T>): Reader<Record<string, T>> =>
  (section, cursor) =>
    mapOf((value, at) =>
      read(isMap(value) && isMap(value.external) ? { ...value, ...value.external, external: true } : value, at),
    )(section ?? {}, cursor);

/** Compose resolves the device of a bind only if the file names the driver. The path stays one of the machine. */
const volume: Reader<ReturnType<typeof plainResource>> = (value, at) => {
  const read = plainResource(value, at);
  const options = read.driver_opts;
  if (read.driver === 'local' && options?.o === 'bind' && options.device)
    options.device = path(options.device, { ...at, relativePaths: new Set() });
  return read;
};

export const composeFile = struct({
  'x-task-org': settings,
  version: anything,
  name: text,
  include: nullable(
    list(
      withShortForm(
        struct({ path: oneOrList(path), env_file: oneOrList(path), project_directory: path }, 'path'),
        (file) => ({ path: file }),
      ),
    ),
  ),
  services: mapOf(service),
  networks: resources(
    struct({
      ...RESOURCE,
      ipam: anything,
      internal: flag,
      attachable: flag,
      enable_ipv4: flag,
      enable_ipv6: flag,
      'x-task-org': struct({ dockerOn: anything, enforce: flag }),
    }),
  ),
  volumes: resources(volume),
  jobs: anything,
  secrets: resources(struct({ ...RESOURCE, file: path, environment: text, template_driver: text })),
  configs: resources(struct({ ...RESOURCE, file: path, environment: text, template_driver: text, content: text })),
  models: anything,
});
export type ComposeFile = ReturnType<typeof composeFile>;

export const RESOURCE_KINDS = ['networks', 'volumes', 'secrets', 'configs'] as const;
