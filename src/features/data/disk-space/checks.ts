import { reserveFileBytes, shortageOf } from '#core/space/ledger.ts';
import type { DiskSpace } from '#model/disk-space.ts';
import type { CheckResult } from '#model/machine-faults.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import type { MachineCheck } from '#ports/machine-check.ts';
import type { DiskRefusal } from '#ports/store.ts';

const EVERY_MS = 3_000;
/** Two runs in a row, so that a temporary file that fills the disk for a moment moves nothing. */
const RAISE_AFTER_MS = 2_000;
const RESERVE_RETRY_MS = 600_000;

export interface DiskDeps {
  readonly dataDir: string;
  engineDirs(): readonly string[];
  storeStall(): DiskRefusal | undefined;
  statfs(dir: string): Promise<DiskSpace>;
  isReadOnly(dir: string): Promise<boolean>;
  storeLog(): Promise<string | undefined>;
  preallocateStoreLog(file: string, signal: AbortSignal): Promise<void>;
  takeReserve(sizeBytes: number, signal: AbortSignal): Promise<void>;
  releaseReserve(): Promise<boolean>;
  readonly clock: Pick<Clock, 'mono'>;
  readonly log: Log;
}

const fault = (cause: string, remedy: string): CheckResult => ({ affects: ['storage'], cause, remedy });

export function createDiskChecks(deps: DiskDeps): { readonly checks: MachineCheck[]; onStoreStall(): void } {
  const { dataDir, clock, log } = deps;
  const dirs = (): string[] => [dataDir, ...deps.engineDirs()];
  /** By directory: how many runs in a row have found it full. */
  const fullRuns = new Map<string, number>();
  let reserveAt = 0;
  let preallocatedLog: string | undefined;
  const notAllocated = (error: unknown): void => log.debug({ error: String(error) }, 'no disk reserve was allocated');

  async function releaseIfNeeded(): Promise<void> {
    if (deps.storeStall() !== 'full') return;
    reserveAt = 0;
    if (await deps.releaseReserve().catch(() => false)) log.warn({}, 'part of the disk reserve was released');
  }

  async function keepReserve(disk: DiskSpace, signal: AbortSignal): Promise<void> {
    const storeLog = await deps.storeLog().catch(() => undefined);
    if (storeLog !== undefined && storeLog !== preallocatedLog && shortageOf(disk) === undefined) {
      preallocatedLog = storeLog;
      await deps.preallocateStoreLog(storeLog, signal).catch(notAllocated);
    }
    // Only with space to spare, so that taking it cannot fill the disk.
    if (clock.mono() < reserveAt || shortageOf(disk, true) !== undefined) return;
    reserveAt = clock.mono() + RESERVE_RETRY_MS;
    await deps.takeReserve(reserveFileBytes(disk), signal).catch(notAllocated);
  }

  async function checkSpace(signal: AbortSignal): Promise<CheckResult> {
    await releaseIfNeeded();
    const found: CheckResult[] = [];
    for (const dir of dirs()) {
      // An engine's directory may be on another machine, or closed to this user.
      const disk = await deps.statfs(dir).catch(() => undefined);
      if (disk === undefined && dir === dataDir) found.push('unknown');
      const runs = fullRuns.get(dir) ?? 0;
      const shortage = disk && shortageOf(disk, runs >= 2);
      fullRuns.set(dir, shortage === undefined ? 0 : runs + 1);
      if (shortage === 'space') found.push(fault(`its disk is full (${dir})`, 'free some space there'));
      if (shortage === 'inodes') found.push(fault(`its disk has no inodes left (${dir})`, 'delete unused files there'));
      if (disk !== undefined && dir === dataDir && deps.storeStall() === undefined) await keepReserve(disk, signal);
    }
    // A quota does not show in the free space.
    if (deps.storeStall() === 'full')
      found.push(fault(`its disk is full (${dataDir})`, 'free some space there, or raise its quota'));
    return found[0] ?? 'healthy';
  }

  async function checkWritable(): Promise<CheckResult> {
    const remedy = 'look for disk errors in dmesg, repair the file system and mount it again';
    for (const dir of dirs())
      if (await deps.isReadOnly(dir).catch(() => false)) return fault(`its disk is read-only (${dir})`, remedy);
    return deps.storeStall() === 'unwritable' ? fault(`writes to ${dataDir} fail`, remedy) : 'healthy';
  }

  const timing = { everyMs: EVERY_MS, raiseAfterMs: RAISE_AFTER_MS };
  return {
    checks: [
      { kind: 'disk-full', ...timing, run: checkSpace },
      { kind: 'disk-read-only', ...timing, run: checkWritable },
    ],
    onStoreStall: () => void releaseIfNeeded(),
  };
}
