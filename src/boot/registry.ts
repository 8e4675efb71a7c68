import { join } from 'node:path';
import { readText } from '#adapters/host/sysfs.ts';
import { freezerOf } from '#adapters/process/fence-target.ts';
import {
  BOOT_GRACE_MS,
  BOOT_LIMITS,
  DEFAULT_STOP_ALLOWANCE_MS,
  type KillTarget,
  NO_DEADLINE,
  type PausedBy,
  type RegisteredReplica,
} from '#model/boot-protocol.ts';
import { parseJson } from '#model/json.ts';
import { isRegistration, isStopAllowance, isTime } from './agent-messages.ts';
import { guardFile } from './guard.ts';
import { fileReplacer, type ReplaceFile } from './replace-file.ts';

export interface RegistryEntry extends RegisteredReplica {
  readonly registeredAtMs: number;
  /** Killing has begun; a later renewal does not undo that. */
  readonly condemned: boolean;
  readonly disposable?: boolean;
  readonly pausedBy?: PausedBy;
  /** How long before the deadline to fence, if a short lease overrides the machine's value. */
  readonly stopAllowanceMs?: number | undefined;
}

/** Whether freezing is a sufficient fence. Not while the engine has paused the replica: its unpause would thaw it. */
export const mayFreeze = (replica: RegistryEntry): boolean =>
  !replica.condemned &&
  replica.disposable !== true &&
  replica.pausedBy !== 'engine' &&
  replica.deadlineMs !== null &&
  replica.targets.length > 0;

export interface StoredRegistry {
  readonly bootId: string;
  readonly stopAllowanceMs: number;
  /** The replicas, under the name that released supervisors wrote. */
  readonly copies: readonly RegistryEntry[];
}

function readStored(dir: string): StoredRegistry | undefined {
  // Without a valid registry, the previous supervisor's guard keeps enforcing from its own file until it is replaced.
  return parseRegistry(readText(join(dir, 'registry.json'), 'utf8') ?? '');
}

/** Undefined if the file is truncated or invalid: accepting part of it would leave replicas without a deadline. */
export function parseRegistry(text: string): StoredRegistry | undefined {
  const stored = parseJson(text);
  if (typeof stored !== 'object' || stored === null) return undefined;
  const { bootId, stopAllowanceMs, copies: replicas } = stored as Partial<StoredRegistry>;
  if (typeof bootId !== 'string' || !isStopAllowance(stopAllowanceMs)) return undefined;
  if (!Array.isArray(replicas) || replicas.length > BOOT_LIMITS.replicas || !replicas.every(isEntry)) return undefined;
  return { bootId, stopAllowanceMs, copies: replicas };
}

function isEntry(value: unknown): value is RegistryEntry {
  if (!isRegistration(value)) return false;
  const { registeredAtMs, killedAtMs, condemned, stopAllowanceMs } = value as Partial<RegistryEntry>;
  if (stopAllowanceMs !== undefined && !isStopAllowance(stopAllowanceMs)) return false;
  return isTime(registeredAtMs) && (killedAtMs === null || isTime(killedAtMs)) && typeof condemned === 'boolean';
}

/**
 * The supervisor's list of local replicas and their lease deadlines. It is saved as `registry.json` for the next
 * supervisor, and as `guard` for the script that fences (freezes or kills) replicas if the supervisor fails. Both files
 * are void after a reboot, so they are not fsynced.
 */
export class Registry {
  readonly #replicas = new Map<string, RegistryEntry>();
  readonly #freezers = new WeakMap<KillTarget, string>();
  readonly #replace: ReplaceFile;
  readonly #bootId: string;
  stopAllowanceMs = DEFAULT_STOP_ALLOWANCE_MS;
  #writing: Promise<void> | undefined;
  #next: Promise<void> | undefined;
  /** Fence times as the guard's file has them. */
  #published = new Map<string, number>();
  /** What this supervisor last wrote to the guard's file. */
  #guardText: string | undefined;
  /** Called just before and just after `publishedFenceAtMs` changes. */
  onPublish: () => void = () => undefined;
  /** Called when the guard's file gains its first target: an idle guard must be woken. */
  onWatch: () => void = () => undefined;

  /** Loads the previous supervisor's registry from `formerDir` or `dir`, unless the machine has rebooted since. */
  constructor(dir: string, bootId: string, formerDir = dir) {
    this.#replace = fileReplacer(dir);
    this.#bootId = bootId;
    const stored = [formerDir, dir].map(readStored).find((found) => found?.bootId === bootId);
    if (stored === undefined || bootId === '') return;
    this.stopAllowanceMs = stored.stopAllowanceMs;
    for (const replica of stored.copies) this.#replicas.set(replica.copyId, replica);
  }

