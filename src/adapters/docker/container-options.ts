import {
  type Bind,
  capabilityName,
  type ContainerOptions,
  RECURSION_OPTIONS,
  tmpfsPath,
} from '#model/task-container.ts';
import type { ContainerBody } from './image-health.ts';

interface BaseHostConfig {
  readonly Mounts?: readonly object[];
  readonly Dns?: readonly string[];
  readonly DnsSearch?: readonly string[];
  readonly DnsOptions?: readonly string[];
  readonly ExtraHosts?: readonly string[];
  readonly LogConfig?: { readonly Type: string; readonly Config: object };
}

const defined = (fields: object): object =>
  Object.fromEntries(Object.entries(fields).filter(([, value]) => value !== undefined));
export const asText = (map: object = {}): Record<string, string> =>
  Object.fromEntries(Object.entries(map).map(([name, value]) => [name, String(value)]));
const appended = <T>(base: readonly T[] | undefined, more: readonly T[] | undefined): T[] | undefined =>
  more && [...new Set([...(base ?? []), ...more])];

function bindMount({ source, target, readOnly = false, propagation, recursive }: Bind): object {
  const BindOptions = defined({ Propagation: propagation, ...(recursive && { [RECURSION_OPTIONS[recursive]]: true }) });
  return {
    Type: 'bind',
    Source: source,
    Target: target,
    ReadOnly: readOnly,
    ...((propagation || recursive) && { BindOptions }),
  };
}

/** Adds a task's container options to a create request. The caller has checked them against the machine's allow-list. */
export function withContainerOptions(
  body: ContainerBody,
  options: ContainerOptions,
  joined: ContainerOptions['namespaces'] = {},
): ContainerBody {
  const base = body.HostConfig as BaseHostConfig;
  const { tmpfs, ulimits, sysctls, logging } = options;
  const binds = options.binds?.filter(({ filesystem }) => filesystem === undefined).map(bindMount);
  const driver = logging?.driver ?? base.LogConfig?.Type;
  const host = {
    Mounts: appended(base.Mounts, binds),
    Tmpfs: tmpfs && Object.fromEntries(tmpfs.map((entry) => [tmpfsPath(entry), entry.replace(/^[^:]*:?/, '')])),
    ShmSize: options.shmSize,
    Ulimits:
      ulimits &&
      Object.entries(ulimits).map(([Name, limit]) =>
        typeof limit === 'number' ? { Name, Soft: limit, Hard: limit } : { Name, Soft: limit.soft, Hard: limit.hard },
      ),
    PidsLimit: options.pidsLimit,
    Init: options.init,
    ReadonlyRootfs: options.readOnly,
    ExtraHosts: appended(base.ExtraHosts, options.extraHosts),
    Dns: appended(base.Dns, options.dns),
    DnsSearch: appended(base.DnsSearch, options.dnsSearch),
    DnsOptions: appended(base.DnsOptions, options.dnsOpt),
    Sysctls: sysctls && asText(sysctls),
    GroupAdd: options.groupAdd?.map(String),
    LogConfig: logging && {
      Type: driver,
      Config: { ...(driver === base.LogConfig?.Type && base.LogConfig?.Config), ...asText(logging.options) },
    },
    Annotations: options.annotations && asText(options.annotations),
    StorageOpt: options.storageOpt && asText(options.storageOpt),
    ...isolation(options),
    ...(joined.network && { NetworkMode: `container:${joined.network}` }),
    ...(joined.pid && { PidMode: `container:${joined.pid}` }),
    ...(joined.ipc && { IpcMode: `container:${joined.ipc}` }),
  };
  return {
    ...body,
    ...defined({
      Hostname: options.hostname,
      Domainname: options.domainname,
      Tty: options.tty,
      OpenStdin: options.stdinOpen,
    }),
    HostConfig: { ...base, ...defined(host) },
  };
}

function isolation(options: ContainerOptions): object {
  // The engine does not know this option: Docker's client translates it.
  const unmasks = (option: string): boolean => option.startsWith('systempaths');
  return {
    Privileged: options.privileged,
    CapAdd: options.capAdd?.map(capabilityName),
    CapDrop: options.capDrop?.map(capabilityName),
    SecurityOpt: options.securityOpt?.filter((option) => !unmasks(option)).map((option) => option.replace(/[:=]/, '=')),
    ...(options.securityOpt?.some(unmasks) && { MaskedPaths: [], ReadonlyPaths: [] }),
    PidMode: options.pid,
    IpcMode: options.ipc ?? (options.ipcShareable ? 'shareable' : undefined),
    UTSMode: options.uts,
    UsernsMode: options.usernsMode,
    CgroupnsMode: options.cgroup,
    CgroupParent: options.cgroupParent,
    DeviceCgroupRules: options.deviceCgroupRules,
    Runtime: options.containerRuntime,
  };
}
