import type { Peer } from '../../../core/peer/peer.ts';
import type { ClientResult } from '../../../core/peer/types.ts';
import type { ChunkId, DataSetId, TakenBackup, VerifiedRestore } from '../../../model/backups.ts';
import type { Command } from '../../../model/commands.ts';
import type { ChunkStore } from '../../../ports/chunk-store.ts';
import type { Clock } from '../../../ports/clock.ts';
import type { DataTrees } from '../../../ports/data-trees.ts';
import type { LocalData } from '../../../ports/local-data.ts';
import type { Log } from '../../../ports/log.ts';
import type { Runtime } from '../../../ports/runtime.ts';
import type { ChunkExchange } from '../../../storage/transfer/chunk-exchange.ts';
import type { InitialTransfers } from '../../../storage/blobs/initial-transfers.ts';
import type { ReuseChecks } from './reused-data.ts';
import type { SetLocks } from './set-locks.ts';

/** Another feature that keeps data in the chunk store. */
export interface ChunkUser {
  inUse(): boolean;
  /** What garbage collection must keep. */
  liveChunks(): readonly ChunkId[];
}

export interface BackupContext {
  readonly peer: Peer;
  readonly propose: (command: Command) => Promise<ClientResult>;
  readonly runtime: (kind: 'docker' | 'process') => Runtime | undefined;
  readonly store: ChunkStore;
  readonly chunkUsers?: readonly ChunkUser[];
  readonly exchange: ChunkExchange;
  readonly trees: DataTrees;
  readonly local: LocalData;
  readonly locks: SetLocks;
  readonly reuse: ReuseChecks;
  readonly newcomers: InitialTransfers;
  /** The last backup of each data set that was proposed here and is not known to be recorded. It may still be committed. */
  readonly unconfirmed: Map<DataSetId, TakenBackup>;
  readonly trials: Map<DataSetId, Promise<VerifiedRestore>>;
  readonly scratchDir: string;
  /** The largest data set that is kept restored here as a standby. */
  readonly standbyBytes: number;
  readonly clock: Clock;
  readonly log: Log;
}