  get(replicaId: string): RegistryEntry | undefined {
    return this.#replicas.get(replicaId);
  }
  all(): IterableIterator<RegistryEntry> {
    return this.#replicas.values();
  }

  /** Returns the reason for a refusal, or undefined on success. */
  register(
    replica: Omit<RegisteredReplica, 'killedAtMs'> & { readonly disposable: boolean },
    nowMs: number,
  ): string | undefined {
    if (this.#replicas.size >= BOOT_LIMITS.replicas && !this.#replicas.has(replica.copyId))
      return `more than ${BOOT_LIMITS.replicas} replicas`;
    this.#replicas.set(replica.copyId, { ...replica, registeredAtMs: nowMs, killedAtMs: null, condemned: false });
    return undefined;
  }

  update(
    replicaId: string,
    change: Partial<Pick<RegistryEntry, 'deadlineMs' | 'stopAllowanceMs' | 'killedAtMs' | 'condemned' | 'pausedBy'>>,
  ): void {
    const replica = this.#replicas.get(replicaId);
    if (replica !== undefined) this.#replicas.set(replicaId, { ...replica, ...change });
  }

  forget(replicaId: string): void {
    this.#replicas.delete(replicaId);
  }

  /** The fence time that the guard goes by. It lags behind a renewal until that is written. */
  publishedFenceAtMs(replicaId: string): number | undefined {
    return this.#published.get(replicaId);
  }

  /** When this replica has to be frozen or killed; undefined = never by time. */
  fenceAtMs(replica: RegistryEntry): number | undefined {
    if (replica.condemned) return Number.NEGATIVE_INFINITY;
    if (!replica.exclusive) return undefined;
    return replica.deadlineMs === null
      ? replica.registeredAtMs + BOOT_GRACE_MS
      : replica.deadlineMs - (replica.stopAllowanceMs ?? this.stopAllowanceMs);
  }

  /** The replicas that the guard must watch: exclusive (leased) or condemned, and not yet proven dead. */
  watched(): RegistryEntry[] {
    return [...this.#replicas.values()].filter((c) => c.killedAtMs === null && (c.exclusive || c.condemned));
  }

  /** Resolves when both files hold everything up to this call. One write at a time; calls during it share the next. */
  save(): Promise<void> {
    if (this.#writing === undefined) {
      this.#writing = this.#write().finally(() => {
        this.#writing = undefined;
      });
      return this.#writing;
    }
    this.#next ??= this.#writing
      .catch(() => undefined)
      .then(() => {
        this.#next = undefined;
        return this.save();
      });
    return this.#next;
  }

  /** A cgroup that has held the replica does so until it ends, and a new start is a new registration with new targets. */
  #freezerOf(target: KillTarget): string | undefined {
    const dir = this.#freezers.get(target) ?? freezerOf(target);
    if (dir !== undefined) this.#freezers.set(target, dir);
    return dir;
  }

  async #write(): Promise<void> {
    const replicas = [...this.#replicas.values()];
    const json = JSON.stringify({ bootId: this.#bootId, stopAllowanceMs: this.stopAllowanceMs, copies: replicas });
    // The guard would poll for ever for a lease that does not expire, also after the peer has stopped.
    const due = this.watched().filter(({ condemned, deadlineMs }) => condemned || (deadlineMs ?? 0) < NO_DEADLINE);
    const watched = due.map((replica) => ({
      copyId: replica.copyId,
      targets: replica.targets,
      killAtMs: this.fenceAtMs(replica) ?? 0,
      stopAllowanceMs: replica.stopAllowanceMs,
      freezers: mayFreeze(replica) ? replica.targets.map((target) => this.#freezerOf(target)) : [],
    }));
    const guard = guardFile(watched, this.stopAllowanceMs);
    const publish = (): void => {
      this.#guardText = guard;
      if (this.#published.size === 0 && watched.length > 0) this.onWatch();
      this.onPublish();
      this.#published = new Map(watched.map((replica) => [replica.copyId, replica.killAtMs]));
      this.onPublish();
    };
    const isGuardCurrent = watched.length === 0 && guard === this.#guardText;
    // Side by side, because the next renewal waits for both. If only the second fails, replicas are still fenced.
    const results = await Promise.allSettled([
      isGuardCurrent || this.#replace('guard', guard, publish),
      this.#replace('registry.json', json),
    ]);
    for (const result of results) if (result.status === 'rejected') throw result.reason;
  }
}
