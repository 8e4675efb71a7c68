import { statfs } from 'node:fs/promises';
import { join } from 'node:path';
import { currentStoreLog, preallocateStoreLog, releaseReserve, takeReserve } from '../../adapters/data-dir/reserve.ts';
import { isReadOnly } from '../../adapters/host/read-only.ts';
import type { FeatureService } from '../../services/feature-service.ts';
import type { FeatureContext } from '../context.ts';
import { createDiskChecks } from './checks.ts';

/** How often the engine is asked for its directory: while that is unknown, and afterwards. */
const ASK_ENGINE_MS = { unknown: 10_000, known: 600_000 } as const;
const ENGINE_TIMEOUT_MS = 5_000;

export function createDiskService({ dataDir, driver, runtime, clock, log }: FeatureContext): FeatureService {
  let engineDirs: readonly string[] = [];
  let askAt = 0;

  async function askEngine(): Promise<void> {
    askAt = clock.mono() + ASK_ENGINE_MS.unknown;
    const { engineDirectories } = await import('../../adapters/docker/images/engine-directories.ts');
    const { EngineApi } = await import('../../adapters/docker/engine-api.ts');
    const found = await engineDirectories(new EngineApi(), AbortSignal.timeout(ENGINE_TIMEOUT_MS));
    engineDirs = [...found, ...found.slice(0, 1).map((root) => join(root, 'volumes'))];
    askAt = clock.mono() + ASK_ENGINE_MS.known;
  }

  const { checks, onStoreStall } = createDiskChecks({
    dataDir,
    // The last answer stays valid, because an engine on a bad disk may stop answering.
    engineDirs: () => {
      if (runtime('docker') !== undefined && clock.mono() >= askAt) askEngine().catch(() => {});
      return engineDirs;
    },
    storeStall: driver.storeStall,
    statfs,
    isReadOnly,
    storeLog: () => currentStoreLog(dataDir),
    preallocateStoreLog,
    takeReserve: (sizeBytes, signal) => takeReserve(dataDir, sizeBytes, signal),
    releaseReserve: () => releaseReserve(dataDir),
    clock,
    log,
  });
  driver.onStoreStall(onStoreStall);
  return { checks };
}
