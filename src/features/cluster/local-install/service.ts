import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { constants, existsSync, statfsSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { dockerClient } from '#adapters/docker/docker-client.ts';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { listenError } from '#adapters/host/listen-error.ts';
import { runProgram } from '#adapters/process/run-program.ts';
import { shortageOf } from '#core/space/ledger.ts';
import { isEngineDenied, isEngineSlow } from '#adapters/docker/engine-outage.ts';
import { canAccess, readText } from '#adapters/host/sysfs.ts';
import { cgroupMounts, cgroupsOf, directoryOf } from '#adapters/process/cgroup-fs.ts';
import { findCommand, findSystemTool } from '#adapters/process/command-path.ts';
import { bytes } from '#terminal/output.ts';
import { error, type Finding, isHiddenBySnap, judgeEngine, ok, warning } from './model.ts';

export { createConfigFile } from './config-file.ts';
export { checkMemoryProtection, judgeReclaim } from './memory.ts';

const TIMEOUT_MS = 5000;
const DISK_WARNING_BYTES = 2 * 2 ** 30;
const MAX_SOCKET_PATH_BYTES = 107;
const NFS_MAGIC = 0x6969;
const TMPFS_MAGIC = 0x01021994;
const TOOLS = [
  ['ip', 'iproute2', 'the service network'],
  ['nft', 'nftables', 'the service network'],
  ['nsenter', 'util-linux', 'the service network'],
  ['conntrack', 'conntrack', 'resetting connections after a failover'],
  ['wg', 'wireguard-tools', 'encrypted container traffic'],
  ['arping', 'iputils-arping', 'floating addresses'],
  ['fallocate', 'util-linux', 'reserving space against a full disk'],
] as const;

/** Replicas get cgroups next to the peer's own, so its parent has to be writable. */
export function hasDelegatedCgroup(pid: number | 'self'): boolean {
  const own = cgroupsOf(pid)?.get('v2');
  const mount = cgroupMounts().find(({ v2 }) => v2);
  const parent = own && mount && directoryOf(mount, dirname(own));
  return (
    !!parent &&
    canAccess(parent, constants.W_OK) &&
    canAccess(join(parent, 'cgroup.procs'), constants.W_OK) &&
    existsSync(join(parent, 'cgroup.kill'))
  );
}

/** Raspberry Pi OS boots without the memory controller. */
export function checkMemoryLimits(mounts = cgroupMounts()): Finding[] {
  const controllers = mounts.flatMap(({ v2, dir, controllers }) =>
    v2 ? (readText(join(dir, 'cgroup.controllers')) ?? '').split(' ') : controllers,
  );
  if (mounts.length === 0 || controllers.includes('memory')) return [];
  return [
    warning(
      'memory',
      'the memory cgroup is disabled, so memory limits are not enforced',
      'add cgroup_enable=memory to the kernel command line (/boot/firmware/cmdline.txt on a Raspberry Pi), and reboot',
    ),
  ];
}

export async function inspectEngine(timeoutMs = TIMEOUT_MS): Promise<Finding> {
  const docker = dockerClient(new EngineApi(), { timeoutMs });
  return judgeEngine({ ...(await docker.info()), ...(await docker.version()) }, process.env.DOCKER_HOST);
}

/** Whether the engine cannot mount what is in the data directory, such as replicated volumes. Rejects if it does not answer. */
export const isHiddenFromEngine = async (dataDir: string): Promise<boolean> =>
  isHiddenBySnap(await dockerClient(new EngineApi(), { timeoutMs: TIMEOUT_MS }).info(), dataDir);

export const checkEngine = (timeoutMs?: number): Promise<Finding> =>
  inspectEngine(timeoutMs).catch((cause: Error) => {
    if (isEngineSlow(cause))
      return warning(
        'engine',
        `Docker is there, but overloaded, starting or hung: ${cause.message}`,
        'try again, then check the load and journalctl -u docker',
      );
    if (isEngineDenied(cause))
      return warning(
        'engine',
        `Docker is there, but this user may not use it: ${cause.message}`,
        'run as root, or join the docker group',
      );
    return warning(
      'engine',
      `only process tasks can run: ${cause.message}`,
      'install and start Docker, or set DOCKER_HOST',
    );
  });

export function checkTools(path: string): Finding[] {
  const missing = TOOLS.filter(([name]) => findSystemTool(name, path) === undefined);
  if (missing.length === 0) return [ok('tools', TOOLS.map(([name]) => name).join(', '))];
  return missing.map(([name, from, use]) => {
    const state = findCommand(name, path, '/') ? "is BusyBox's, which lacks options" : 'is missing';
    return warning('tools', `${name} ${state}; it is needed for ${use}`, `install the package ${from}`);
  });
}

/** The peer port and the fast port, for a peer that is not running. */
export async function checkPorts(listen: readonly string[], mdns: boolean): Promise<Finding[]> {
  const findings: Finding[] = [];
  const remedy = 'stop the program that uses it (ss -lntup), or choose another with --listen';
  for (const address of listen) {
    const [, , host = '', , text] = address.split('/');
    const port = Number(text);
    if (!(port > 0 && port < 65_535) || (host === '::' && listen.length > 1)) continue;
    for (const next of [port, port + 1]) {
      const code = (await listenError(host, next))?.code;
      if (code === 'EADDRNOTAVAIL') {
        const advice = 'give it that address, or choose another with --listen; the peer waits for it';
        findings.push(error('ports', `this machine has no address ${host}`, advice));
        break;
      }
      if (code)
        findings.push((next === port ? error : warning)('ports', `cannot listen on ${host}:${next} (${code})`, remedy));
    }
  }
  if (mdns) {
    const socket = createSocket({ type: 'udp4', reuseAddr: true });
    await once(socket.bind(5353), 'listening').catch(() =>
      findings.push(
        warning(
          'ports',
          'another program has 5353/udp to itself',
          'join with a token, or let that program share the port',
        ),
      ),
    );
    socket.close();
  }
  return findings.length > 0
    ? findings
    : [ok('ports', 'free; firewalls between machines are tested once the peer runs')];
}

export async function checkClock(): Promise<Finding> {
  const argv = ['timedatectl', 'show', '--property=NTPSynchronized', '--value'];
  const stdout = await runProgram(argv, { timeoutMs: TIMEOUT_MS }).catch(() => '');
  if (stdout.trim() === 'yes') return ok('clock', 'synchronized');
  const state = stdout === '' ? 'cannot tell whether it is synchronized' : 'not synchronized';
  return warning(
    'clock',
    `${state}; tokens, certificates and schedules rely on it`,
    'enable NTP: timedatectl set-ntp true',
  );
}

export function checkDisk(dataDir: string): Finding {
  const elsewhere = 'choose another directory with --data-dir';
  let dir = dataDir;
  while (!existsSync(dir)) dir = dirname(dir);
  if (!canAccess(`${dir}/`, constants.W_OK))
    return error('disk', `${dir} is not a writable directory`, `run as its owner, or ${elsewhere}`);
  if (Buffer.byteLength(join(dataDir, 'api.sock')) > MAX_SOCKET_PATH_BYTES)
    return error('disk', `${dataDir} is too long a path for a socket`, elsewhere);
  const disk = statfsSync(dir);
  const { bavail, bsize, type } = disk;
  const free = bavail * bsize;
  const detail = `${bytes(free)} free for ${dataDir}`;
  const shortage = shortageOf(disk);
  if (shortage === 'inodes')
    return error('disk', `only ${disk.ffree} inodes free for ${dataDir}`, `delete unused files, or ${elsewhere}`);
  if (free < DISK_WARNING_BYTES)
    return (shortage === undefined ? warning : error)('disk', `only ${detail}`, `free some space, or ${elsewhere}`);
  return type === NFS_MAGIC || type === TMPFS_MAGIC
    ? warning('disk', `${dataDir} is not on a local disk`, elsewhere)
    : ok('disk', detail);
}
