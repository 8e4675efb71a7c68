import { type Command, Option } from 'commander';
import { readTextFile } from '#adapters/host/text-file.ts';
import { TaskOrgError } from '#model/errors.ts';
import { collect, pairs } from '#terminal/command.ts';

// `docker run`'s container options, as fields of a task document. The peer validates the values.

/** `read` marks a repeatable option, and converts all of its values. */
type Entry = readonly [flags: string, field: string, help: string, read?: (values: string[]) => unknown];

const list = (values: string[]): string[] => values;
const integer = (text: string): number | string => (/^-?\d+$/.test(text) ? Number(text) : text);

const lastInteger = (values: string[]): unknown => values.map(integer).at(-1);

const ulimits = (values: string[]): object =>
  Object.fromEntries(
    Object.entries(pairs('--ulimit', values)).map(([name, limits]) => {
      const [, soft = limits, hard = soft] = /^(.*):(.*)$/.exec(limits) ?? [];
      return [name, { soft: integer(soft), hard: integer(hard) }];
    }),
  );

const references =
  (flag: string) =>
  (values: string[]): object[] =>
    values.map((value) => {
      const fields = pairs(flag, value.replace(/^(?=[^=,]+(,|$))/, 'source=').split(','));
      return Object.fromEntries(
        Object.entries(fields).map(([key, text]) => [
          key === 'src' ? 'source' : key,
          /^[ug]id$/.test(key) ? integer(text) : text,
        ]),
      );
    });

/** The engine takes a seccomp profile's content, not its path. */
function inlineProfile(option: string): string {
  const path = /^seccomp[:=](?!unconfined$|builtin$|\{)(.+)/.exec(option)?.[1];
  if (path === undefined) return option;
  const text = readTextFile(path);
  try {
    return `seccomp=${JSON.stringify(JSON.parse(text))}`;
  } catch {
    throw new TaskOrgError('invalid_input', `--security-opt: ${path} is not valid JSON`);
  }
}

const OPTIONS: readonly Entry[] = [
  ['--secret <name[,k=v]>', 'secrets', 'deliver a secret; keys: target, env, uid, gid, mode', references('--secret')],
  ['--config <name[,k=v]>', 'configs', 'deliver a config; keys as for --secret', references('--config')],
  ['--hostname <name>', 'hostname', 'host name of the container'],
  ['--domainname <name>', 'domainname', 'domain name of the container'],
  ['--tmpfs <path[:options]>', 'tmpfs', 'mount an in-memory file system', list],
  ['--shm-size <size>', 'shmSize', 'size of /dev/shm'],
  ['--ulimit <name=soft[:hard]>', 'ulimits', 'resource limit', ulimits],
  ['--pids-limit <n>', 'pidsLimit', 'most processes', lastInteger],
  ['--oom-score-adj <n>', 'oomScoreAdj', 'OOM score, -1000 to 1000', lastInteger],
  ['--cpu-shares <n>', 'cpuShares', 'relative CPU weight', lastInteger],
  ['--cpu-period <us>', 'cpuPeriod', 'period of --cpu-quota', lastInteger],
  ['--cpu-quota <us>', 'cpuQuota', 'CPU time in each period', lastInteger],
  ['--cpu-rt-period <us>', 'cpuRtPeriod', 'period of --cpu-rt-runtime', lastInteger],
  ['--cpu-rt-runtime <us>', 'cpuRtRuntime', 'real-time scheduling in each period', lastInteger],
  ['--memory-swap <size>', 'memswapLimit', 'memory and swap together; -1: unlimited', lastInteger],
  ['--memory-swappiness <n>', 'memSwappiness', 'how readily it is swapped out, 0 to 100', lastInteger],
  ['--oom-kill-disable', 'oomKillDisable', 'wait at the memory limit instead of being killed'],
  ['--storage-opt <name=value>', 'storageOpt', 'storage driver option', (values) => pairs('--storage-opt', values)],
  ['--annotation <name=value>', 'annotations', 'runtime annotation', (values) => pairs('--annotation', values)],
  ['--device-cgroup-rule <rule>', 'deviceCgroupRules', 'devices that it may use, if the machine allows it', list],
  ['--cgroup-parent <cgroup>', 'cgroupParent', 'cgroup to run below, if the machine allows it'],
  ['--init', 'init', 'run an init process that forwards signals'],
  ['--read-only', 'readOnly', 'mount the root file system read-only'],
  ['-t, --tty', 'tty', 'allocate a terminal'],
  ['-i, --interactive', 'stdinOpen', 'keep standard input open; does not attach'],
  ['--add-host <name:ip>', 'extraHosts', 'entry for /etc/hosts', list],
  ['--dns <ip>', 'dns', 'DNS server', list],
  ['--dns-search <domain>', 'dnsSearch', 'DNS search domain', list],
  ['--expose <port>', 'expose', 'port or range that it listens on, for proxies', list],
  ['--dns-option <option>', 'dnsOpt', 'resolver option', list],
  ['--sysctl <name=value>', 'sysctls', 'kernel parameter', (values) => pairs('--sysctl', values)],
  ['--cap-add <capability>', 'capAdd', 'add a capability', list],
  ['--cap-drop <capability>', 'capDrop', 'drop a capability', list],
  ['--group-add <group>', 'groupAdd', 'supplementary group', list],
  ['--security-opt <option>', 'securityOpt', 'e.g. no-new-privileges', (values) => values.map(inlineProfile)],
  ['--log-driver <driver>', 'logDriver', 'log driver of the engine'],
  ['--log-opt <name=value>', 'logOptions', 'option of the log driver', (values) => pairs('--log-opt', values)],
  ['--socket-view', 'socketView', "a read-only view of the cluster as Docker's socket"],
  ['--no-socket-view', 'socketView', 'the real socket for a bind of it, if the machine allows it'],
  ['--privileged', 'privileged', 'all capabilities and devices, if the machine allows it'],
  ['--pid <host>', 'pid', "share the machine's process namespace"],
  ['--ipc <host>', 'ipc', "share the machine's IPC namespace"],
  ['--uts <host>', 'uts', "share the machine's host name"],
  ['--userns <host>', 'usernsMode', "share the machine's user namespace"],
  ['--cgroupns <host>', 'cgroup', "share the machine's cgroup namespace"],
];

export function addContainerOptions(command: Command): void {
  for (const [flags, , help, read] of OPTIONS)
    if (read) command.option(flags, help, (value, before: string[] = []) => collect(value, before));
    else command.option(flags, help);
}

export function containerDocument(options: { readonly volume: readonly string[] }): Record<string, unknown> {
  const given = new Map<string, unknown>(Object.entries(options));
  const { logDriver, logOptions, ...fields } = Object.fromEntries(
    OPTIONS.map(([flags, field, , read]) => {
      const value = given.get(new Option(flags).attributeName());
      return [field, read && Array.isArray(value) ? read(value) : value];
    }),
  );
  const mounts = Object.groupBy(options.volume, (entry) => (/^\/[^:]*:\//.test(entry) ? 'binds' : 'volumes'));
  return { ...fields, ...mounts, logging: { driver: logDriver, options: logOptions } };
}
