import { expect } from 'vitest';
import {
  type Account,
  asDocker,
  beside,
  configField,
  differs,
  hostField,
  noEffect,
  refused,
  under,
} from './accounts.ts';

// The keys of a service, except those of its networks and its lifecycle. A key has several accounts if its values fare differently.

const MIB = 1024 ** 2;
const SWARM = 'Swarm';
const including = (item: unknown): unknown => expect.arrayContaining([item]);

const PROCESS: Account[] = [
  asDocker('image', 'image: other:1', { config: { Image: 'other:1' } }),
  configField('command', 'a "b c"', { Cmd: ['a', 'b c'] }),
  configField('entrypoint', '[run]', { Entrypoint: ['run'] }),
  configField('environment', '[A=b]', { Env: including('A=b') }),
  configField('working_dir', '/app', { WorkingDir: '/app' }),
  configField('user', 'www', { User: 'www' }),
  configField('domainname', 'example.test', { Domainname: 'example.test' }),
  configField('tty', 'true', { Tty: true }),
  configField('stdin_open', 'true', { OpenStdin: true }),
  configField('stop_signal', 'SIGQUIT', { StopSignal: 'SIGQUIT' }),
  configField('label_file', 'app.labels', { Labels: { tier: 'front' } }),
  differs('labels', 'labels: {a: b}', 'config-hash', { config: { Labels: { a: 'b' } } }),
  asDocker('env_file[].path env_file[].format', 'env_file: [{path: app.env, format: raw}]', {
    config: { Env: including('A="quoted"') },
  }),
  asDocker('env_file[].required', 'env_file: [{path: absent.env, required: false}]', { services: ['web'] }),
  asDocker('extends.file extends.service', 'extends: {file: base.yaml, service: plain}', { config: { User: 'base' } }),
  hostField('init', 'true', { Init: true }),
  hostField('group_add', '[video]', { GroupAdd: ['video'] }),
  hostField('annotations', '{com.example.a: b}', { Annotations: { 'com.example.a': 'b' } }),
  hostField('runtime', 'runsc', { Runtime: 'runsc' }),
  asDocker('logging.driver logging.options', 'logging: {driver: local, options: {max-size: 1m}}', {
    host: { LogConfig: { Type: 'local', Config: { 'max-size': '1m' } } },
  }),
  asDocker('attach', 'attach: false', { service: { attach: false } }),
  asDocker('pull_policy', 'pull_policy: always', { service: { pull_policy: 'always' } }),
  noEffect('pull_refresh_after', 'pull_refresh_after: 1h'),
  asDocker('profiles', 'profiles: []', { service: { profiles: [] } }),
  differs('platform', 'platform: linux/arm64', 'without emulation', {
    spec: { constraints: ['node.platform.arch==arm64'] },
  }),
  refused('provider.type provider.options', 'provider: {type: cloud, options: {a: b}}', 'provider: is not supported'),
  refused(
    under('models.*', 'endpoint_var model_var'),
    'models: {m: {endpoint_var: A, model_var: B}}',
    'models: is not',
  ),
  refused('use_api_socket', 'use_api_socket: true', 'mount /var/run/docker.sock'),
];

const WINDOWS: Account[] = [
  noEffect('cpu_count cpu_percent', '{cpu_count: 2, cpu_percent: 50}'),
  noEffect(under('credential_spec', 'config file registry'), 'credential_spec: {config: a, file: b, registry: c}'),
  noEffect('isolation', 'isolation: default'),
  refused('isolation', 'isolation: hyperv', 'only on Windows'),
];

const rates = (key: string, field: string): Account =>
  asDocker(under(`blkio_config.${key}[]`, 'path rate'), `blkio_config: {${key}: [{path: /dev/sda, rate: 2k}]}`, {
    host: { [field]: [{ Path: '/dev/sda', Rate: 2048 }] },
  });

