import { existsSync } from 'node:fs';
import { mkdir, readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { ReplicaId } from '#core/reconcile/types.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { MonoMs } from '#model/ids.ts';
import type { SupervisorLink } from '#ports/boot.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import type { Sandbox } from '#ports/sandbox.ts';

type Kind = 'docker' | 'process';

/** Time limit for the cleanup, long enough for a busy engine. */
const CLEAR_MS = 60_000;
const CLEAR_AGAIN_MS = 10_000;
/** Prefix in the supervisor's registry. Ids of task replicas have no colon, so their rules never match these. */
const BOOT_PREFIX = 'sandbox:';

/** Runs the isolated, temporary replicas of failover drills, one sandbox at a time. Also removes any leftovers. */
export interface Sandboxes {
  /** Runs `work` in a sandbox and clears it afterwards, however `work` ends. Throws `busy` while another is in use. */
  use<T>(kind: Kind, work: (sandbox: Sandbox) => Promise<T>): Promise<T>;
  /** For `Runtime.start`: the supervisor kills the replica by `deadline`, even if this agent has died. */
  registrar(replicaId: ReplicaId, deadline: MonoMs): (how: KillTarget) => Promise<void>;
  stop(): Promise<void>;
}

export function createSandboxes(deps: {
  /** Has a subdirectory for each runtime for as long as leftovers of its sandbox may exist. */
  readonly dir: string;
  readonly open: (kind: Kind, dir: string) => Promise<Sandbox>;
  readonly boot: Pick<SupervisorLink, 'register' | 'deadline' | 'forget' | 'registered'>;
  readonly clock: Clock;
  readonly log: Log;
}): Sandboxes {
  const { dir, boot, clock, log } = deps;
  let inUse: Promise<unknown> | undefined;
  let clearing: Promise<void> | undefined;
  let cancelAgain: (() => void) | undefined;
  let isClosed = false;

  async function withSandbox<T>(kind: Kind, work: (sandbox: Sandbox) => Promise<T>): Promise<T> {
    const kindDir = join(dir, kind);
    // The same mode as the data directory: a replica's user may need to traverse it.
    const made = await mkdir(kindDir, { recursive: true, mode: 0o711 });
    const sandbox = await deps.open(kind, kindDir).catch(async (error: unknown) => {
      if (made !== undefined) await rm(kindDir, { recursive: true });
      throw error;
    });
    try {
      return await work(sandbox);
    } finally {
      await clear(sandbox, kindDir).catch((error: unknown) => {
        // For example, the engine does not answer.
        log.warn({ kind, error: String(error) }, 'temporary replicas are not removed yet; retrying');
        clearLater();
      });
      await sandbox.close();
    }
  }

  async function clear(sandbox: Sandbox, kindDir: string): Promise<void> {
    await sandbox.clear(AbortSignal.timeout(CLEAR_MS));
    for (const id of [...boot.registered().keys()]) if (id.startsWith(BOOT_PREFIX)) boot.forget(id);
    await rm(kindDir, { recursive: true, force: true });
  }

  function clearLater(): void {
    cancelAgain?.();
    if (!isClosed) cancelAgain = clock.at((clock.mono() + CLEAR_AGAIN_MS) as MonoMs, () => begin());
  }

  async function clearLeftovers(): Promise<void> {
    if (!existsSync(dir)) return;
    if (inUse !== undefined) return clearLater();
    await exclusively(async () => {
      for (const kind of await readdir(dir)) await withSandbox(kind as Kind, async () => {});
    }).catch((error: unknown) => {
      // The sandbox cannot be opened any more, for example because the settings have changed.
      log.warn({ dir, error: String(error) }, 'what is left of temporary replicas cannot be removed by this agent');
    });
  }

  async function exclusively<T>(work: () => Promise<T>): Promise<T> {
    const done = work();
    inUse = done.catch(() => {});
    try {
      return await done;
    } finally {
      inUse = undefined;
    }
  }

  function begin(): void {
    clearing = clearLeftovers();
  }

  begin();
  return {
    use: async (kind, work) => {
      await clearing;
      if (inUse !== undefined || isClosed)
        throw new TaskOrgError('busy', 'the check of another task is under way on that machine', {
          retryable: true,
          hint: 'wait for it, or choose another machine with --on',
        });
      return await exclusively(() => withSandbox(kind, work));
    },
    registrar: (replicaId, deadline) => async (how) => {
      const id = BOOT_PREFIX + replicaId;
      await boot.register(id, true, [how], true);
      boot.deadline(id, deadline);
    },
    stop: async () => {
      isClosed = true;
      cancelAgain?.();
      await inUse;
    },
  };
}
