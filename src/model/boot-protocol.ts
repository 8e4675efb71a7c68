import type { MonoMs } from './ids.ts';

// Messages between a peer's two processes, the agent and its supervisor `boot`, over the child process's IPC channel. The
// supervisor outlives agents: it keeps the registry of replicas and hands it to the next agent, which may be of a later release.
// So `copyId` and `copyIds` (replica ids) keep their names, here and in the registry file.

export const BOOT_PROTOCOL_VERSION = 2;

export const BOOT_LIMITS = {
  /** Replicas registered at a time. */
  replicas: 4096,
  targetsPerReplica: 16,
  /** One path of a cgroup, characters. */
  pathLength: 4096,
  /** Keys that probes are checked against: the present one and those of peers that missed a rotation. */
  probeKeys: 4,
  /** Nonces of probes remembered, against replays. */
  probeNonces: 1024,
} as const;

/** How boot can kill a replica with neither agent nor engine: every process below these cgroup directories, or this process group. */
export type KillTarget =
  | {
      readonly type: 'cgroup' /** Absolute directories; v1: freezer and pids hierarchies; v2: the one. May contain a trailing `*`-free id that appears later. */;
      readonly paths: readonly string[];
    }
  | {
      readonly type: 'process-group';
      readonly pgid: number /** Field 22 of /proc/PID/stat, guards against pid reuse. */;
      readonly startTicks: number;
    };

/** A replica as boot keeps it. Times are milliseconds since the machine started (suspend counted). */
export interface RegisteredReplica {
  readonly copyId: string;
  /** Fenced at its deadline; others are only kept in mind. */
  readonly exclusive: boolean;
  readonly targets: readonly KillTarget[];
  /** The lease ends then: boot fences it `stopAllowanceMs` before. null: none yet (see BOOT_GRACE_MS), or not exclusive. */
  readonly deadlineMs: number | null;
  /** Every process was reaped then; null = may live. */
  readonly killedAtMs: number | null;
}

/** An exclusive replica that is registered without a deadline and gets none is killed after this long. */
export const BOOT_GRACE_MS = 1000;
export const DEFAULT_STOP_ALLOWANCE_MS = 1000;
/** Deadline of a lease that does not expire: three thousand years of uptime, and still a valid time for the supervisor. */
export const NO_DEADLINE = 1e14 as MonoMs;

export interface SelfTestResult {
  /** Boot can kill what runs here: only then may exclusive tasks come. */
  readonly ok: boolean;
  /** Plain words, one line each. */
  readonly problems: readonly string[];
  readonly processGroup: boolean;
  readonly cgroup: boolean;
}

/** Who holds a replica paused for a backup: the agent through the cgroup freezer, the container engine, or nobody. */
export type PausedBy = 'freezer' | 'engine' | null;

export type AgentToBoot =
  /** The agent cannot start yet; repeated until `attach`. Earlier supervisors log it as invalid, and count it as a sign of life. */
  | { readonly type: 'waiting'; readonly condition: string }
  /** Opens the conversation; answered by `hello`. `stopAllowanceMs`: S, the time a kill may take. */
  | { readonly type: 'attach'; readonly stopAllowanceMs: number }
  /** The agent has loaded its code and serves its API. A supervisor of 0.8.0 logs it as invalid. */
  | { readonly type: 'started' }
  /** Who this peer is and what other peers' probes are checked with (base64, newest first). Kept in memory only. */
  | { readonly type: 'identity'; readonly clusterId: string; readonly nodeId: string; readonly keys: readonly string[] }
  /** Answered by `registered` with the same `seq`, once boot and its guard can kill the replica. */
  | {
      readonly type: 'register';
      readonly seq: number;
      readonly copyId: string;
      readonly exclusive: boolean;
      readonly targets: readonly KillTarget[];
      readonly deadlineMs: number | null;
      /** Kill it at its deadline instead of freezing it. */
      readonly disposable?: boolean;
    }
  /** Begins or ends a backup's pause; answered by `registered`. The end thaws the replica unless it is fenced. */
  | { readonly type: 'pause'; readonly seq: number; readonly copyId: string; readonly by: PausedBy }
  /** A valid deadline thaws a fenced replica. null: kill now. */
  | {
      readonly type: 'deadline';
      readonly deadlines: readonly (readonly [replicaId: string, deadlineMs: number | null])[];
      /** Of those that are short leases. An earlier supervisor ignores it, and so fences them sooner. */
      readonly allowances?: readonly (readonly [replicaId: string, stopAllowanceMs: number])[];
    }
  | { readonly type: 'forget'; readonly copyIds: readonly string[] }
  /** Answers `ping`. */
  | { readonly type: 'pong' };

export type BootToAgent =
  | {
      readonly type: 'hello';
      readonly version: number;
      readonly bootId: string;
      readonly bootPid: number;
      /** Times that the agent was started again since boot runs. */
      readonly agentRestarts: number;
      /** UDP port that answers probes; 0 when it could not be bound. */
      readonly probePort: number;
      readonly selfTest: SelfTestResult;
      readonly registry: readonly RegisteredReplica[];
    }
  /** Replaces the result in `hello`. Earlier agents ignore it, like any unknown message, so it needs no new version. */
  | { readonly type: 'self-test'; readonly selfTest: SelfTestResult }
  | { readonly type: 'registered'; readonly seq: number; readonly error: string | null }
  | { readonly type: 'killed'; readonly copyId: string; readonly atMs: number }
  /** Are you there? An agent that answers nothing for long is killed and started again. */
  | { readonly type: 'ping' };

/** Exit code of an agent whose configuration is wrong (sysexits EX_CONFIG): starting it again would not help. */
export const EXIT_CONFIGURATION = 78;
/** Agent's exit code: start me again, nothing is wrong (sysexits' EX_TEMPFAIL). */
export const EXIT_AGAIN = 75;

/** Format of the UDP probe; see adapters/boot-probe/packet.ts. */
export const PROBE = {
  label: 'task-org/boot-probe/1',
  nonceBytes: 16,
  macBytes: 16,
  nameBytes: 128,
  /** Bit of the reply's flags: the agent's process runs. */
  flagAgentUp: 1,
} as const;