const LIMITS: Account[] = [
  hostField('cpus', '0.5', { NanoCpus: 5e8 }),
  asDocker('cpus cpuset', '{cpus: 0.5, cpuset: 0-1}', { host: { CpusetCpus: '0,1', CpuQuota: 50_000 } }),
  hostField('cpu_shares', '512', { CpuShares: 512 }),
  hostField('cpu_period', '50000', { CpuPeriod: 50_000 }),
  hostField('cpu_quota', '25000', { CpuQuota: 25_000 }),
  hostField('cpu_rt_period', '100000', { CpuRealtimePeriod: 100_000 }),
  hostField('cpu_rt_runtime', '9000', { CpuRealtimeRuntime: 9000 }),
  hostField('mem_limit', '64m', { Memory: 64 * MIB, MemorySwap: undefined }),
  hostField('mem_reservation', '32m', { MemoryReservation: 32 * MIB }),
  hostField('mem_swappiness', '10', { MemorySwappiness: 10 }),
  asDocker('memswap_limit', '{mem_limit: 64m, memswap_limit: 96m}', { host: { MemorySwap: 96 * MIB } }),
  asDocker('memswap_limit', '{mem_limit: 64m, memswap_limit: -1}', { host: { MemorySwap: -1 } }),
  hostField('oom_kill_disable', 'true', { OomKillDisable: true }),
  hostField('oom_score_adj', '-7', { OomScoreAdj: -7 }),
  hostField('pids_limit', '50', { PidsLimit: 50 }),
  hostField('shm_size', '1m', { ShmSize: MIB }),
  hostField('storage_opt', '{size: 1G}', { StorageOpt: { size: '1G' } }),
  hostField('sysctls', '{net.core.somaxconn: 9}', { Sysctls: { 'net.core.somaxconn': '9' } }),
  asDocker('ulimits.*.soft ulimits.*.hard', 'ulimits: {nofile: {soft: 1, hard: 2}}', {
    host: { Ulimits: [{ Name: 'nofile', Soft: 1, Hard: 2 }] },
  }),
  asDocker('blkio_config.weight', 'blkio_config: {weight: 300}', { host: { BlkioWeight: 300 } }),
  asDocker(
    under('blkio_config.weight_device[]', 'path weight'),
    'blkio_config: {weight_device: [{path: /dev/sda, weight: 400}]}',
    { host: { BlkioWeightDevice: [{ Path: '/dev/sda', Weight: 400 }] } },
  ),
  rates('device_read_bps', 'BlkioDeviceReadBps'),
  rates('device_write_bps', 'BlkioDeviceWriteBps'),
  rates('device_read_iops', 'BlkioDeviceReadIOps'),
  rates('device_write_iops', 'BlkioDeviceWriteIOps'),
];

/** It works as under Docker, on the machines that allow it. */
const granted = (key: string, value: string, host: object): Account =>
  differs(key, `${key}: ${value}`, 'allow-list', { host });

const ACCESS: Account[] = [
  hostField('cap_add', '[NET_ADMIN]', { CapAdd: ['NET_ADMIN'] }),
  hostField('cap_drop', '[ALL]', { CapDrop: ['ALL'] }),
  hostField('read_only', 'true', { ReadonlyRootfs: true }),
  hostField('security_opt', '[no-new-privileges]', { SecurityOpt: ['no-new-privileges'] }),
  hostField('cgroup', 'private', { CgroupnsMode: 'private' }),
  hostField('ipc', 'none', { IpcMode: 'none' }),
  granted('security_opt', '[seccomp=profile.json]', { SecurityOpt: ['seccomp={"defaultAction":"SCMP_ACT_ALLOW"}'] }),
  granted('privileged', 'true', { Privileged: true }),
  granted('cgroup', 'host', { CgroupnsMode: 'host' }),
  granted('cgroup_parent', 'apps.slice', { CgroupParent: 'apps.slice' }),
  granted('device_cgroup_rules', '["c 188:* rwm"]', { DeviceCgroupRules: ['c 188:* rwm'] }),
  granted('ipc', 'host', { IpcMode: 'host' }),
  granted('pid', 'host', { PidMode: 'host' }),
  granted('userns_mode', 'host', { UsernsMode: 'host' }),
  granted('uts', 'host', { UTSMode: 'host' }),
];

const deviceRequests = (path: string, wrap: (list: string) => string, added: readonly string[]): Account[] => [
  asDocker(
    under(`${path}[]`, 'driver count capabilities options'),
    wrap('[{driver: nvidia, count: 2, capabilities: [video], options: {a: b}}]'),
    {
      host: {
        DeviceRequests: [{ Driver: 'nvidia', Count: 2, Capabilities: [['video', ...added]], Options: { a: 'b' } }],
      },
    },
  ),
  asDocker(`${path}[].device_ids`, wrap('[{device_ids: ["1"], capabilities: [gpu]}]'), {
    host: { DeviceRequests: [{ DeviceIDs: ['1'], Capabilities: [['gpu']] }] },
  }),
];

