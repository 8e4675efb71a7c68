import type { ReadingBudget } from '#core/backup/reading-budget.ts';
import type { DataSetId } from '#model/backups.ts';
import type { ReplicationPolicy } from '#model/task-replication.ts';
import type { SpaceKeeper } from '#storage/blobs/space-keeper.ts';
import type { BackupService, VolumeData } from '#features/data/backup/service.ts';
import type { FeatureContext } from '#features/context.ts';
import type { LastStates } from './last-states.ts';
import type { Mounter } from './mounter.ts';
import type { ServerLink } from './server-link.ts';

export interface ReplicationContext extends FeatureContext {
  readonly link: ServerLink;
  readonly mounter: Mounter;
  readonly lastStates: LastStates;
  readonly data: VolumeData;
  readonly withYieldingLock: BackupService['withYieldingLock'];
  readonly budget: ReadingBudget;
  readonly space: Pick<SpaceKeeper, 'ledger' | 'makeRoom'>;
  /** Slots whose replica is being started. Their mounts are left alone. */
  readonly starting: Set<DataSetId>;
  /** The readers of each mount, which keep it although its task has stopped. */
  readonly readers: Set<{ readonly set: DataSetId }>;
  /** The volumes of which this machine takes no copy at present. */
  readonly declined: Set<DataSetId>;
  /** Conversions that have been prepared, and when they are given up. Without `policy`, the data leaves its volume. */
  readonly prepared: Map<DataSetId, { readonly policy: ReplicationPolicy | undefined; readonly until: number }>;
  readonly closing: AbortSignal;
}
