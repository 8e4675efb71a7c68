import { rm } from 'node:fs/promises';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import type { DrillTools } from './service/drill.ts';
import { openChunkStore } from '../../adapters/chunks/chunk-store.ts';
import { steadyTime } from '../../adapters/chunks/steady-time.ts';
import { directListen } from '../../adapters/direct/direct-server.ts';
import { openLocalData } from '../../adapters/data-dir/local-data.ts';
import { openDirectoryTrees } from '../../adapters/trees/directory-trees.ts';
import { type ChunkExchange, createChunkExchange, METHOD_DIRECT } from './service/chunk-exchange.ts';
import { createDirectChannel } from './service/direct-channel.ts';
import { createBackupScheduler, type BackupScheduler } from './service/backup-scheduler.ts';
import { InitialTransfers } from './service/initial-transfers.ts';
import type { BackupContext } from './service/context.ts';
import { createSetLocks } from './service/set-locks.ts';
import { startMaintenance } from './service/maintenance.ts';
import type { PeerDriver } from '../../driver/peer-driver.ts';
import type { PeerSettings } from '../../model/config-schema.ts';
import type { ClusterId } from '../../model/ids.ts';
import type { SupervisorLink } from '../../ports/boot.ts';
import type { Clock } from '../../ports/clock.ts';
import type { Log } from '../../ports/log.ts';
import type { Runtime } from '../../ports/runtime.ts';
import type { Transport } from '../../ports/transport.ts';
import { type AgentDrills, openDrills } from './service/start-drills.ts';

export interface AgentData {
  readonly room: BackupContext;
  readonly keeper: BackupScheduler;
  readonly exchange: ChunkExchange;
  readonly drills: AgentDrills;
  stop(): Promise<void>;
}

/** The data layer of this machine. Its threads start when there is data. */
export async function openData(deps: {
  readonly dataDir: string;
  readonly settings: PeerSettings['data'];
  /** Multiaddrs of the agent. */
  readonly listen: readonly string[];
  readonly clusterId: ClusterId;
  readonly dataKeys: readonly Uint8Array[];
  readonly driver: PeerDriver;
  readonly transport: Transport;
  readonly runtime: (kind: 'docker' | 'process') => Runtime | undefined;
  readonly boot: SupervisorLink;
  readonly bringImage: DrillTools['bringImage'];
  readonly clock: Clock;
  readonly log: Log;
}): Promise<AgentData> {
  const { dataDir, settings, dataKeys, driver, transport, clock, log } = deps;
  const dir = join(dataDir, 'chunks');
  const chunks = {
    dir,
    steadyMs: steadyTime(dir),
    dataKeys,
    quotaBytes: settings.quotaBytes || null,
    ballastBytes: settings.keepFreeBytes || null,
  };
  const scratchDir = join(dataDir, 'scratch');
  await rm(scratchDir, { recursive: true, force: true });
  const store = openChunkStore({ ...chunks, direct: directListen(deps.listen, 1) });
  const trees = openDirectoryTrees({
    dir: join(dataDir, 'trees'),
    chunks,
    captures: 1,
    restorers: availableParallelism(),
  });
  const direct = createDirectChannel({ transport, chunks: store, clock, method: METHOD_DIRECT, log });
  const exchange = createChunkExchange({ transport, store, trees, clock, direct });
  const room: BackupContext = {
    peer: driver.peer,
    propose: driver.propose,
    runtime: deps.runtime,
    store,
    exchange,
    trees,
    local: await openLocalData(dataDir, log),
    locks: createSetLocks(),
    newcomers: new InitialTransfers(),
    trials: new Map(),
    scratchDir,
    standbyBytes: settings.standbyBytes,
    clock,
    log,
  };
  const keeper = createBackupScheduler(room);
  const current = async (): Promise<boolean> => (await driver.readCurrent()).ok;
  const maintenance = startMaintenance(room, { current, isBackingUp: keeper.isBackingUp });
  const { clusterId, boot, bringImage } = deps;
  const drills = openDrills({ dataDir, clusterId, room, current, boot, bringImage });
  return {
    room,
    keeper,
    exchange,
    drills,
    stop: async () => {
      await Promise.all([keeper.stop(), maintenance.stop(), drills.stop()]);
      await trees.close();
      await store.close();
    },
  };
}
