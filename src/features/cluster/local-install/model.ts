import type { SelfTestResult } from '#model/boot-protocol.ts';

export * from './model-release.ts';

export interface Finding {
  readonly check: string;
  readonly status: 'ok' | 'note' | 'warning' | 'error';
  readonly detail: string;
  readonly remedy?: string;
}

export const ok = (check: string, detail: string): Finding => ({ check, status: 'ok', detail });
const problem =
  (status: Finding['status']) =>
  (check: string, detail: string, remedy: string): Finding => ({ check, status, detail, remedy });
export const note = problem('note');
export const warning = problem('warning');
export const error = problem('error');

/** Only a note: a machine without these runs every task that has no replication. */
export const judgeReplication = (missing: readonly string[]): Finding =>
  missing.length === 0
    ? ok('volumes', 'this machine can hold replicated volumes')
    : { check: 'volumes', status: 'note', detail: `replicated volumes need ${missing.join(', ')}` };

/** Only a note: off-site backups run on a machine that has it. */
export const judgeRclone = (
  rclone: { readonly path: string; readonly version: string; readonly problem: string | undefined } | undefined,
  remedy: string,
): Finding =>
  rclone === undefined || rclone.problem !== undefined
    ? note('rclone', `${rclone?.problem ?? 'rclone is missing'}; it is needed for off-site backups`, remedy)
    : ok('rclone', `${rclone.path}, version ${rclone.version}`);

/** `missing`: those of git and ssh that are not installed. Any machine may become the one that follows a repository. */
export function judgeGit(missing: readonly string[], isUsed: boolean): Finding {
  if (missing.length === 0) return ok('git', 'git and ssh are installed');
  const detail = `${missing.join(' and ')} ${missing.length > 1 ? 'are' : 'is'} missing; task-org git needs both on every machine`;
  return (isUsed ? warning : note)('git', detail, 'install the packages git and openssh-client');
}

/** From the engine's /version and /info. */
export interface EngineFacts {
  readonly Version: string;
  readonly ApiVersion: string;
  readonly Components?: readonly { readonly Name: string }[];
  readonly SecurityOptions?: readonly string[] | null;
  readonly OperatingSystem?: string;
  readonly DockerRootDir?: string;
}

const MIN_API_MINOR = 41;
const USE_DOCKER = 'use a Docker Engine that runs as root on this machine';
const LIMITED = 'containers with volumes and the service network are not supported';

/** A snap has a root file system of its own, so the engine reports that system's name. */
const isSnap = ({ DockerRootDir = '', OperatingSystem = '' }: EngineFacts): boolean =>
  DockerRootDir.startsWith('/var/snap/') || OperatingSystem.startsWith('Ubuntu Core');

export const isHiddenBySnap = (engine: EngineFacts, path: string): boolean =>
  isSnap(engine) && !/^\/(home|root|mnt|media|var\/snap)\//.test(path);

export function judgeEngine(engine: EngineFacts, dockerHost = ''): Finding {
  if (engine.Components?.some(({ Name }) => /podman/i.test(Name)))
    return warning('engine', `Podman ${engine.Version} is untested; ${LIMITED}`, USE_DOCKER);
  if (Number(engine.ApiVersion.split('.')[1]) < MIN_API_MINOR)
    return error('engine', `Docker ${engine.Version} is too old`, 'install Docker 20.10 or newer');
  if (engine.SecurityOptions?.includes('name=rootless'))
    return warning('engine', `Docker is rootless: ${LIMITED}`, USE_DOCKER);
  if (
    engine.OperatingSystem?.includes('Docker Desktop') ||
    /^(ssh|tcp|https?):\/\/(?!127\.|localhost)/.test(dockerHost)
  )
    return warning('engine', `Docker is remote or in a virtual machine: ${LIMITED}`, USE_DOCKER);
  if (isSnap(engine))
    return warning(
      'engine',
      'Docker is a snap, which cannot mount paths such as /var/lib/task-org: replicated volumes, job files and host paths need that',
      "replace the snap with your distribution's or Docker's own package",
    );
  return ok('engine', `Docker ${engine.Version}`);
}

export function judgePlatform(platform: string, isRoot: boolean): Finding {
  if (platform !== 'linux')
    return warning(
      'platform',
      'exclusive tasks (the default with volumes) and the service network need Linux',
      'use this machine as a client or witness, or run the peer in a Linux virtual machine',
    );
  if (isRoot) return ok('platform', 'Linux, as root');
  return warning(
    'platform',
    'containers with volumes, the service network and ports below 1024 need root',
    'run the peer as root, or use process tasks',
  );
}

export function judgeFencing(test: SelfTestResult, hasDelegatedCgroup: boolean): Finding {
  if (test.ok) return ok('cgroups', 'containers and processes can be fenced');
  if (!test.processGroup)
    return error('cgroups', `no exclusive tasks: ${test.problems.join('; ')}`, 'run the peer as root on Linux');
  if (hasDelegatedCgroup)
    return warning(
      'cgroups',
      'no exclusive containers; process tasks are fenced in a delegated cgroup',
      'run the peer as root',
    );
  return warning(
    'cgroups',
    'no exclusive containers; process tasks are fenced by killing their process group, which a child that calls setsid escapes',
    'run the peer as root with writable cgroups, or as a user service: task-org service install',
  );
}
