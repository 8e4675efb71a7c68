import type { FeatureCore } from '../../../core/peer/feature.ts';
import { histories, revisionSpecs, rollouts } from '../model.ts';
import { advanceRollout, reportBackup, reportImage, rollBackTask, scaleTask } from './commands.ts';
import { rolloutController } from './controller.ts';
import { rolloutHook } from './transitions.ts';

export const rolloutCore: FeatureCore = {
  records: [rollouts, histories, revisionSpecs],
  commands: [advanceRollout, reportImage, reportBackup, rollBackTask, scaleTask],
  afterApply: rolloutHook,
  controllers: [rolloutController],
};