const DEVICES: Account[] = [
  asDocker(
    under('devices[]', 'source target permissions'),
    'devices: [{source: /dev/ttyUSB0, target: /dev/radio, permissions: r}]',
    { host: { Devices: [{ PathOnHost: '/dev/ttyUSB0', PathInContainer: '/dev/radio', CgroupPermissions: 'r' }] } },
  ),
  asDocker('devices[].source', 'devices: [{source: "vendor.test/card=0:1"}]', {
    host: { DeviceRequests: [{ Driver: 'cdi', DeviceIDs: ['vendor.test/card=0:1'] }] },
  }),
  ...deviceRequests('gpus', (list) => `gpus: ${list}`, ['gpu']),
  ...deviceRequests(
    'deploy.resources.reservations.devices',
    (list) => `deploy: {resources: {reservations: {devices: ${list}}}}`,
    [],
  ),
];

const bind = (options: string): string => `volumes: [{type: bind, source: /srv, target: /a, ${options}}]`;
const volume = (options: string): string => `volumes: [{type: volume, target: /a, volume: {${options}}}]`;

const MOUNTS: Account[] = [
  hostField('tmpfs', '/run:size=1m', { Tmpfs: { '/run': 'size=1m' } }),
  differs(under('volumes[]', 'type source target read_only'), bind('read_only: true'), 'allow-list', {
    host: { Mounts: [{ Type: 'bind', Source: '/srv', Target: '/a', ReadOnly: true }] },
  }),
  noEffect('volumes[].consistency', bind('consistency: cached')),
  asDocker('volumes[].bind.propagation', bind('bind: {propagation: rslave}'), {
    host: { Mounts: [{ BindOptions: { Propagation: 'rslave' } }] },
  }),
  asDocker('volumes[].bind.recursive', bind('bind: {recursive: disabled}'), {
    host: { Mounts: [{ BindOptions: { NonRecursive: true } }] },
  }),
  asDocker('volumes[].bind.selinux', bind('bind: {selinux: Z}'), { host: { Binds: ['/srv:/a:rw,Z'] } }),
  asDocker('volumes[].bind.create_host_path', bind('bind: {create_host_path: false}'), {
    spec: { binds: [{ create: false }] },
  }),
  asDocker('volumes[].volume.nocopy', volume('nocopy: true'), {
    host: { Mounts: [{ VolumeOptions: { NoCopy: true } }] },
  }),
  asDocker('volumes[].volume.subpath', volume('subpath: part'), { spec: { volumes: [{ subPath: 'part' }] } }),
  differs('volumes[].volume.labels', volume('labels: {a: b}'), 'has no `labels`'),
  asDocker(
    'volumes[].tmpfs.size volumes[].tmpfs.mode',
    'volumes: [{type: tmpfs, target: /a, tmpfs: {size: 1k, mode: 448}}]',
    {
      host: { Tmpfs: { '/a': 'size=1024,mode=700' } },
    },
  ),
  refused(
    'volumes[].image.subpath',
    'volumes: [{type: image, source: tools, target: /a, image: {subpath: bin}}]',
    'use volume, bind or tmpfs',
  ),
  ...beside(
    'services: {db: {image: a, volumes: [/data]}}',
    differs('volumes_from', 'volumes_from: [db]', '`volumes_from`', { spec: { volumes: [{ path: '/data' }] } }),
  ),
];

const fileReference = (kind: string): Account[] =>
  beside(
    `${kind}: {key: {environment: TOKEN}}`,
    asDocker(
      under(`${kind}[]`, 'source target uid gid mode'),
      `${kind}: [{source: key, target: /key, uid: "5", gid: "6", mode: "0400"}]`,
      { spec: { [kind]: [{ source: 'shop_key', target: '/key', uid: 5, gid: 6, mode: '0400' }] } },
    ),
  );

const buildFlag = (key: string, value: string, ...buildFlags: string[]): Account =>
  asDocker(`build.${key}`, `build: {${key}: ${value}}`, { buildFlags });

