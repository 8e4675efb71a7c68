import { parseDurationMs } from '#model/human-units.ts';
import { parseJson } from '#model/json.ts';
import { isRecord } from '#model/schema-check.ts';
import { MAX_HEALTH_RETRIES, MAX_WAIT_MS } from '#model/task-spec.ts';
import type { Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import { seccompFile } from '../loader/seccomp.ts';
import { environmentOf, hookFields } from './hooks.ts';
import { imageOf, taskNameOf } from './names.ts';
import { networkFields } from './network.ts';
import { resourceFields } from './resources.ts';

/** Fields of a task document, not checked yet. Undefined ones are dropped later. */
export type Fields = Record<string, unknown>;

/** Keys whose task field has the same name in camelCase, and the same values. */
export const SAME_MEANING = [
  'annotations',
  'cap_add',
  'cap_drop',
  'cgroup_parent',
  'container_name',
  'cpu_rt_period',
  'cpu_rt_runtime',
  'cpu_shares',
  'device_cgroup_rules',
  'dns',
  'dns_opt',
  'dns_search',
  'domainname',
  'extra_hosts',
  'group_add',
  'hostname',
  'init',
  'logging',
  'oom_kill_disable',
  'privileged',
  'read_only',
  'shm_size',
  'stdin_open',
  'stop_signal',
  'storage_opt',
  'sysctls',
  'tty',
  'ulimits',
  'user',
] as const;
const NAMESPACES = ['cgroup', 'ipc', 'pid', 'userns_mode', 'uts'] as const;
const CONDITIONS = {
  service_started: 'started',
  service_healthy: 'healthy',
  service_completed_successfully: 'completed',
};
/** Traffic goes only to healthy replicas, so the first passed check ends a failover. */
const START_INTERVAL = '250ms';
const MAX_WAIT = `${MAX_WAIT_MS / 3_600_000}h`;

const camelCase = (key: string): string => key.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase());
const nonZero = (duration: string | undefined): string | undefined => (duration === '0s' ? undefined : duration);

/** Docker has no upper limits, so a longer duration is shortened with a warning instead of refused. */
function atMost<K extends string>(
  { diagnostics }: Project,
  parent: { readonly [key in NoInfer<K>]?: string },
  key: K,
): string | undefined {
  if ((parseDurationMs(parent[key]) ?? 0) <= MAX_WAIT_MS) return parent[key];
  diagnostics.warn(diagnostics.locate(parent, key), `is reduced to ${MAX_WAIT}, the maximum`);
  return MAX_WAIT;
}

export const replicasOf = (service: Service): number => service.deploy?.replicas ?? service.scale ?? 1;

/** Everything but mounts and `x-task-org`. */
export function serviceFields(project: Project, name: string, service: Service): Fields {
  const { deploy, entrypoint } = service;
  const update = deploy?.update_config;
  return {
    ...Object.fromEntries(SAME_MEANING.map((key) => [camelCase(key), service[key] || undefined])),
    ...Object.fromEntries(NAMESPACES.filter((key) => service[key] === 'host').map((key) => [camelCase(key), 'host'])),
    ...(service.cgroup === 'private' && { cgroup: 'private' }),
    ...(service.ipc === 'none' && { ipc: 'none' }),
    securityOpt: securityOptionsOf(project, service),
    name: taskNameOf(project.name, name),
    stack: project.name,
    service: name,
    image: imageOf(project, name),
    // For the engine, one empty word clears the image's entrypoint.
    command: entrypoint?.length === 0 ? [''] : (entrypoint ?? undefined),
    args: service.command ?? undefined,
    env: environmentOf(service),
    workdir: service.working_dir,
    labels: { ...deploy?.labels, ...service.labels },
    stopGrace: atMost(project, service, 'stop_grace_period'),
    restart: restartOf(service),
    update: update && {
      parallelism: update.parallelism,
      delay: update.delay,
      monitor: update.monitor,
      failureAction: update.failure_action,
    },
    healthCheck: healthCheckOf(project, service),
    dependsOn: dependenciesOf(project, service),
    secrets: fileReferences(project, service, 'secrets'),
    configs: fileReferences(project, service, 'configs'),
    ...hookFields(service),
    ...placementFields(project, service),
    ...resourceFields(service),
    ...networkFields(project, name, service),
  };
}

export const isAwaitedJob = (services: Project['services'], name: string): boolean =>
  [...services.values()].some(({ depends_on }) => depends_on?.[name]?.condition === 'service_completed_successfully');

