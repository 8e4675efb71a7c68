import type { FeatureCore } from '#core/peer/feature.ts';
import { beginCopy, copyHook, endCopy } from './core/commands.ts';
import { yieldController } from './core/yield.ts';
import { checkSchedules, failureLogs, pendingChecks, stackChecks, stackCopies } from './model.ts';

export const stackCopiesCore: FeatureCore = {
  records: [stackCopies, checkSchedules, pendingChecks, stackChecks, failureLogs],
  commands: [beginCopy, endCopy],
  afterApply: copyHook,
  controllers: [yieldController],
};
