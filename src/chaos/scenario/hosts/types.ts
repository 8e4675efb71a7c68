import type { NetworkShaping } from '../types.ts';

// Words of the host lab: N real hosts on one Linux machine.

export interface HostLabOptions {
  /** Hosts 1..hosts. At most 250. */
  readonly hosts: number;
  /** All state (disks, logs, sockets). On a file system that overlayfs accepts as upper layer (ext4, xfs, btrfs). */
  readonly dir: string;
  /** Names of namespaces, cgroups and machines: `PREFIX-1`, ... Labs with different prefix, dir and subnet do not see each other. */
  readonly prefix: string;
  /** A /24 of the hosts, e.g. `10.44.0.0/24`; host i is `.i`. Its containers are in `10.45.i.0/24` then. */
  readonly subnet: string;
  /** True: every host has its own Docker Engine on the default socket path. */
  readonly docker: boolean;
  /** Copy-on-write directories of each host, kept over kill and start. Default /etc and /var/lib. */
  readonly privateDirs?: readonly string[];
  /** Shaped links are served by this process, and end with it. */
  readonly network?: NetworkShaping | undefined;
}

export interface HostLabDeps {
  /** Told what goes on, one line each. */
  readonly log?: (message: string) => void;
}

export interface ExecOptions {
  /** Default: the caller's own, if it exists inside the host. */
  readonly cwd?: string;
  readonly env?: Readonly<Record<string, string>>;
  readonly input?: string | Buffer;
  /** SIGKILL after this many milliseconds. Default 60 s. */
  readonly timeoutMs?: number;
  readonly signal?: AbortSignal;
}
export interface ExecResult {
  /** 128 + signal when a signal ended it. */
  readonly code: number;
  readonly stdout: string;
  readonly stderr: string;
}
export type SpawnOptions = Pick<ExecOptions, 'cwd' | 'env'>;
export interface HostProcess {
  readonly host: number;
  readonly name: string;
  /** As seen from outside the host. */
  readonly pid: number;
  readonly logFile: string;
  readonly exited: Promise<{ readonly code: number | null; readonly signal: NodeJS.Signals | null }>;
  kill(signal?: NodeJS.Signals): void;
}

/** What the lab's parts ask of `HostLab`, which documents it. */
export interface LabHosts {
  readonly homeInside: string;
  spawn(host: number, name: string, command: readonly string[], options?: SpawnOptions): Promise<HostProcess>;
  socketPath(host: number): string;
  address(host: number): string;
  hostname(host: number): string;
  paths(host: number): { readonly home: string; readonly run: string; readonly log: string };
  pids(host: number): readonly number[];
  initPid(host: number): number;
}

export type HostLabErrorCode =
  'not_root' | 'not_linux' | 'missing_tool' | 'bad_option' | 'host_down' | 'host_up' | 'failed';

export class HostLabError extends Error {
  readonly code: HostLabErrorCode;
  constructor(code: HostLabErrorCode, message: string) {
    super(message);
    this.name = 'HostLabError';
    this.code = code;
  }
}
