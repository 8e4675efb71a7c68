import type { FeatureCore } from '../../../core/peer/feature.ts';
import { stacks, stagedParts } from '../model.ts';
import { deployStack, removeStack, stagePart } from './commands.ts';
import { globalModeController, globalTasks, indexGlobalTasks, resizeGlobalTask } from './global-mode.ts';

export const composeCore: FeatureCore = {
  records: [stacks, stagedParts, globalTasks],
  commands: [stagePart, deployStack, removeStack, resizeGlobalTask],
  afterApply: indexGlobalTasks,
  controllers: [globalModeController],
};