export const hasRestartPolicy = ({ deploy, restart }: Service): boolean =>
  !!restart || deploy?.restart_policy !== undefined;

/** As in Docker Compose, `restart_policy` replaces `restart`, restarts nothing without a `condition`, and has no use for `window`. */
function restartOf({ deploy, restart }: Service): unknown {
  if (deploy?.restart_policy !== undefined) {
    const { condition = 'none', delay, max_attempts } = deploy.restart_policy;
    const policy = condition === 'any' ? 'always' : condition === 'none' ? 'no' : condition;
    return { policy, maxAttempts: max_attempts, backoff: nonZero(delay) };
  }
  return restart || 'no';
}

function healthCheckOf(project: Project, { healthcheck = {} }: Service): Fields {
  const { diagnostics } = project;
  const { test, disable, start_interval } = healthcheck;
  if (disable || test?.[0] === 'NONE') return { disable: true };
  // Without a test, the image's own check and timing apply.
  const dockerDefault = test?.length ? '30s' : undefined;
  if ((healthcheck.retries ?? 0) > MAX_HEALTH_RETRIES)
    diagnostics.warn(diagnostics.locate(healthcheck, 'retries'), `is reduced to ${MAX_HEALTH_RETRIES}, the maximum`);
  return {
    command: test?.length ? test : undefined,
    interval: nonZero(atMost(project, healthcheck, 'interval')) ?? dockerDefault,
    timeout: nonZero(atMost(project, healthcheck, 'timeout')) ?? dockerDefault,
    retries: Math.min(healthcheck.retries ?? 0, MAX_HEALTH_RETRIES) || undefined,
    startPeriod: atMost(project, healthcheck, 'start_period'),
    startInterval: nonZero(start_interval) ?? START_INTERVAL,
  };
}

const dependenciesOf = (project: Project, service: Service): Fields[] =>
  Object.entries(service.depends_on ?? {})
    .map(([name, { condition = 'service_started', required, restart }]) => ({
      task: taskNameOf(project.name, name),
      condition: CONDITIONS[condition],
      required,
      restart,
    }))
    .sort((a, b) => (a.task < b.task ? -1 : 1));

/** Docker binds the file itself, so one that not everybody can read keeps its mode and owner, unless the service sets a mode. */
const fileReferences = (
  { model, permissions }: Project,
  service: Service,
  kind: 'secrets' | 'configs',
): Fields[] | undefined =>
  service[kind]?.map(({ source, target = source, uid, gid, mode }) => {
    const { name, file = '' } = model[kind]?.[source] ?? {};
    const own = permissions.get(file);
    if (mode !== undefined || own === undefined || own.mode & 0o004)
      return { source: name, target, uid, gid, mode: mode?.padStart(4, '0') };
    return {
      source: name,
      target,
      uid: uid ?? own.uid,
      gid: gid ?? own.gid,
      mode: own.mode.toString(8).padStart(4, '0'),
    };
  });

function placementFields(project: Project, service: Service): Fields {
  const { diagnostics } = project;
  const { placement = {}, mode } = service.deploy ?? {};
  const written = placement.constraints ?? [];
  const constraints = written.filter((text) => !/^\s*node\.role\b/.test(text));
  if (constraints.length < written.length)
    diagnostics.warn(
      diagnostics.locate(placement, 'constraints'),
      'node.role is ignored: all machines have the same role',
    );
  const arch = service.platform?.replace(/^linux\/?/, '').split('/')[0];
  return {
    ...(mode === 'global' ? { mode } : { replicas: replicasOf(service) }),
    constraints: arch ? [...constraints, `node.platform.arch==${arch}`] : constraints,
    maxReplicasPerNode: placement.max_replicas_per_node || undefined,
  };
}

/** The engine takes a seccomp profile's content, not its path. */
function securityOptionsOf({ diagnostics, directory, sources }: Project, service: Service): string[] | undefined {
  return service.security_opt?.flatMap((option) => {
    const path = seccompFile(option, directory);
    if (path === undefined) return option;
    const profile = parseJson(sources.get(path)?.text);
    if (isRecord(profile)) return `seccomp=${JSON.stringify(profile)}`;
    const where = diagnostics.locate(service, 'security_opt');
    diagnostics.error(where, `the seccomp profile ${diagnostics.fileName(path)} is missing, or is not JSON`);
    return [];
  });
}
