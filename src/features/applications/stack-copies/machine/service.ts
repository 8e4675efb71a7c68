import type { NodeId } from '#model/ids.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { FeatureContext } from '#features/context.ts';
import type { OffsiteReader } from '#features/data/offsite/service.ts';
import type { StackCopy } from '../model.ts';

export interface CopyFault {
  readonly reason: string;
  /** The backup's own bytes are missing or wrong on every holder. Otherwise the machine or a transfer has failed. */
  readonly isDamaged: boolean;
}

export interface CopyDataService extends FeatureService {
  /** Why the machine has no spare disk space for a copy of this data. Undefined if it has. */
  whyNoRoom(
    node: NodeId,
    data: Pick<StackCopy, 'snapshots' | 'parts'>,
    signal: AbortSignal,
  ): Promise<string | undefined>;
  /** What went wrong with the data of a copy on its machine. Undefined if nothing did. */
  faultOf(node: NodeId, copyName: string, signal: AbortSignal): Promise<CopyFault | undefined>;
}

export function createCopyDataService(
  _ctx: FeatureContext,
  _blobs: AgentBlobs,
  _offsite: OffsiteReader,
): CopyDataService {
  return { whyNoRoom: async () => undefined, faultOf: async () => undefined };
}
