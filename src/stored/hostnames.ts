import { existsSync } from 'node:fs';
import { join } from 'node:path';
import { writeWhole } from '#adapters/data-dir/data-dir.ts';
import type { NamedContainer } from '#adapters/docker/container-hostnames.ts';
import type { MonoMs } from '#model/ids.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';

// Releases before 0.4.0 let the engine choose a container's host name. Data may depend on that name, so it becomes the slot's own.

const DONE_FILE = 'hostnames-recorded';
const RETRY_MS = 2_000;
const TIMEOUT_MS = 30_000;

export interface HostnameConversionDeps {
  readonly dataDir: string;
  readonly clock: Clock;
  readonly log: Log;
  /** Whether this machine has an engine, and the cluster has tasks. */
  isReady(): boolean;
  /** Whether a replica of this machine may be about to get a new container. */
  isStarting(): boolean;
  /** This machine's containers, stopped ones included, whose name is not their slot's. Throws if the records may be outdated. */
  misnamed(signal: AbortSignal): Promise<readonly NamedContainer[]>;
  /** Proposes the container's name for its slot. Throws if the proposal was not committed. */
  record(container: NamedContainer): Promise<void>;
}

/** Runs until it has succeeded once in this data directory. Call `check` when `isReady` may have changed. */
export function hostnameConversion(deps: HostnameConversionDeps): { check(): void; stop(): void } {
  const { clock, log } = deps;
  const doneFile = join(deps.dataDir, DONE_FILE);
  const closing = new AbortController();
  let isDue = !existsSync(doneFile);
  let cancelRetry: (() => void) | undefined;

  /** Resolves with whether no further container can turn up. */
  async function recordAll(): Promise<boolean> {
    const wasStarting = deps.isStarting();
    const containers = await deps.misnamed(AbortSignal.any([closing.signal, AbortSignal.timeout(TIMEOUT_MS)]));
    await Promise.all(containers.map(deps.record));
    // The name of a superseded container is refused. Its successor inherits that name, but may not exist yet.
    if (containers.length > 0 && (wasStarting || deps.isStarting())) return false;
    await writeWhole(doneFile, new Uint8Array());
    return true;
  }

  async function run(): Promise<void> {
    const isDone = await recordAll().catch((error: unknown) => {
      log.debug({ error: String(error) }, 'host names were not recorded; retrying');
      return false;
    });
    if (!isDone && !closing.signal.aborted)
      cancelRetry = clock.at((clock.mono() + RETRY_MS) as MonoMs, () => void run());
  }

  return {
    check: () => {
      if (!isDue || closing.signal.aborted || !deps.isReady()) return;
      isDue = false;
      void run();
    },
    stop: () => {
      closing.abort();
      cancelRetry?.();
    },
  };
}
