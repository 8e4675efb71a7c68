import type { FeatureCore } from '#core/peer/feature.ts';
import { histories, revisionSpecs, rollouts } from './model.ts';
import { advanceRollout, reportBackup, reportImage, rollBackTask, scaleTask } from './core/commands.ts';
import { rolloutController } from './core/controller.ts';
import { rolloutHook } from './core/transitions.ts';
import { rolloutOperations } from './core/operations.ts';

export { markRevisionFailed, revertedSpec, revertImage } from './core/commands.ts';
export { isServing } from './core/controller.ts';
export { lacksRoomForBranches, noteOtherVersion, uncoveredPaths, writesData } from './core/data-risk.ts';
export { databasesOf, reachableData, usesExternalData } from './core/reachable-data.ts';
export { describeData } from './core/recovery.ts';
export {
  disownBackup,
  historyOf,
  keepOwnBackups,
  previousRevision,
  revisionOf,
  specOf,
  unpinBackup,
} from './core/history.ts';

export const rollingUpdatesCore: FeatureCore = {
  records: [rollouts, histories, revisionSpecs],
  commands: [advanceRollout, reportImage, reportBackup, rollBackTask, scaleTask],
  afterApply: { ...rolloutHook, operations: { kind: 'rollout', list: rolloutOperations } },
  controllers: [rolloutController],
};