const BUILD: Account[] = [
  buildFlag('context', 'src', '/shop/src'),
  buildFlag('dockerfile', 'Other', '--file=/shop/Other'),
  buildFlag('dockerfile_inline', 'FROM a', '--file=-'),
  buildFlag('additional_contexts', '{lib: lib}', '--build-context=lib=/shop/lib'),
  buildFlag('args', '{A: b}', '--build-arg=A=b'),
  buildFlag('cache_from', '[a:1]', '--cache-from=a:1'),
  buildFlag('cache_to', '[type=inline]', '--cache-to=type=inline'),
  buildFlag('entitlements', '[network.host]', '--allow=network.host'),
  buildFlag('extra_hosts', '[nas=192.0.2.1]', '--add-host=nas:192.0.2.1'),
  buildFlag('labels', '{a: b}', '--label=a=b'),
  buildFlag('network', 'none', '--network=none'),
  buildFlag('no_cache', 'true', '--no-cache=true'),
  buildFlag('no_cache_filter', 'stage', '--no-cache-filter=stage'),
  buildFlag('platforms', '[linux/arm64]', '--platform=linux/arm64'),
  buildFlag('privileged', 'true', '--allow=security.insecure'),
  buildFlag('provenance', 'mode=max', '--provenance=mode=max'),
  buildFlag('pull', 'true', '--pull=true'),
  buildFlag('sbom', 'true', '--sbom=true'),
  buildFlag('shm_size', '1k', '--shm-size=1024'),
  buildFlag('ssh', '[default]', '--ssh=default'),
  buildFlag('tags', '[a:2]', '--tag=a:2'),
  buildFlag('target', 'dev', '--target=dev'),
  asDocker(under('build.ulimits.*', 'soft hard'), 'build: {ulimits: {nofile: {soft: 1, hard: 2}}}', {
    buildFlags: ['--ulimit=nofile=1:2'],
  }),
  noEffect('build.isolation', 'build: {isolation: default}'),
  ...beside(
    'secrets: {key: {file: key.txt}}',
    asDocker(under('build.secrets[]', 'source target'), 'build: {secrets: [{source: key, target: id}]}', {
      buildFlags: ['--secret=id=id,src=/shop/key.txt'],
    }),
    noEffect(
      under('build.secrets[]', 'uid gid mode'),
      'build: {secrets: [{source: key, uid: "1", gid: "1", mode: "0400"}]}',
    ),
  ),
];

const UPDATE_KEYS = 'parallelism delay monitor failure_action';
const UPDATE = 'parallelism: 2, delay: 1s, monitor: 2s, failure_action: continue';

const DEPLOY: Account[] = [
  asDocker('scale', 'scale: 2', { spec: { replicas: 2 } }),
  asDocker('deploy.replicas', 'deploy: {replicas: 2}', { spec: { replicas: 2 } }),
  asDocker(
    under('deploy.resources.limits', 'cpus memory pids'),
    'deploy: {resources: {limits: {cpus: "0.5", memory: 64m, pids: 9}}}',
    { host: { NanoCpus: 5e8, Memory: 64 * MIB, PidsLimit: 9 } },
  ),
  asDocker('deploy.resources.reservations.memory', 'deploy: {resources: {reservations: {memory: 32m}}}', {
    host: { MemoryReservation: 32 * MIB },
  }),
  differs('deploy.resources.reservations.cpus', 'deploy: {resources: {reservations: {cpus: "2"}}}', SWARM, {
    spec: { reservations: { cpus: 2 } },
  }),
  differs('deploy.mode', 'deploy: {mode: global}', SWARM, { spec: { mode: 'global' } }),
  differs('deploy.labels', 'deploy: {labels: {a: b}}', SWARM, { config: { Labels: { a: 'b' } } }),
  differs(
    under('deploy.placement', 'constraints max_replicas_per_node'),
    'deploy: {placement: {constraints: [node.labels.a==b], max_replicas_per_node: 1}}',
    SWARM,
    { spec: { constraints: ['node.labels.a==b'], maxReplicasPerNode: 1 } },
  ),
  differs(under('deploy.update_config', UPDATE_KEYS), `deploy: {update_config: {${UPDATE}}}`, SWARM, {
    spec: { update: { parallelism: 2, delayMs: 1000, monitorMs: 2000, failureAction: 'continue' } },
  }),
  noEffect(
    under('deploy.update_config', 'order max_failure_ratio'),
    'deploy: {update_config: {order: start-first, max_failure_ratio: 0.5}}',
  ),
  noEffect(
    under('deploy.rollback_config', `${UPDATE_KEYS} order max_failure_ratio`),
    `deploy: {rollback_config: {${UPDATE}, order: start-first, max_failure_ratio: 0.5}}`,
  ),
  noEffect('deploy.endpoint_mode', 'deploy: {endpoint_mode: dnsrr}'),
  noEffect('deploy.placement.preferences[].spread', 'deploy: {placement: {preferences: [{spread: node.labels.zone}]}}'),
  noEffect(
    under('deploy.resources.reservations.generic_resources[].discrete_resource_spec', 'kind value'),
    'deploy: {resources: {reservations: {generic_resources: [{discrete_resource_spec: {kind: ssd, value: 1}}]}}}',
  ),
];

export const SERVICE_KEYS: Account[] = [
  ...PROCESS,
  ...WINDOWS,
  ...LIMITS,
  ...ACCESS,
  ...DEVICES,
  ...MOUNTS,
  ...fileReference('secrets'),
  ...fileReference('configs'),
  ...BUILD,
  ...DEPLOY,
];
